//! Snapshots through FUSE, the kernel's NFS client and the command line, with kills in between.

use crate::local::nfs::client::{Client, getattr, lookup};
use crate::local::smb::fixture::{Fixture, text};
use admin::{DiffChange, DiffKind, SnapshotDiff, SnapshotList};
use harness::{Cluster, ClusterOptions, Guest, Mount};
use nfs_wire::{Args, FileHandle, Reply, Status, attr};
use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const SCRIPT: &str = include_str!("snapshots.sh");

fn script(step: &str, at: &Path) {
    let output = Command::new("bash").args(["-c", SCRIPT, "snapshots.sh", step]).arg(at).output().unwrap();
    assert!(output.status.success(), "{step}: {}", text(&output));
}

/// The output of `plexus`, which must succeed.
pub(crate) fn plexus(fixture: &Fixture, line: &str) -> String {
    let output = fixture.daemon.plexus(&line.split(' ').collect::<Vec<_>>()).unwrap();
    assert!(output.status.success(), "{line}: {}\n{}", text(&output), fixture.daemon.log());
    String::from_utf8(output.stdout).unwrap()
}

/// The message of `plexus`, which must fail.
fn refusal(fixture: &Fixture, line: &str) -> String {
    let output = fixture.daemon.plexus(&line.split(' ').collect::<Vec<_>>()).unwrap();
    assert!(!output.status.success(), "{line}: {}", text(&output));
    text(&output)
}

fn list(fixture: &Fixture) -> SnapshotList {
    serde_json::from_str(&plexus(fixture, "snapshot list default --json")).unwrap()
}

fn eventually(what: &str, holds: impl Fn() -> bool) {
    assert!(
        harness::holds_within(Duration::from_secs(120), Duration::from_millis(200), holds),
        "not in time: {what}"
    );
}

pub(crate) fn mounted(fixture: &Fixture) -> (Mount, PathBuf) {
    let at = fixture.scratch.path().join("mount");
    fs::create_dir_all(&at).unwrap();
    (Mount::new(&fixture.daemon, &at).unwrap(), at)
}

/// A tree with the snapshot "one" before its changes and "two" after them.
fn with_snapshots(fixture: &Fixture) -> (Mount, PathBuf) {
    let (mount, at) = mounted(fixture);
    script("make", &at);
    plexus(fixture, "snapshot create default one");
    script("change", &at);
    plexus(fixture, "snapshot create default two");
    (mount, at)
}

#[test]
fn snapshots_are_readable_through_fuse_survive_kills_and_give_their_space_back() {
    let mut fixture = Fixture::start("");
    let (_mount, at) = with_snapshots(&fixture);
    script("check", &at);
    fixture.daemon.kill().unwrap();
    fixture.daemon.revive().unwrap();
    script("check", &at);

    // The mount buffers these writes, and the file stays open.
    let mut log = fs::File::create(at.join("log")).unwrap();
    (0..200).for_each(|_| log.write_all(b"line\n").unwrap());
    plexus(&fixture, "snapshot create default three");
    log.write_all(b"later\n").unwrap();
    assert_eq!(fs::read_to_string(at.join(".snapshots/three/log")).unwrap(), "line\n".repeat(200));
    drop(log);

    fs::remove_dir_all(at.join("tree")).unwrap();
    fs::remove_file(at.join("log")).unwrap();
    plexus(&fixture, "fsck");
    assert!(list(&fixture).preserved_bytes > 2_000_000);
    for name in ["two", "three", "one"] {
        assert!(fs::read(at.join(".snapshots/one/tree/a/large")).unwrap().ends_with(b"400000\n"));
        plexus(&fixture, &format!("snapshot delete default {name}"));
        assert!(!at.join(".snapshots").join(name).exists());
        fixture.daemon.kill().unwrap();
        fixture.daemon.revive().unwrap();
    }
    eventually("no chunk is left", || {
        let report: admin::FsckReport = serde_json::from_str(&plexus(&fixture, "fsck --json")).unwrap();
        report.chunks == 0 && list(&fixture).deleting == 0
    });
}

#[test]
#[ignore = "run by the long run slow"]
fn snapshots_are_readable_through_the_kernels_nfs_client() {
    let fixture = Fixture::start("");
    let _mount = with_snapshots(&fixture);
    plexus(&fixture, "export set /default --filesystem default --squash none");
    let done = Guest::uml().run(SCRIPT, &["nfs", &fixture.daemon.nfs().port().to_string(), "4.2"]).unwrap();
    assert_eq!(done.status, 0, "{}\n{}", done.output, fixture.daemon.log());
}

#[test]
fn a_diff_equals_rsyncs_and_a_restore_undoes_it() {
    let fixture = Fixture::start("");
    let (_mount, at) = with_snapshots(&fixture);
    let diff: SnapshotDiff =
        serde_json::from_str(&plexus(&fixture, "snapshot diff default one two --json")).unwrap();
    let ours =
        diff.changes.iter().filter(|it| it.kind != DiffKind::Directory || it.change != DiffChange::Modified);
    let ours: BTreeSet<&str> = ours.map(|it| it.path.trim_start_matches('/')).collect();
    let mut rsync = Command::new("rsync");
    rsync.args(["-ac", "--omit-dir-times", "--delete", "--dry-run", "--out-format=%i %n", "two/", "one/"]);
    let theirs = fixture.succeed(rsync.current_dir(at.join(".snapshots")));
    assert_eq!(ours, theirs.lines().map(|line| line[12..].trim_end_matches('/')).collect());
    assert_eq!(plexus(&fixture, "snapshot diff default two"), "");

    let open = fs::File::open(at.join("tree/b/first")).unwrap();
    assert!(refusal(&fixture, "snapshot restore default one --yes").contains("--force"));
    drop(open);
    assert!(at.join("tree/b/moved").exists());
    plexus(&fixture, "snapshot restore default one --yes --force");
    assert!(!at.join("tree/b/moved").exists());
    fixture.succeed(Command::new("diff").args(["-r", "tree", ".snapshots/one/tree"]).current_dir(&at));
    plexus(&fixture, "snapshot restore default two --yes --force");
    script("check", &at);
    plexus(&fixture, "fsck");
}

#[test]
fn smbclient_lists_and_reads_previous_versions() {
    let fixture = Fixture::start("");
    let smbclient = |commands: &str| {
        text(&fixture.samba("smbclient").args(["//127.0.0.1/default", "-c", commands]).output().unwrap())
    };
    let local = |name: &str| fixture.scratch.path().join(name);
    smbclient("mkdir dir");
    for version in ["first", "second"] {
        fs::write(local("sent"), version).unwrap();
        smbclient("put sent dir/report");
        plexus(&fixture, &format!("snapshot create default {version}"));
        // Previous Versions are named by the second.
        std::thread::sleep(Duration::from_millis(1100));
    }
    let info = smbclient("allinfo dir/report; del dir/report");
    let tokens: Vec<&str> = info.lines().filter(|line| line.starts_with("@GMT-")).collect();
    assert!(tokens.len() == 2 && info.contains("size: 5") && info.contains("size: 6"), "{info}");
    for (token, version) in tokens.iter().zip(["second", "first"]) {
        for path in [format!("{token}/dir/report"), format!(".snapshots/{version}/dir/report")] {
            let output = smbclient(&format!("get {path} received"));
            assert_eq!(
                fs::read_to_string(local("received")).ok().as_deref(),
                Some(version),
                "{path}: {output}"
            );
            fs::remove_file(local("received")).unwrap();
            assert!(smbclient(&format!("put sent {path}")).contains("NT_STATUS"), "{path}");
        }
    }
    let missing = smbclient("get @GMT-2001.01.01-00.00.00/dir/report received");
    assert!(missing.contains("NOT_FOUND"), "{missing}");
    assert!(!smbclient("ls").contains(".snapshots"));
}

#[test]
fn a_share_reaches_only_the_snapshots_of_its_own_subtree() {
    let fixture = Fixture::start("");
    let smbclient = |share: &str, commands: &str| {
        let service = format!("//127.0.0.1/{share}");
        text(&fixture.samba("smbclient").args([service.as_str(), "-c", commands]).output().unwrap())
    };
    smbclient("default", "mkdir team; mkdir team/sub; mkdir team/sub/shared");
    smbclient("default", "mkdir private; mkdir private/moved; mkdir private/moved/secret");
    plexus(&fixture, "snapshot create default one");
    smbclient("default", "rmdir private/moved/secret; rename private/moved team/moved");
    plexus(&fixture, "share set team --filesystem default --path team");
    let inside = smbclient("team", "ls sub/.snapshots/one/*");
    assert!(inside.contains("shared"), "{inside}");
    let whole = smbclient("default", "ls team/moved/.snapshots/one/*");
    assert!(whole.contains("secret"), "{whole}");
    let outside = smbclient("team", "ls moved/.snapshots/one/*");
    assert!(outside.contains("NOT_FOUND") && !outside.contains("secret"), "{outside}");
}

#[test]
fn locks_schedules_and_bad_input() {
    let fixture = Fixture::start("");
    plexus(&fixture, "filesystem create home");
    plexus(&fixture, "snapshot create home kept --lock 1d");
    assert!(refusal(&fixture, "snapshot delete home kept").contains("locked"));
    assert!(refusal(&fixture, "snapshot lock home kept 1h").contains("shortened"));
    assert!(refusal(&fixture, "filesystem delete home --yes --force --retained").contains("locked snapshot"));
    assert!(refusal(&fixture, "snapshot create home ..").contains("snapshot name"));
    assert!(refusal(&fixture, "snapshot create home KEPT").contains("already"));
    assert!(refusal(&fixture, "snapshot create nowhere a").contains("no filesystem"));
    assert!(refusal(&fixture, "snapshot diff home kept other").contains("no snapshot other"));
    assert!(refusal(&fixture, "snapshot schedule set home fast --every 1s --keep 1").contains("minute"));
    plexus(&fixture, "snapshot schedule set default hourly --every 1h --keep 2");
    eventually("the schedule runs", || {
        list(&fixture).snapshots.iter().any(|it| it.name.starts_with("hourly-"))
    });
    plexus(&fixture, "snapshot schedule remove default hourly");
    assert_eq!(list(&fixture).schedules, []);
}

async fn handle(client: &mut Client, path: &str) -> Result<FileHandle, Status> {
    let mut ops = vec![Args::Putrootfh(())];
    ops.extend(path.split('/').map(lookup));
    ops.push(Args::Getfh(()));
    let Reply::Getfh(found) = client.run(ops).await.pop().unwrap()? else { panic!("not a handle") };
    Ok(found.object)
}

#[test]
fn an_export_reaches_only_the_snapshots_of_its_own_subtree() {
    let fixture = Fixture::start("");
    let (_mount, at) = mounted(&fixture);
    for dir in ["team/sub", "private/moved/secret"] {
        fs::create_dir_all(at.join(dir)).unwrap();
    }
    plexus(&fixture, "snapshot create default one");
    fs::rename(at.join("private/moved"), at.join("team/moved")).unwrap();
    plexus(&fixture, "filesystem create other");
    plexus(&fixture, "snapshot create other one");
    plexus(&fixture, "export set /team --filesystem default/team");
    plexus(&fixture, "export set /other --filesystem other");
    tokio::runtime::Runtime::new().unwrap().block_on(try_exports(&fixture));
}

async fn try_exports(fixture: &Fixture) {
    let mut client = Client::new(fixture.daemon.nfs(), "a").await;
    let inside = handle(&mut client, "team/.snapshots/one/sub").await.unwrap();
    client.on(&inside, getattr(&[attr::CHANGE])).await.unwrap();
    assert_eq!(handle(&mut client, "team/moved/.snapshots/one/secret").await, Err(Status::Stale));
    let top = handle(&mut client, "team/.snapshots/one").await.unwrap();
    assert_eq!(client.on(&top, Args::Lookupp(())).await.map(drop), Err(Status::Stale));
    // A handle of one filesystem's snapshot, under the export of another.
    let own = handle(&mut client, "default/.snapshots/one").await.unwrap().0;
    let other = handle(&mut client, "other/.snapshots/one").await.unwrap().0;
    let relabelled = xdr::Opaque([&own[..8], &other[8..]].concat().into());
    assert_eq!(client.on(&relabelled, getattr(&[attr::CHANGE])).await.map(drop), Err(Status::Stale));
}

#[test]
fn an_exported_snapshot_has_the_live_inode_numbers() {
    let fixture = Fixture::start("");
    let (_mount, at) = mounted(&fixture);
    fs::create_dir_all(at.join("a/b")).unwrap();
    plexus(&fixture, "snapshot create default one");
    plexus(&fixture, "export set /whole --filesystem default@one");
    plexus(&fixture, "export set /part --filesystem default@one/a");
    assert!(refusal(&fixture, "export set /none --filesystem default@two").contains("there is no"));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = Client::new(fixture.daemon.nfs(), "a").await;
        let mut fileid = async |path| {
            let found = handle(&mut client, path).await.unwrap();
            client.on(&found, getattr(&[attr::FILEID])).await.unwrap()
        };
        let live = fileid("default/a/b").await;
        assert_ne!(fileid("default/a/.snapshots/one/b").await, live);
        // The exports follow the name to the next snapshot.
        for _ in 0..2 {
            assert_eq!(fileid("whole/a/b").await, live);
            assert_eq!(fileid("part/b").await, live);
            plexus(&fixture, "snapshot delete default one");
            plexus(&fixture, "snapshot create default one");
        }
    });
}

#[test]
#[ignore = "run by the long run slow"]
fn a_cluster_keeps_its_snapshots_when_the_owner_dies() {
    let scratch = tempfile::TempDir::new().unwrap();
    let mut cluster = Cluster::start(scratch.path(), &ClusterOptions::default()).unwrap();
    let owner = cluster.owner().unwrap();
    let (other, at) = (owner % 3 + 1, scratch.path().join("mount"));
    fs::create_dir(&at).unwrap();
    let _mount = cluster.mount(other, &at).unwrap();
    script("make", &at);
    cluster.plexus(other, &["snapshot", "create", "default", "one"]).unwrap();
    script("change", &at);
    cluster.kill(owner).unwrap();
    cluster.wait_for("a new owner", || cluster.plexus(other, &["snapshot", "list", "default"]).ok()).unwrap();
    cluster.plexus(other, &["snapshot", "create", "default", "two"]).unwrap();
    script("check", &at);
}
