//! The test tool: checkers that people and long runs start, and the workers that tests start here and in guests.
//!
//! Guests run this program from the build directory, so it links no server and no core.

#![forbid(unsafe_code)]

mod coherence;
mod coherence_worker;
mod cut_workload;
mod doors;
mod doors_worker;
mod everyday;
mod guest;
mod kills;
mod power_cuts;
mod pynfs;
mod reserve;
mod s3_tests;
mod steady_work;
mod system;

use clap::Parser;
use std::process::ExitCode;

/// Checkers of real daemons, and their workers
#[derive(Parser)]
enum Tool {
    Coherence(coherence::Arguments),
    Doors(doors::Arguments),
    Everyday(everyday::Arguments),
    Guest(guest::Arguments),
    Kills(kills::Arguments),
    PowerCuts(power_cuts::Arguments),
    Pynfs(pynfs::Arguments),
    S3Tests(s3_tests::Arguments),
    System(system::Arguments),

    // The workers.
    CoherenceWorker(coherence_worker::Arguments),
    CutWorkload(cut_workload::Arguments),
    DoorsWorker(doors_worker::Arguments),
    Reserve(reserve::Arguments),
    SteadyWork(steady_work::Arguments),
}

fn main() -> ExitCode {
    match Tool::parse() {
        Tool::Coherence(arguments) => coherence::main(arguments),
        Tool::Doors(arguments) => doors::main(arguments),
        Tool::Everyday(arguments) => everyday::main(arguments),
        Tool::Guest(arguments) => guest::main(arguments),
        Tool::Kills(arguments) => kills::main(arguments),
        Tool::PowerCuts(arguments) => power_cuts::main(arguments),
        Tool::Pynfs(arguments) => pynfs::main(arguments),
        Tool::S3Tests(arguments) => s3_tests::main(arguments),
        Tool::System(arguments) => system::main(arguments),
        Tool::CoherenceWorker(arguments) => coherence_worker::main(arguments),
        Tool::CutWorkload(arguments) => cut_workload::main(arguments),
        Tool::DoorsWorker(arguments) => doors_worker::main(arguments),
        Tool::Reserve(arguments) => reserve::main(arguments),
        Tool::SteadyWork(arguments) => steady_work::main(arguments),
    }
}
