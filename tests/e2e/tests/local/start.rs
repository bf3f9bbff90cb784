//! How the daemon refuses to start: the status and one line that says why.

use harness::{Daemon, DaemonOptions, program};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

/// Status and what is said, of a daemon that does not get so far as to serve.
fn refused(arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(program("plexusd").unwrap()).args(arguments).output().unwrap();
    assert!(!String::from_utf8_lossy(&output.stdout).contains("ready"));
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

fn configured(folder: &Path, text: &str) -> (Option<i32>, String) {
    let (data, file) = (folder.join("data"), folder.join("plexus.toml"));
    std::fs::write(&file, text).unwrap();
    refused(&["--data", data.to_str().unwrap(), "--config", file.to_str().unwrap(), "--drive-size", "128M"])
}

#[test]
fn wrong_options_end_with_2_and_leave_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let data = data.to_str().unwrap();
    for (arguments, said) in [
        (&["--frobnicate"][..], "--frobnicate"),
        (&["serve"], "serve"),
        (&["--data"], "--data"),
        (&["--data", data, "--drives", "0"], "drives"),
        (&["--data", data, "--drives", "two"], "drives"),
        (&["--data", data, "--drive-size", "7"], "drive-size"),
        (&["--data", data, "--protection", "4"], "protection"),
        (&["--data", data, "--drives", "3", "--protection", "4+2"], "protection"),
        (&["--data", data, "--config", "/nonexistent/plexus.toml"], "/nonexistent/plexus.toml"),
    ] {
        let (status, stderr) = refused(arguments);
        assert_eq!(status, Some(2), "{arguments:?}: {stderr}");
        assert!(stderr.contains(said), "{arguments:?}: {stderr}");
    }
    for (text, said) in [
        ("nfs.lsten = \"127.0.0.1:1\"", "lsten"),
        ("nfs.listen = \"localhost\"", "nfs.listen"),
        ("nfs.lease = -1", "nfs.lease"),
        ("nfs.lease = \"soon\"", "nfs.lease"),
        ("[[export]]\npath = \"x\"\nfilesystem = \"default\"", "path"),
        ("this is not TOML", "plexus.toml"),
    ] {
        let (status, stderr) = configured(folder.path(), text);
        assert_eq!(status, Some(2), "{text}: {stderr}");
        assert!(stderr.starts_with("plexusd: ") && stderr.contains(said), "{text}: {stderr}");
    }
    assert!(!Path::new(data).exists());
}

#[test]
fn a_busy_port_ends_with_1_and_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    for (busy, other) in [("nfs.listen", "admin.listen"), ("admin.listen", "nfs.listen")] {
        let text =
            format!("{busy} = \"{address}\"\n{other} = \"127.0.0.1:0\"\ns3.listen = \"127.0.0.1:0\"\n");
        let (status, stderr) = configured(folder.path(), &text);
        assert_eq!(status, Some(1), "{stderr}");
        assert!(stderr.contains(&format!("{busy} = {address}")), "{stderr}");
        assert!(stderr.contains("another program may have the port"), "{stderr}");
    }
    // Nothing stands in the way when the port is free.
    let flags = ["--drive-size", "128M"].map(str::to_owned).to_vec();
    let options = DaemonOptions { flags, ..DaemonOptions::default() };
    let mut daemon = Daemon::start(folder.path(), &options).unwrap();
    assert_eq!(daemon.stop().unwrap().code(), Some(0));
}

#[test]
fn a_second_daemon_on_the_same_data_is_refused_and_the_first_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--drive-size", "128M"].map(str::to_owned).to_vec();
    let daemon = Daemon::start(folder.path(), &DaemonOptions { flags, ..DaemonOptions::default() }).unwrap();
    let text = "nfs.listen = \"127.0.0.1:0\"\nadmin.listen = \"127.0.0.1:0\"\ns3.listen = \"127.0.0.1:0\"\n";
    let (status, stderr) = configured(folder.path(), text);
    assert_eq!(status, Some(1), "{stderr}");
    assert!(stderr.contains("another plexusd is running"), "{stderr}");
    daemon.status().unwrap();
}

fn start(folder: &Path, flags: &[&str]) -> Daemon {
    let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let _ = std::fs::remove_file(folder.join("log"));
    Daemon::start(folder, &DaemonOptions { flags, ..DaemonOptions::default() }).unwrap()
}

fn drive_sizes(daemon: &Daemon) -> Vec<u64> {
    let size = |n| std::fs::metadata(daemon.data().join(format!("drive-{n}/chunks"))).ok();
    (0..).map_while(size).map(|chunks| chunks.len()).collect()
}

#[test]
fn the_shape_comes_from_the_data_and_an_option_that_differs_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let mut daemon = start(folder.path(), &["--drives", "3", "--protection", "2+1", "--drive-size", "64M"]);
    assert!(daemon.log().contains("drives 0, 1, 2 share one device"), "{}", daemon.log());
    assert!(daemon.stop().unwrap().success());
    for (flags, warning) in [
        (&[][..], None),
        (&["--protection", "2+1"], None),
        (&["--drives", "1"], Some("ignoring `drives` = 1")),
        (&["--protection", "4+2"], Some("ignoring `protection` = 4+2")),
        (&["--drive-size", "64M"], None),
    ] {
        let mut daemon = start(folder.path(), flags);
        let log = daemon.log();
        assert_eq!(log.matches("ignoring `").count(), usize::from(warning.is_some()), "{flags:?}: {log}");
        assert!(warning.is_none_or(|warning| log.contains(warning)), "{flags:?}: {log}");
        assert_eq!(daemon.status().unwrap().failures_left.data, 1);
        assert!(daemon.stop().unwrap().success());
    }
    let daemon = start(folder.path(), &[]);
    for verb in ["fail", "replace"] {
        assert!(daemon.plexus(&["drive", verb, "2"]).unwrap().status.success(), "{}", daemon.log());
    }
    assert_eq!(drive_sizes(&daemon), [64 << 20; 3]);
}

#[test]
fn a_failed_first_start_is_corrected_with_other_options() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    // The first fails before its drives exist, the second after.
    for busy in ["nfs", "admin"] {
        let folder = tempfile::tempdir().unwrap();
        let listen = |key| {
            format!("{key}.listen = \"{}\"\n", if key == busy { address } else { ([127, 0, 0, 1], 0).into() })
        };
        let text = ["nfs", "admin", "s3"].map(listen).concat() + "drives = 4\n";
        assert_eq!(configured(folder.path(), &text).0, Some(1));
        let daemon = start(folder.path(), &["--drives", "3", "--protection", "2+1", "--drive-size", "64M"]);
        assert_eq!(drive_sizes(&daemon), [64 << 20; 3]);
        assert_eq!(daemon.status().unwrap().failures_left.data, 1);
    }
}

#[test]
fn a_lost_cluster_file_is_not_taken_for_a_first_start() {
    let folder = tempfile::tempdir().unwrap();
    let mut daemon = start(folder.path(), &["--drive-size", "64M"]);
    assert!(daemon.stop().unwrap().success());
    let text = "nfs.listen = \"127.0.0.1:0\"\nadmin.listen = \"127.0.0.1:0\"\ns3.listen = \"127.0.0.1:0\"\n";
    let identity = std::fs::read(daemon.data().join("drive-0/identity")).unwrap();
    // As after a release that kept no copy on the drives.
    std::fs::remove_file(daemon.data().join("drive-0/state")).unwrap();
    for lost in ["cluster", "cluster-map"] {
        std::fs::remove_file(daemon.data().join(lost)).unwrap();
        assert_eq!(configured(folder.path(), text).0, Some(1));
        assert_eq!(
            refused(&[
                "--data",
                daemon.data().to_str().unwrap(),
                "--config",
                folder.path().join("plexus.toml").to_str().unwrap(),
                "--drive-size",
                "256M"
            ])
            .0,
            Some(1)
        );
        assert_eq!(std::fs::read(daemon.data().join("drive-0/identity")).unwrap(), identity);
        assert_eq!(drive_sizes(&daemon), [64 << 20]);
    }
}

#[test]
fn a_filesystem_gets_only_a_name_that_can_be_exported() {
    let folder = tempfile::tempdir().unwrap();
    let daemon = start(folder.path(), &["--drive-size", "64M"]);
    for name in ["team data", "a\nb", "\u{1b}[2J", "..", "a/b", "", "b\u{fc}cher", &"n".repeat(65)] {
        let output = daemon.plexus(&["filesystem", "create", name]).unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && said.contains("1 to 64 letters"), "{name:?}: {said}");
    }
    let name = "Team_data-1.0";
    assert!(daemon.plexus(&["filesystem", "create", name]).unwrap().status.success());
    assert!(daemon.plexus(&["export", "set", "/t", "--filesystem", name]).unwrap().status.success());
}
