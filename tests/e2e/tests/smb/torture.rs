//! Samba's smbtorture. Exactly the tests in `known-failures/smbtorture` fail.

use crate::fixture::{Fixture, text};
use std::collections::BTreeSet;
use std::process::Command;

const KNOWN_FAILURES: &str = include_str!("../../known-failures/smbtorture");

/// Runs the named tests of a suite, or all of them if none is named.
fn run(suite: &str, tests: &[&str]) {
    let fixture = Fixture::start("");
    check(fixture.samba("smbtorture"), suite, tests, || fixture.daemon.log());
}

/// As [`run`], with a command that names the server.
pub(crate) fn check(mut command: Command, suite: &str, tests: &[&str], log: impl Fn() -> String) {
    command.arg("//127.0.0.1/default").args(tests.iter().map(|test| format!("smb2.{suite}.{test}")));
    if tests.is_empty() {
        command.arg(format!("smb2.{suite}"));
    }
    let output = text(&command.output().unwrap());
    let with_outcome = |outcomes: &[&str]| -> BTreeSet<&str> {
        let lines = output.lines().filter_map(|line| line.split_once(": "));
        lines
            .filter(|(outcome, _)| outcomes.contains(outcome))
            .filter_map(|(_, rest)| rest.split(' ').next())
            .collect()
    };
    let known: BTreeSet<&str> = KNOWN_FAILURES
        .lines()
        .filter_map(|line| line.split(' ').next()?.strip_prefix(suite)?.strip_prefix('.'))
        .filter(|test| tests.is_empty() || tests.contains(test))
        .collect();
    assert_eq!(with_outcome(&["failure", "error"]), known, "{output}\n{}", log());
    assert!(!with_outcome(&["success"]).is_empty(), "{output}");
}

macro_rules! suites {
    ($($suite:ident)*) => {$(
        #[test]
        fn $suite() {
            run(stringify!($suite), &[]);
        }
    )*};
}

suites!(connect read rw rename sharemode lock mkdir);

#[test]
fn small_directories() {
    run("dir", &["find", "fixed"]);
}

#[test]
#[ignore = "lists thousands of files one by one; run by the twentieth part of test-full"]
fn all_directories() {
    run("dir", &[]);
}
