//! Runs the Python tests without the test programs of `make test`.

use clap::Args;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs tests of tests/system
#[derive(Args)]
pub(crate) struct Arguments {
    /// The arguments of runner.py, such as `--long tier`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    runner: Vec<OsString>,
}

pub(crate) fn main(arguments: Arguments) -> ExitCode {
    harness::run_system_tests(arguments.runner).unwrap_or_else(|error| {
        eprintln!("system: {error}");
        ExitCode::FAILURE
    })
}
