//! Small writes that a FUSE mount acknowledges before the daemon has them.

use harness::{Daemon, DaemonOptions, Mount};
use nix::errno::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;

fn start(scratch: &TempDir, flags: &[&str]) -> Daemon {
    let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    Daemon::start(scratch.path(), &DaemonOptions { flags, ..DaemonOptions::default() }).unwrap()
}

fn mount(daemon: &Daemon, scratch: &TempDir, name: &str) -> Mount {
    Mount::new(daemon, &scratch.path().join(name)).unwrap()
}

fn append(path: &Path) -> File {
    OpenOptions::new().append(true).create(true).open(path).unwrap()
}

#[test]
fn who_follows_a_log_through_another_mount_misses_no_line() {
    let scratch = TempDir::new().unwrap();
    let daemon = start(&scratch, &["--drive-size", "1G"]);
    let (here, there) = (mount(&daemon, &scratch, "here"), mount(&daemon, &scratch, "there"));
    let mut log = append(&here.at.join("log"));
    let mut follower = File::open(there.at.join("log")).unwrap();
    let mut seen = String::new();
    for line in 0..3_000 {
        writeln!(log, "line {line}").unwrap();
        // Not each time, so that several are on their way together.
        if line % 7 == 0 {
            follower.read_to_string(&mut seen).unwrap();
            assert!(seen.ends_with(&format!("line {line}\n")), "line {line}: {:?}", &seen[seen.len() - 20..]);
            let size = fs::metadata(there.at.join("log")).unwrap().len();
            assert_eq!(size, seen.len() as u64);
        }
    }
    assert_eq!(log.metadata().unwrap().size(), fs::read(there.at.join("log")).unwrap().len() as u64);
}

/// An open on another mount ends write-behind, whereas a stat only makes the writer flush.
#[test]
fn a_stat_through_another_mount_counts_every_buffered_line() {
    let scratch = TempDir::new().unwrap();
    let daemon = start(&scratch, &["--drive-size", "1G"]);
    let (here, there) = (mount(&daemon, &scratch, "here"), mount(&daemon, &scratch, "there"));
    let (mut log, mut written) = (append(&here.at.join("log")), String::new());
    for line in 0..1_000 {
        let text = format!("line {line}\n");
        log.write_all(text.as_bytes()).unwrap();
        written.push_str(&text);
        if line % 7 == 0 {
            assert_eq!(fs::metadata(there.at.join("log")).unwrap().len(), written.len() as u64);
        }
    }
    assert_eq!(fs::read_to_string(there.at.join("log")).unwrap(), written);
}

#[test]
fn who_writes_to_a_full_drive_is_told() {
    let scratch = TempDir::new().unwrap();
    let daemon = start(&scratch, &["--drive-size", "64M"]);
    let mount = mount(&daemon, &scratch, "mount");
    let path = mount.at.join("f");
    let (mut file, data) = (append(&path), [7; 4096]);
    let mut written = 0;
    let told = loop {
        match file.write(&data) {
            Ok(bytes) => written += bytes as u64,
            Err(error) => break error,
        }
        assert!(written < 1 << 30, "it holds more than there is");
    };
    assert_eq!(told.kind(), ErrorKind::StorageFull);
    drop(file);

    // The last write before a close is told of by the close.
    let (mut file, mut told) = (append(&path), Ok(()));
    for _ in 0..600 {
        told = file.write_all(&data);
        if told.is_err() {
            break;
        }
    }
    let closed = nix::unistd::close(file.into_raw_fd());
    assert!(told.is_err() || closed == Err(Errno::ENOSPC), "{told:?}, {closed:?}");
}

#[test]
fn a_loss_that_a_close_was_told_of_fails_the_next_fsync_of_every_open() {
    let scratch = TempDir::new().unwrap();
    let daemon = start(&scratch, &["--drive-size", "64M"]);
    let mount = mount(&daemon, &scratch, "mount");
    let path = mount.at.join("f");
    let (mut file, other) = (append(&path), append(&path));
    // Whoever starts a program closes copies of its descriptors, and does not look at the outcome.
    while nix::unistd::close(file.try_clone().unwrap().into_raw_fd()).is_ok() {
        file.write_all(&[7; 32 << 10]).unwrap();
    }
    assert_eq!(nix::unistd::close(file.try_clone().unwrap().into_raw_fd()), Err(Errno::ENOSPC));
    for open in [file, other] {
        assert_eq!(open.sync_all().unwrap_err().kind(), ErrorKind::StorageFull);
        open.sync_all().expect("it is told once");
    }
}

#[test]
fn what_was_written_outlives_the_daemon_and_others_never_see_less() {
    let scratch = TempDir::new().unwrap();
    let mut daemon = start(&scratch, &["--drive-size", "1G"]);
    let (here, there) = (mount(&daemon, &scratch, "here"), mount(&daemon, &scratch, "there"));
    let (path, other) = (here.at.join("f"), there.at.join("f"));
    let mut file = append(&path);
    let mut written = 0;
    for round in 0..5 {
        // The other mount's read ends the write-behind of "f" for a while. A new file has it in every round.
        let name = round.to_string();
        let mut new = append(&here.at.join(&name));
        for _ in 0..500 {
            file.write_all(b"0123456789").unwrap();
            written += 10;
        }
        for _ in 0..500 {
            new.write_all(b"0123456789").unwrap();
        }
        daemon.kill().unwrap();
        daemon.revive().unwrap();
        assert_eq!(fs::metadata(&other).unwrap().len(), written);
        assert_eq!(fs::read(&other).unwrap().len() as u64, written);
        assert_eq!(fs::metadata(there.at.join(&name)).unwrap().len(), 5_000);
        assert_eq!(fs::read(there.at.join(&name)).unwrap(), b"0123456789".repeat(500));
    }
    file.sync_all().unwrap();
}

#[test]
fn nobody_waits_long_for_a_mount_that_was_killed_while_it_wrote() {
    let scratch = TempDir::new().unwrap();
    let daemon = start(&scratch, &["--drive-size", "1G"]);
    let (mut here, there) = (mount(&daemon, &scratch, "here"), mount(&daemon, &scratch, "there"));
    let mut file = append(&here.at.join("f"));
    for _ in 0..5_000 {
        file.write_all(b"0123456789").unwrap();
    }
    here.kill().unwrap();
    let begun = Instant::now();
    let mut other = append(&there.at.join("f"));
    other.write_all(b"on").unwrap();
    let waited = begun.elapsed();
    assert!(waited < Duration::from_secs(8), "{waited:?}");
    assert!(file.write_all(b"x").is_err() || file.sync_all().is_err(), "its writer is told");
}
