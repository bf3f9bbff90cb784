//! What other users of the daemon's machine can reach.

use harness::{Daemon, DaemonOptions};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

fn options() -> DaemonOptions {
    let flags = ["--drives", "3", "--protection", "2+1", "--drive-size", "64M"];
    DaemonOptions { flags: flags.map(str::to_owned).into(), ..DaemonOptions::default() }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Everything below a directory, through symbolic links.
fn below(directory: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(below(&path));
        }
        all.push(path);
    }
    all
}

/// What is below a directory and gives others any permission. Sockets check their peers themselves.
fn open_to_others(directory: &Path) -> Vec<PathBuf> {
    let all = below(directory);
    assert!(all.iter().any(|path| path.ends_with("drive-2/chunks")), "{all:?}");
    all.into_iter().filter(|path| (path.is_file() || path.is_dir()) && mode(path) & 0o077 != 0).collect()
}

#[test]
fn stored_data_are_private_whatever_the_umask() {
    rustix::process::umask(rustix::fs::Mode::empty());
    let dir = tempfile::tempdir().unwrap();
    let configuration = "s3.tls_listen = \"127.0.0.1:0\"".to_owned();
    let mut daemon = Daemon::start(dir.path(), &DaemonOptions { configuration, ..options() }).unwrap();
    assert!(daemon.plexus(&["export", "set", "/default", "--access", "ro"]).unwrap().status.success());
    daemon.stop().unwrap();
    let certificate = daemon.data().join("s3-certificate.pem");
    assert_eq!((mode(&daemon.data()), mode(&certificate)), (0o711, 0o644));
    assert_eq!(open_to_others(&daemon.data()), [certificate]);
}

#[test]
fn existing_data_are_tightened_at_start_also_behind_links() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(dir.path(), &options()).unwrap();
    daemon.s3_key("ann", &[]).unwrap();
    daemon.stop().unwrap();
    let data = daemon.data();
    for (inside, outside) in [("drive-1", "disk"), ("drive-2/log", "fast")] {
        fs::rename(data.join(inside), dir.path().join(outside)).unwrap();
        symlink(dir.path().join(outside), data.join(inside)).unwrap();
    }
    let foreign = data.join("notes.txt");
    fs::write(&foreign, "not the daemon's").unwrap();
    for path in below(&data) {
        chmod(&path, if path.is_dir() { 0o777 } else { 0o666 });
    }
    chmod(&data, 0o777);
    daemon.revive().unwrap();
    daemon.stop().unwrap();
    assert_eq!(open_to_others(&data), [foreign]);
    assert_eq!(mode(&data), 0o755);
}
