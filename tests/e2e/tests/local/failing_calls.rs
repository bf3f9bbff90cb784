//! One system call on the data folder fails while the daemon starts, each in its turn: whatever becomes of that start, the next finds everything.

use harness::{Daemon, DaemonError, DaemonOptions, Mount, program};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A data folder as a kill has left it, with some files in its maps and others only in its logs.
struct Killed {
    scratch: TempDir,
    options: DaemonOptions,
    /// What `plexus fsck` has said of it.
    found: String,
}

fn fsck(daemon: &Daemon) -> String {
    let output = daemon.plexus(&["fsck"]).unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

impl Killed {
    fn new(flags: &str) -> Killed {
        let scratch = TempDir::new().unwrap();
        let flags = flags.split_whitespace().chain(["--drive-size", "64M"]).map(str::to_owned).collect();
        let options = DaemonOptions { flags, ..DaemonOptions::default() };
        let live = |life: u8| {
            let daemon = Daemon::start(scratch.path(), &options).unwrap();
            let mount = Mount::new(&daemon, &scratch.path().join(format!("mount-{life}"))).unwrap();
            for folder in (0..20).map(|n| mount.at.join(format!("{life}-{n}"))) {
                fs::create_dir(&folder).unwrap();
                let mut file = File::create(folder.join("f")).unwrap();
                file.write_all(&vec![life; 200_000]).unwrap();
                file.sync_all().unwrap();
            }
            daemon
        };
        live(1).stop().unwrap();
        let found = fsck(&live(2));
        assert!(found.starts_with("clean: 81 inodes"), "{found}");
        fs::rename(scratch.path().join("data"), scratch.path().join("killed")).unwrap();
        Killed { scratch, options, found }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Starts a daemon on a copy, under strace(1) with these flags, and kills it when it is ready. The trace comes back.
    fn trace(&self, flags: &str) -> String {
        let (data, trace, script) = (self.at("data"), self.at("trace"), self.at("traced"));
        let _ = (fs::remove_dir_all(&data), fs::remove_file(&trace));
        let copied =
            Command::new("cp").args(["-a", "--sparse=always"]).args([self.at("killed"), data]).status();
        assert!(copied.unwrap().success());
        let plexusd = program("plexusd").unwrap();
        // With -D the daemon stays our child.
        let text = format!("#!/bin/sh\nexec strace -D -f -y -qq -o {trace:?} {flags} {plexusd:?} \"$@\"\n");
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        match Daemon::start(
            self.scratch.path(),
            &DaemonOptions { program: Some(script), ..self.options.clone() },
        ) {
            Ok(daemon) => drop(daemon),
            Err(DaemonError::Ended { status, .. }) if status.code() == Some(1) => {}
            Err(error) => panic!("{flags}: {error}"),
        }
        fs::read_to_string(trace).unwrap()
    }

    /// How often a start makes which call on which file of the data folder.
    fn calls(&self) -> BTreeMap<(PathBuf, String), u32> {
        let data = self.at("data");
        let parse = |line: &str| {
            let (call, arguments) = line.split_once(' ')?.1.trim().split_once('(')?;
            let path =
                arguments.split(['<', '>', '"']).find_map(|part| Path::new(part).strip_prefix(&data).ok())?;
            Some((path.to_owned(), call.to_owned()))
        };
        let mut calls = BTreeMap::new();
        for call in self.trace("-e trace=%file,%desc").lines().filter_map(parse) {
            *calls.entry(call).or_default() += 1;
        }
        // Debug builds of Rust's library ask with fcntl(2) whether what they close is open.
        calls.retain(|(_, call), _| !["execve", "close", "fcntl"].contains(&call.as_str()));
        calls
    }

    /// Fails each of the first `most` calls of each kind on the files that are `chosen`.
    fn fail_each(&self, most: u32, chosen: impl Fn(&Path) -> bool) {
        let mut failed = 0;
        for ((path, call), times) in self.calls().into_iter().filter(|((path, _), _)| chosen(path)) {
            for nth in 1..=times.min(most) {
                let path = self.at("data").join(&path);
                let flags = format!("-P {path:?} -e trace={call} -e inject={call}:error=EIO:when={nth}");
                failed += u32::from(self.trace(&flags).contains("(INJECTED)"));
                let next = Daemon::start(self.scratch.path(), &self.options);
                assert_eq!(
                    fsck(&next.unwrap_or_else(|error| panic!("{flags}: {error}"))),
                    self.found,
                    "{flags}"
                );
            }
        }
        println!("{failed} calls have failed");
        assert!(failed > 5);
    }
}

#[test]
fn a_call_on_the_log_that_fails_loses_nothing() {
    Killed::new("").fail_each(1, |path| path.extension().is_some_and(|it| it == "raftlog"));
}

/// Other drives are like the first, and the maps of other shards are like the map of shard 0.
fn is_first(path: &Path) -> bool {
    let parts: Vec<_> = path.iter().map(|part| part.to_str().unwrap()).collect();
    match parts[..] {
        ["drive-0", "map", _, copy, ..] => copy.starts_with("0."),
        [top, ..] => top == "drive-0" || !top.starts_with("drive-"),
        [] => true,
    }
}

#[test]
#[ignore = "minutes: run by the long run failing-calls"]
fn no_call_that_fails_loses_anything_on_one_drive() {
    Killed::new("").fail_each(4, is_first);
}

#[test]
#[ignore = "minutes: run by the long run failing-calls"]
fn no_call_that_fails_loses_anything_with_parity() {
    Killed::new("--drives 4 --protection 2+1").fail_each(4, is_first);
}
