//! Mounts with a token, through FUSE and the command line, against a cluster of real daemons.

use admin::MountTokens;
use harness::{Cluster, ClusterOptions, Guest, Mount, program};
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Creates a token for `/project` and returns its file.
fn token(cluster: &Cluster, scratch: &Path, name: &str, flags: &[&str]) -> PathBuf {
    let command = ["mount-token", "create", name, "--filesystem", "default", "--path", "/project"];
    let file = scratch.join(format!("{name}.token"));
    fs::write(&file, cluster.plexus(2, &[&command, flags].concat()).unwrap()).unwrap();
    file
}

fn mount(cluster: &Cluster, node: usize, token: &Path) -> io::Result<Mount> {
    let (host, file) = (cluster.cluster_address(node).to_string(), token.to_str().unwrap());
    Mount::with_flags(&["--cluster", &host, "--token-file", file], &token.with_extension(""))
}

#[test]
fn a_mount_with_a_token_is_confined_survives_a_fail_over_and_ends_on_revocation() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let mut cluster = Cluster::start(&scratch.join("cluster"), &ClusterOptions::default()).unwrap();
    let owner = cluster.owner().unwrap();
    let other = owner % 3 + 1;
    let local = cluster.mount(other, &scratch.join("local")).unwrap();
    let project = local.at.join("project");
    fs::create_dir(&project).unwrap();
    fs::set_permissions(&project, Permissions::from_mode(0o777)).unwrap();
    fs::write(local.at.join("outside"), "").unwrap();
    fs::write(project.join("private"), "of root").unwrap();
    fs::set_permissions(project.join("private"), Permissions::from_mode(0o600)).unwrap();

    let build = token(&cluster, scratch, "build", &[]);
    let reader = token(&cluster, scratch, "reader", &["--read-only", "--uid", "0", "--gid", "0"]);
    for (arguments, message) in [
        (&["create", "build", "--filesystem", "default"][..], "exists"),
        (&["create", "a/b", "--filesystem", "default"], "name has"),
        (&["create", "x", "--filesystem", "none"], "no filesystem"),
        (&["create", "x", "--filesystem", "default", "--path", "/outside"], "not a directory"),
        (&["revoke", "x"], "no mount token"),
    ] {
        let error = cluster.plexus(1, &[&["mount-token"], arguments].concat()).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
    let listed = cluster.json::<MountTokens>(3, &["mount-token", "list"]).unwrap().tokens;
    let listed: Vec<_> = listed.iter().map(|it| (&*it.name, it.root_squash, it.token.is_some())).collect();
    assert_eq!(listed, [("build", true, false), ("reader", false, false)]);

    // Each is given one node: the first finds the owner through it, the second loses it.
    let (remote, read_only) =
        (mount(&cluster, other, &build).unwrap(), mount(&cluster, owner, &reader).unwrap());
    let names: Vec<_> = fs::read_dir(&remote.at).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["private"]);
    assert_eq!(fs::read(remote.at.join("private")).unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert_eq!(fs::write(read_only.at.join("x"), "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    fs::create_dir_all(remote.at.join("a/b")).unwrap();
    fs::write(remote.at.join("a/b/new"), "text").unwrap();
    fs::rename(remote.at.join("a/b"), remote.at.join("c")).unwrap();
    assert_eq!(fs::read(project.join("c/new")).unwrap(), b"text");
    assert_eq!(fs::metadata(project.join("c/new")).unwrap().uid(), 65_534);

    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(0o444).open(remote.at.join("log")).unwrap();
    file.lock().unwrap();
    file.write_all(b"before, ").unwrap();
    cluster.kill(owner).unwrap();
    file.write_all(b"after").unwrap();
    file.sync_all().unwrap();
    assert_eq!(fs::read(read_only.at.join("log")).unwrap(), b"before, after");
    let contender = fs::File::open(project.join("log")).unwrap();
    contender.try_lock().unwrap_err();

    cluster.plexus(other, &["mount-token", "revoke", "build"]).unwrap();
    assert_eq!(fs::write(remote.at.join("late"), "").unwrap_err().kind(), ErrorKind::PermissionDenied);
    file.write_all(b"!").unwrap_err();
    contender.lock().unwrap();
    drop((file, contender));
    remote.unmount().unwrap();
    assert!(mount(&cluster, other, &build).is_err());
    let log = fs::read_to_string(scratch.join("build.log")).unwrap();
    assert!(log.contains("unknown or has been revoked"), "{log}");
    assert_eq!(fs::read(read_only.at.join("private")).unwrap(), b"of root");
    read_only.unmount().unwrap();
    local.unmount().unwrap();
}

#[test]
#[ignore = "two emulated guests, run by the long run rdma"]
fn rdma_over_soft_roce() {
    let (scratch, plexusd) = (tempfile::tempdir().unwrap(), program("plexusd").unwrap());
    let scratch = scratch.path();
    fs::copy(harness::repository().join("tests/system/harness.py"), scratch.join("harness.py")).unwrap();
    let guests = [("server", "client"), ("client", "server")].map(|(role, peer)| {
        // In real time, an emulated handshake can take longer than the second that RDMA gets.
        let guest = Guest::qemu().memory_mb(3072).clock_rate(0.25).limit(Duration::from_secs(1800));
        let guest = guest.host(plexusd.parent().unwrap()).shared(scratch);
        let script = concat!("#!/usr/bin/python3 -B\n", include_str!("../../../system/soft_roce.py"));
        guest.cable(&scratch.join(role), &scratch.join(peer)).start(script, &[role]).unwrap()
    });
    let outcomes = guests.map(|guest| guest.wait());
    for path in fs::read_dir(scratch).unwrap().map(|entry| entry.unwrap().path()) {
        if path.extension().is_some_and(|extension| extension == "log") {
            println!("{}:\n{}", path.display(), fs::read_to_string(&path).unwrap());
        }
    }
    let statuses = outcomes.map(|outcome| {
        let done = outcome.unwrap();
        println!("{}", done.output);
        done.status
    });
    assert_eq!(statuses, [0, 0]);
}
