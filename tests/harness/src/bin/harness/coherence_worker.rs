//! A client of the check of coherence, or who leads several in a guest.

use clap::{Args, Subcommand};
use harness::{CoherenceWorker, Way};
use std::path::PathBuf;
use std::process::ExitCode;

/// A client of the coherence checker, or the leader of those in a guest
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Works below ROOT, and says in JOB/NUMBER.log what it does, until JOB/stop is there
    Work {
        way: Way,
        root: PathBuf,
        job: PathBuf,
        number: u32,
        seed: u64,
        /// Its log outlives the kernel
        #[arg(long)]
        synced: bool,
        /// Most of what it writes is not synced
        #[arg(long)]
        unsynced: bool,
        /// It takes no locks
        #[arg(long)]
        without_locks: bool,
        /// It also counts under flock
        #[arg(long)]
        flock: bool,
    },
    /// Hires, stops and kills workers as the master at ADDRESS says
    Lead { address: String },
}

pub(crate) fn main(arguments: Arguments) -> ExitCode {
    let done = match arguments.task {
        Task::Work { way, root, job, number, seed, synced, unsynced, without_locks, flock } => {
            CoherenceWorker { way, root, job, number, seed, synced, unsynced, without_locks, flock }.run()
        }
        Task::Lead { address } => harness::lead_hands(&address),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("coherence-worker: {error}");
            ExitCode::from(1)
        }
    }
}
