//! Gives the Python tests in this directory to `cargo test` and nextest, through `runner.py`.

use harness::{build_folder, isolate, program, repository};
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode};

/// The variables that reach the tests.
const SETTINGS: [&str; 10] = [
    "CSI_SANITY",
    "FSX",
    "FSX_OPERATIONS",
    "FSX_OPTIONS",
    "PJDFSTEST",
    "PLEXUS_GUEST_CACHE",
    "PLEXUS_LOG",
    "PLEXUS_OLD_PROGRAMS",
    "PLEXUS_ONLY_OWNERS",
    "SCHEMATHESIS",
];

fn main() -> io::Result<ExitCode> {
    let home = tempfile::tempdir()?;
    // Listing the tests needs no daemon.
    let programs = program("plexusd").ok().and_then(|path| path.parent().map(Path::to_owned));
    let mut python = Command::new("python3");
    python.current_dir(repository().join("tests/system"));
    python.args(["-B", "runner.py"]).args(std::env::args_os().skip(1));
    python.envs(SETTINGS.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    python.env("PLEXUS_PROGRAMS", programs.map_or_else(build_folder, Ok)?);
    python.env("XDG_STATE_HOME", home.path());
    let status = isolate(&mut python, home.path()).status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
