//! Starts the Python tests in `tests/system`.

use crate::{build_folder, isolate, program, repository};
use std::ffi::OsString;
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

/// Runs `runner.py` with these arguments, in an environment of its own.
///
/// # Errors
/// When Python cannot be started.
pub fn run_system_tests(arguments: impl IntoIterator<Item = OsString>) -> io::Result<ExitCode> {
    let home = tempfile::tempdir()?;
    // Listing the tests needs no daemon.
    let programs = program("plexusd").ok().and_then(|path| path.parent().map(Path::to_owned));
    let mut python = Command::new("python3");
    python.current_dir(repository().join("tests/system"));
    python.args(["-B", "runner.py"]).args(arguments);
    python.envs(SETTINGS.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    python.env("PLEXUS_PROGRAMS", programs.map_or_else(build_folder, Ok)?);
    python.env("XDG_STATE_HOME", home.path());
    let status = isolate(&mut python, home.path()).status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
