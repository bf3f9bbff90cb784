//! Samba's smbtorture. Exactly the tests in `known-failures/smbtorture` fail.

use crate::local::smb::fixture::{Fixture, PASSWORD, create_users, samba, text};
use harness::{Cluster, ClusterOptions, Daemon, Mount};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

const KNOWN_FAILURES: &str = include_str!("../../../known-failures/smbtorture");
/// All tests that are compared with Samba, without the prefix `smb2.`.
const ALL_TESTS: &str = include_str!("torture-tests.txt");
/// A known failure that passes when the server wins a race with the client.
const RACY_TEST: &str = "lease.rename_wait";
/// Most tests mostly sleep.
const CONCURRENT_TESTS: usize = 8;
const TRIES: usize = 3;
const TIMEOUT_SECONDS: &str = "180";
const PASSES_MIN: usize = 390;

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
fn leases_and_oplocks() {
    run("lease", &["upgrade2", "breaking3", "v2_epoch2"]);
    run("oplock", &["exclusive2", "batch2"]);
}

#[test]
fn durable_handles_and_replay() {
    run("durable-v2-open", &["reopen1a-lease", "reopen2", "app-instance"]);
    run("replay", &["replay-dhv2-lease1", "replay3"]);
}

#[test]
fn channels_and_reauthentication() {
    run("session", &["reauth1", "bind1", "bind_invalid_auth", "bind_negative_smb3to3s"]);
}

#[test]
fn a_session_cannot_become_anonymous() {
    let fixture = Fixture::start("");
    let mut command = fixture.samba("smbtorture");
    let output = text(&command.args(["//127.0.0.1/default", "smb2.session.reauth2"]).output().unwrap());
    // Before its fix of CVE-2026-120972, smbtorture expects success.
    let refusals =
        ["success: reauth2", "status was NT_STATUS_ACCESS_DENIED, expected NT_STATUS_OK: smb2_session_setup"];
    assert!(refusals.iter().any(|refusal| output.contains(refusal)), "{output}");
    assert!(fixture.daemon.log().contains("a session cannot become anonymous"), "{output}");
}

/// Runs one test on a new share. Returns its outcome and its output.
fn run_alone(daemon: &Daemon, scratch: &Path, port: &str, share: &str, test: &str) -> (&'static str, String) {
    // Not as the superuser, whom no ACL binds.
    let as_user = |tool| {
        let mut command = samba(tool, scratch, port);
        command.args(["-U", &format!("bob%{PASSWORD}")]);
        command
    };
    let made =
        as_user("smbclient").args(["//127.0.0.1/default", "-c", &format!("mkdir {share}")]).output().unwrap();
    assert!(made.status.success(), "{}\n{}", text(&made), daemon.log());
    let set = ["share", "set", share, "--filesystem", "default", "--path", share];
    assert!(daemon.plexus(&set).unwrap().status.success());
    let torture = as_user("smbtorture");
    let mut limited = Command::new("timeout");
    limited.current_dir(scratch).args([TIMEOUT_SECONDS, "smbtorture"]).args(torture.get_args());
    let output =
        text(&limited.args([format!("//127.0.0.1/{share}"), format!("smb2.{test}")]).output().unwrap());
    let is_reported = |outcome: &&str| output.lines().any(|line| line.starts_with(&format!("{outcome}: ")));
    (["success", "skip"].into_iter().find(is_reported).unwrap_or("failure"), output)
}

#[test]
#[ignore = "takes about a quarter of an hour; run by the long run smbtorture"]
fn all_tests() {
    let fixture = Fixture::with_drive("", "2G");
    run_all(&fixture.daemon, fixture.scratch.path(), &fixture.port);
}

/// The shares are top-level directories, so they are spread over all owners.
#[test]
#[ignore = "run by the long run smbtorture"]
fn all_tests_on_three_nodes() {
    let (scratch, mut options) = (tempfile::tempdir().unwrap(), ClusterOptions::default());
    options.daemon.configuration = "drive_size = \"1G\"".to_owned();
    let cluster = Cluster::start(scratch.path(), &options).unwrap();
    create_users(cluster.node(2));
    run_all(cluster.node(2), scratch.path(), &cluster.smb(2).port().to_string());
}

fn run_all(daemon: &Daemon, scratch: &Path, port: &str) {
    let mount = Mount::new(daemon, &scratch.join("mount")).unwrap();
    std::fs::set_permissions(&mount.at, std::fs::Permissions::from_mode(0o777)).unwrap();
    mount.unmount().unwrap();
    let hiding = ["share", "set", "hideunread", "--filesystem", "default", "--access-based-enumeration"];
    assert!(daemon.plexus(&hiding).unwrap().status.success());
    let known: BTreeSet<&str> = KNOWN_FAILURES.lines().filter_map(|line| line.split(' ').next()).collect();
    let (queue, outcomes) = (Mutex::new(ALL_TESTS.lines().enumerate()), Mutex::new(Vec::new()));
    let next = || queue.lock().unwrap().next();
    let work = || {
        while let Some((number, test)) = next() {
            // It ignores the port that it is given, and would connect to whatever serves port 445 here.
            if test == "multichannel.bugs.bug_15346" {
                continue;
            }
            let attempt = |turn: usize| run_alone(daemon, scratch, port, &format!("t{number}-{turn}"), test);
            let mut outcome = attempt(0);
            for turn in 1..TRIES {
                if outcome.0 == "failure" && !known.contains(test) {
                    outcome = attempt(turn);
                }
            }
            outcomes.lock().unwrap().push((test, outcome.0, outcome.1));
        }
    };
    std::thread::scope(|scope| (0..CONCURRENT_TESTS).for_each(|_| drop(scope.spawn(work))));
    let mut outcomes = outcomes.into_inner().unwrap();
    let passes = outcomes.iter().filter(|(_, outcome, _)| *outcome == "success").count();
    println!("{passes} of {} tests pass", outcomes.len());
    outcomes
        .retain(|(test, outcome, _)| *test != RACY_TEST && (*outcome == "failure") != known.contains(test));
    outcomes.iter().for_each(|(test, outcome, output)| println!("unexpected {outcome} of {test}:\n{output}"));
    assert!(outcomes.is_empty() && passes >= PASSES_MIN);
}
