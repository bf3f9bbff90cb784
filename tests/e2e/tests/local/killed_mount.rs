//! Mounts that are killed: nobody waits for them, and what they had.

use harness::{Daemon, DaemonOptions, Mount};
use rustix::fs::{FlockOperation, fcntl_lock};
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// For what has been sent to arrive.
const MOMENT: Duration = Duration::from_millis(100);
/// Tries to have it wait for the lock, which depends on who is how quick.
const TRIES: u32 = 10;
const PATIENCE: Duration = Duration::from_secs(20);

/// Whether a thread of the mount waited for the lock.
///
/// The mount waits in the kernel for the lock of a folder, whose holder waits for an answer of the mount.
fn kill_while_a_name_is_forgotten(daemon: &Daemon, scratch: &TempDir, number: u32) -> bool {
    let mount = |name: &str| Mount::new(daemon, &scratch.path().join(format!("{name}-{number}"))).unwrap();
    let (mut killed, other) = (mount("killed"), mount("other"));
    let (dir, from_there) = (killed.at.join(format!("d{number}")), other.at.join(format!("d{number}")));
    fs::create_dir(&dir).unwrap();
    fs::write(from_there.join("x"), b"1").unwrap();
    fs::metadata(dir.join("x")).unwrap();
    // The mount hears that the name goes, and then no answers any more.
    killed.stop().unwrap();
    let removing = thread::spawn(move || fs::remove_file(from_there.join("x")));
    thread::sleep(MOMENT);
    daemon.pause().unwrap();
    // Has the lock of the folder, and looks for the name.
    let mut holder = Command::new("mkdir").arg(dir.join("y")).stderr(Stdio::null()).spawn().unwrap();
    thread::sleep(MOMENT);
    killed.resume().unwrap();
    thread::sleep(3 * MOMENT);
    let was_stuck = killed.is_stuck();
    killed.crash().unwrap();
    let begun = Instant::now();
    let ended = loop {
        match holder.try_wait().unwrap() {
            None if begun.elapsed() < PATIENCE => thread::sleep(MOMENT),
            ended => break ended,
        }
    };
    daemon.resume().unwrap();
    killed.kill().unwrap();
    holder.wait().unwrap();
    removing.join().unwrap().unwrap();
    assert!(
        ended.is_some_and(|status| !status.success()),
        "somebody waits for a mount that is dead: {ended:?}"
    );
    was_stuck
}

#[test]
fn a_mount_that_is_killed_while_a_name_is_forgotten_leaves_nobody_waiting() {
    let scratch = TempDir::new().unwrap();
    let flags = vec!["--drive-size".into(), "64M".into()];
    let options = DaemonOptions { flags, ..DaemonOptions::default() };
    let daemon = Daemon::start(&scratch.path().join("daemon"), &options).unwrap();
    let was_stuck = (0..TRIES).any(|number| kill_while_a_name_is_forgotten(&daemon, &scratch, number));
    assert!(was_stuck, "nobody waited for the lock of the folder");
}

#[test]
fn what_a_killed_mount_had_locked_is_free_at_once() {
    let scratch = TempDir::new().unwrap();
    let flags = vec!["--drive-size".into(), "64M".into()];
    let options = DaemonOptions { flags, ..DaemonOptions::default() };
    let mut daemon = Daemon::start(&scratch.path().join("daemon"), &options).unwrap();
    let other = Mount::new(&daemon, &scratch.path().join("other")).unwrap();
    fs::write(other.at.join("f"), b"1").unwrap();
    let here = File::options().write(true).open(other.at.join("f")).unwrap();
    for restarts in [false, true] {
        let mut killed = Mount::new(&daemon, &scratch.path().join(format!("killed-{restarts}"))).unwrap();
        let there = File::options().write(true).open(killed.at.join("f")).unwrap();
        fcntl_lock(&there, FlockOperation::NonBlockingLockExclusive).unwrap();
        fcntl_lock(&here, FlockOperation::NonBlockingLockExclusive).unwrap_err();
        if restarts {
            daemon.kill().unwrap();
        }
        killed.kill().unwrap();
        if restarts {
            daemon.revive().unwrap();
        }
        let begun = Instant::now();
        while fcntl_lock(&here, FlockOperation::NonBlockingLockExclusive).is_err() {
            assert!(begun.elapsed() < PATIENCE, "restarted: {restarts}");
            thread::sleep(MOMENT);
        }
        println!("restarted: {restarts}: {:?}", begun.elapsed());
        fcntl_lock(&here, FlockOperation::Unlock).unwrap();
    }
}
