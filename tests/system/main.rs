//! Gives the Python tests in this directory to `cargo test` and nextest, through `runner.py`.

use std::io;
use std::process::ExitCode;

fn main() -> io::Result<ExitCode> {
    harness::run_system_tests(std::env::args_os().skip(1))
}
