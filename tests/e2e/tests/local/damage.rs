//! One flipped bit in each kind of file in turn, under the real daemon.

use admin::Health;
use harness::{Daemon, DaemonOptions, TABLES, attach, make, run};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{Cred, FileId, Name, XattrName};
use vfs::*;

const FILES: usize = 5;
const METADATA_TARGETS: usize = 6;

/// A file, an offset in it, and the path that a message about it must contain.
type Target = (PathBuf, u64, PathBuf);

/// A stopped daemon with some files.
fn populated(dir: &Path, drives: &str, protection: &str) -> Daemon {
    let flags = ["--drives", drives, "--protection", protection, "--drive-size", "64M"];
    let options = DaemonOptions { flags: flags.map(str::to_owned).to_vec(), ..DaemonOptions::default() };
    let mut daemon = Daemon::start(dir, &options).unwrap();
    run(async {
        let (vfs, dir) = attach(&daemon.data()).await.unwrap();
        for n in 0..FILES {
            make(&vfs, dir, &format!("file-{n}")).await.unwrap();
        }
    });
    assert!(daemon.stop().unwrap().success());
    daemon
}

fn must_have_files(daemon: &Daemon) {
    run(async {
        let (vfs, dir) = attach(&daemon.data()).await.unwrap();
        for n in 0..FILES {
            let name = Name::new(format!("file-{n}")).unwrap();
            vfs.lookup(&Ctx::new(Cred::root()), Lookup { dir, name }).await.unwrap();
        }
    });
}

fn flip(file: &Path, at: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(file).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x40], at).unwrap();
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path())
}

/// Places in the log and the store of drive 0.
fn metadata_targets(data: &Path) -> Vec<Target> {
    let is_log = |path: &PathBuf| path.extension().is_some_and(|it| it == "raftlog");
    let log = children(&data.join("drive-0/log")).filter(is_log).max().unwrap();
    let has_table = |tree: &PathBuf| children(&tree.join("tables")).next().is_some();
    let tree = children(&data.join("drive-0/map").join(TABLES)).find(has_table).unwrap();
    let current = tree.join("current");
    let version = u64::from_le_bytes(*fs::read(&current).unwrap().first_chunk().unwrap());
    let table = children(&tree.join("tables")).max().unwrap();
    let bytes = fs::read(&table).unwrap();
    let sections = u64::from_le_bytes(*bytes[bytes.len() - 16..].first_chunk().unwrap());
    let middle = fs::metadata(&log).unwrap().len() / 2;
    let list = tree.join(format!("v{version}"));
    let named = [(log.clone(), 3), (log, middle), (current, 10), (list, 5), (table.clone(), sections + 7)];
    named
        .into_iter()
        .map(|(file, at)| (file.clone(), at, file))
        .chain([(table, sections + 9, tree)])
        .collect()
}

#[test]
fn one_drive_refuses_to_start_names_the_file_and_leaves_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "1", "none");
    let data = daemon.data();
    // Found one by one: a start that is refused for its log may compact the intact store.
    let targets = (0..METADATA_TARGETS)
        .map(|kind| metadata_targets(&data).swap_remove(kind))
        .chain([(data.join("drive-0/identity"), 40, data.join("drive-0"))])
        .chain(["cluster", "cluster-map"].map(|name| (data.join(name), 1, data.join(name))));
    for (file, at, named) in targets {
        flip(&file, at);
        let evidence = fs::read(&file).unwrap();
        fs::write(daemon.log_file(), b"").unwrap();
        let refusal = daemon.revive().expect_err("started in spite of damage").to_string();
        assert!(refusal.contains(named.to_str().unwrap()), "{file:?} at {at}: {refusal}");
        assert!(fs::read(&file).unwrap() == evidence, "{file:?} was changed");
        flip(&file, at);
    }
    daemon.revive().unwrap();
    must_have_files(&daemon);
}

#[test]
fn with_parity_the_replica_is_refilled_and_its_drive_is_named() {
    for kind in 0..METADATA_TARGETS {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = populated(dir.path(), "3", "2+1");
        let (file, at, named) = metadata_targets(&daemon.data()).swap_remove(kind);
        flip(&file, at);
        daemon.revive().unwrap();
        must_have_files(&daemon);
        let in_time = harness::holds_within(Duration::from_secs(60), Duration::from_millis(50), || {
            daemon.status().unwrap().health == Health::Healthy
        });
        assert!(in_time, "{file:?}: {}", daemon.log());
        let status = daemon.status().unwrap();
        assert_eq!((status.integrity.found, status.integrity.repaired), (1, 1), "{file:?}");
        let [fault] = &status.drive_faults[..] else { panic!("{status:?}") };
        assert!(fault.drive == 0 && fault.reason.contains(named.to_str().unwrap()), "{fault:?}");
        // The repaired drive has to stand in for another.
        daemon.kill().unwrap();
        fs::remove_dir_all(daemon.data().join("drive-1")).unwrap();
        daemon.revive().unwrap();
        must_have_files(&daemon);
    }
}

fn wait_until_repaired(daemon: &Daemon) -> admin::Status {
    let is_repaired = |status: &admin::Status| {
        status.health == Health::Healthy && status.integrity.repaired >= status.integrity.found.max(1)
    };
    let repaired = || {
        let status = daemon.status().unwrap();
        is_repaired(&status).then_some(status)
    };
    harness::poll(Duration::from_secs(60), Duration::from_millis(50), repaired)
        .unwrap_or_else(|| panic!("{:?}: {}", daemon.status(), daemon.log()))
}

/// Restarts a stopped daemon, and then removes that run's records from the log of drive 0. Returns the log's file.
fn lose_last_run(daemon: &mut Daemon) -> PathBuf {
    let log = daemon.data().join("drive-0/log/0000000000000001.raftlog");
    let length = fs::read(&log).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1;
    daemon.revive().unwrap();
    run(async {
        let (vfs, dir) = attach(&daemon.data()).await.unwrap();
        make(&vfs, dir, "later").await.unwrap();
    });
    assert!(daemon.stop().unwrap().success());
    File::options().write(true).open(&log).unwrap().set_len(length as u64).unwrap();
    log
}

fn accept_loss(data: &Path) -> std::process::Output {
    let mut command = std::process::Command::new(harness::program("plexusd").unwrap());
    command.arg("--data").arg(data).arg("accept-loss").output().unwrap()
}

/// The daemon refuses to start, names `file`, and has all files once the loss is accepted.
fn must_start_after_acceptance(daemon: &mut Daemon, file: &Path) {
    fs::write(daemon.log_file(), b"").unwrap();
    let refusal = daemon.revive().expect_err("started in spite of a loss").to_string();
    assert!(refusal.contains(file.to_str().unwrap()) && refusal.contains("accept-loss"), "{refusal}");
    let accepted = accept_loss(&daemon.data());
    assert!(accepted.status.success(), "{accepted:?}");
    daemon.revive().unwrap();
    must_have_files(daemon);
    daemon.kill().unwrap();
    daemon.revive().unwrap();
    must_have_files(daemon);
}

#[test]
fn a_node_without_any_log_starts_from_its_stores_after_the_loss_is_accepted() {
    for (drives, protection) in [(1, "none"), (3, "2+1")] {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = populated(dir.path(), &drives.to_string(), protection);
        let data = daemon.data();
        let log = data.join("drive-0/log");
        fs::remove_file(log.join("0000000000000001.raftlog")).unwrap();
        for drive in 1..drives {
            fs::remove_dir_all(data.join(format!("drive-{drive}/log"))).unwrap();
        }
        must_start_after_acceptance(&mut daemon, &log);
    }
}

#[test]
fn one_drive_with_a_shortened_log_starts_only_after_the_loss_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "1", "none");
    let data = daemon.data();
    let accept = || accept_loss(&data);
    assert_eq!(accept().status.code(), Some(1), "nothing is lost yet");
    let log = lose_last_run(&mut daemon);
    for _ in 0..2 {
        fs::write(daemon.log_file(), b"").unwrap();
        let refusal = daemon.revive().expect_err("started in spite of a loss").to_string();
        assert!(refusal.contains(log.to_str().unwrap()) && refusal.contains("accept-loss"), "{refusal}");
    }
    let accepted = accept();
    assert!(accepted.status.success(), "{accepted:?}");
    // The clean stop has left the stores ahead of the shortened log.
    daemon.revive().unwrap();
    must_have_files(&daemon);
    let checked = daemon.plexus(&["fsck"]).unwrap();
    assert!(checked.status.success(), "{checked:?}");
    assert!(!data.join("loss-accepted").exists());
    let events = daemon.plexus(&["--json", "events"]).unwrap();
    assert!(String::from_utf8_lossy(&events.stdout).contains("\"accept_loss\""), "{events:?}");
    daemon.kill().unwrap();
    daemon.revive().unwrap();
    must_have_files(&daemon);
}

#[test]
fn one_drive_with_a_bad_record_starts_after_the_loss_is_accepted_and_keeps_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "1", "none");
    let (log, middle, _) = metadata_targets(&daemon.data()).swap_remove(1);
    flip(&log, middle);
    let evidence = fs::read(&log).unwrap();
    must_start_after_acceptance(&mut daemon, &log);
    let kept = daemon.data().join("drive-0/log.damaged/1").join(log.file_name().unwrap());
    assert!(fs::read(kept).unwrap() == evidence);
}

#[test]
fn with_parity_a_shortened_log_is_refilled() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "3", "2+1");
    let log = lose_last_run(&mut daemon);
    daemon.revive().unwrap();
    let status = wait_until_repaired(&daemon);
    let fault = &status.drive_faults[0];
    assert!(fault.drive == 0 && fault.reason.contains(log.to_str().unwrap()), "{fault:?}");
    must_have_files(&daemon);
}

/// The tree of drive 0 with the largest table, and that table.
fn largest_table(data: &Path) -> (PathBuf, PathBuf) {
    tables(data).max_by_key(|(_, table)| fs::metadata(table).unwrap().len()).unwrap()
}

/// The table files of drive 0, each after its tree.
fn tables(data: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> + use<> {
    let trees = children(&data.join("drive-0/map").join(TABLES));
    trees.flat_map(|tree| children(&tree.join("tables")).map(move |table| (tree.clone(), table)))
}

/// Files and directories of drive 0 to delete, each with the path that a message must contain.
fn deletions(data: &Path) -> [(Vec<PathBuf>, PathBuf); 5] {
    let (log, map, tree) = (data.join("drive-0/log"), data.join("drive-0/map"), largest_table(data).0);
    [
        (vec![log.clone()], log.clone()),
        (children(&log).collect(), log.clone()),
        (vec![map.clone()], map.clone()),
        (vec![tree.join("current")], tree.join("current")),
        (vec![log.clone(), map], log),
    ]
}

#[test]
fn one_drive_refuses_to_start_without_a_deleted_file_and_starts_when_it_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "1", "none");
    for kind in 0..deletions(&daemon.data()).len() {
        let (paths, named) = deletions(&daemon.data())[kind].clone();
        let kept = |n: usize| dir.path().join(format!("kept-{n}"));
        paths.iter().enumerate().for_each(|(n, path)| fs::rename(path, kept(n)).unwrap());
        for _ in 0..2 {
            fs::write(daemon.log_file(), b"").unwrap();
            let refusal = daemon.revive().expect_err("started in spite of a deletion").to_string();
            assert!(refusal.contains(named.to_str().unwrap()), "{paths:?}: {refusal}");
        }
        paths.iter().enumerate().for_each(|(n, path)| fs::rename(kept(n), path).unwrap());
    }
    daemon.revive().unwrap();
    must_have_files(&daemon);
}

#[test]
fn with_parity_a_deletion_is_repaired_and_its_drive_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "3", "2+1");
    let data = daemon.data();
    for kind in 0..=deletions(&data).len() {
        let whole_tree = (vec![largest_table(&data).0], data.join("drive-0/map"));
        let (paths, named) = deletions(&data).get(kind).cloned().unwrap_or(whole_tree);
        for path in &paths {
            fs::remove_dir_all(path).or_else(|_| fs::remove_file(path)).unwrap();
        }
        daemon.revive().unwrap();
        let status = wait_until_repaired(&daemon);
        let fault = &status.drive_faults[0];
        assert!(fault.drive == 0 && fault.reason.contains(named.to_str().unwrap()), "{paths:?}: {fault:?}");
        must_have_files(&daemon);
        assert!(daemon.stop().unwrap().success());
    }
}

#[test]
fn a_bad_table_block_that_a_client_meets_is_repaired_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "3", "2+1");
    let name = XattrName::new(&b"user.large"[..]).unwrap();
    let value = b"only a client reads this block. ".repeat(1000);
    daemon.revive().unwrap();
    let file = run(async {
        let (vfs, dir) = attach(&daemon.data()).await.unwrap();
        let file = make(&vfs, dir, "large").await.unwrap();
        // The neighbours give the value a block of its own, which no start reads.
        for (name, value) in
            [("user.a", vec![1; 8192]), ("user.large", value.clone()), ("user.z", vec![2; 8192])]
        {
            let name = XattrName::new(name.to_owned()).unwrap();
            let set = SetXattr { file, name, value: value.into(), how: SetXattrHow::Either };
            vfs.setxattr(&Ctx::new(Cred::root()), set).await.unwrap();
        }
        file
    });
    assert!(daemon.stop().unwrap().success());
    let (tree, table) = largest_table(&daemon.data());
    flip(&table, fs::read(&table).unwrap().windows(32).position(|it| it == &value[..32]).unwrap() as u64);
    let must_have_value = |daemon: &Daemon| {
        run(async {
            let (vfs, _) = attach(&daemon.data()).await.unwrap();
            let got = vfs.getxattr(&Ctx::new(Cred::root()), GetXattr { file, name: name.clone() }).await;
            assert!(got.unwrap().value == value);
        });
    };
    daemon.revive().unwrap();
    must_have_value(&daemon);
    let status = wait_until_repaired(&daemon);
    let [fault] = &status.drive_faults[..] else { panic!("{status:?}") };
    assert!(fault.drive == 0 && fault.reason.contains(tree.to_str().unwrap()), "{fault:?}");
    assert!(daemon.log().contains("rebuilding a damaged metadata store"), "{}", daemon.log());
    daemon.kill().unwrap();
    fs::remove_dir_all(daemon.data().join("drive-1")).unwrap();
    daemon.revive().unwrap();
    must_have_value(&daemon);
}

#[test]
fn the_only_store_is_rebuilt_from_a_complete_log_once_it_is_moved_away() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "1", "none");
    let is_first = |tree: &PathBuf| tree.file_stem().is_some_and(|shard| shard == "0");
    let tree = children(&daemon.data().join("drive-0/map").join(TABLES)).find(is_first).unwrap();
    // The first block has the store's mark.
    children(&tree.join("tables")).for_each(|table| flip(&table, 60));
    fs::write(daemon.log_file(), b"").unwrap();
    let refusal = daemon.revive().expect_err("started in spite of damage").to_string();
    assert!(refusal.contains(tree.to_str().unwrap()) && refusal.contains("directory away"), "{refusal}");
    fs::rename(&tree, dir.path().join("kept")).unwrap();
    daemon.revive().unwrap();
    must_have_files(&daemon);
}

/// Accepts the damage in the store of a stopped daemon. All files must be there, and frees must wait for a confirmation.
fn must_be_salvaged(daemon: &mut Daemon, report: &str) {
    let accepted = accept_loss(&daemon.data());
    assert!(String::from_utf8_lossy(&accepted.stdout).contains(report), "{accepted:?}");
    assert!(String::from_utf8_lossy(&accepted.stderr).contains("older content"), "{accepted:?}");
    let repeated = accept_loss(&daemon.data());
    assert!(String::from_utf8_lossy(&repeated.stdout).contains("already salvaged"), "{repeated:?}");
    daemon.revive().unwrap();
    must_have_files(daemon);
    for is_held in [true, false] {
        let status = daemon.plexus(&["status"]).unwrap();
        assert_eq!(
            String::from_utf8_lossy(&status.stdout).contains("recover --confirm"),
            is_held,
            "{status:?}"
        );
        let confirmed = daemon.plexus(&["cluster", "recover", "--confirm", "--yes"]).unwrap();
        assert_eq!(confirmed.status.success(), is_held, "{confirmed:?}");
    }
}

#[test]
fn the_only_store_is_salvaged_once_its_loss_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "1", "none");
    let data = daemon.data();
    let first_tables = || {
        let is_first = |tree: &PathBuf| tree.file_stem().is_some_and(|shard| shard == "0");
        children(&children(&data.join("drive-0/map").join(TABLES)).find(is_first).unwrap().join("tables"))
    };
    // The log is complete, and brings back the first block.
    first_tables().for_each(|table| flip(&table, 60));
    must_be_salvaged(&mut daemon, "may have lost records");
    assert!(daemon.stop().unwrap().success());

    // A trailer holds no record. This start purges the log.
    first_tables().for_each(|table| flip(&table, fs::metadata(&table).unwrap().len() - 20));
    let refusal = daemon.revive().expect_err("started in spite of damage").to_string();
    assert!(refusal.contains("accept-loss"), "{refusal}");
    must_be_salvaged(&mut daemon, "has lost no record");

    let (ctx, large) = (Ctx::new(Cred::root()), b"only a client reads this block. ".repeat(1000));
    let values = [("user.a", vec![1; 8192]), ("user.large", large.clone()), ("user.z", vec![2; 8192])];
    let file = run(async {
        let (vfs, dir) = attach(&data).await.unwrap();
        let file = make(&vfs, dir, "large").await.unwrap();
        for (name, value) in values.clone() {
            let name = XattrName::new(name.to_owned()).unwrap();
            let set = SetXattr { file, name, value: value.into(), how: SetXattrHow::Either };
            vfs.setxattr(&ctx, set).await.unwrap();
        }
        file
    });
    assert!(daemon.stop().unwrap().success());

    // These changes are only in the log.
    daemon.revive().unwrap();
    let label = XattrName::new("user.label".to_owned()).unwrap();
    let labelled = run(async {
        let (vfs, dir) = attach(&data).await.unwrap();
        let set = |file: FileId, text: &'static str| SetXattr {
            file,
            name: label.clone(),
            value: text.as_bytes().to_vec().into(),
            how: SetXattrHow::Either,
        };
        let early = make(&vfs, dir, "early").await.unwrap();
        // This command reads the block that will be lost, so the replay cannot be exact from here on.
        vfs.setxattr(&ctx, set(file, "large")).await.unwrap();
        vfs.setxattr(&ctx, set(early, "early")).await.unwrap();
        let late = make(&vfs, dir, "late").await.unwrap();
        vfs.setxattr(&ctx, set(late, "late")).await.unwrap();
        [("early", early), ("large", file), ("late", late)]
    });
    daemon.kill().unwrap();
    // A kill during a compaction leaves the value in a table that is not in use too, so each copy is damaged.
    let copy_in = |(_, table): (PathBuf, PathBuf)| {
        let at = fs::read(&table).unwrap().windows(32).position(|it| it == &large[..32])?;
        Some((table, at as u64))
    };
    let copies: Vec<_> = tables(&data).filter_map(copy_in).collect();
    assert!(!copies.is_empty());
    for (table, at) in copies {
        flip(&table, at);
    }
    must_be_salvaged(&mut daemon, "may have lost records");
    daemon.kill().unwrap();
    daemon.revive().unwrap();
    run(async {
        let (vfs, dir) = attach(&data).await.unwrap();
        let new = make(&vfs, dir, "new").await.unwrap();
        for (text, file) in labelled {
            assert_ne!(file, new);
            let found = vfs.lookup(&ctx, Lookup { dir, name: Name::new(text.to_owned()).unwrap() }).await;
            assert!(found.is_ok() || text == "late", "{text} is lost: {}", daemon.log());
            if found.is_ok() {
                let got = vfs.getxattr(&ctx, GetXattr { file, name: label.clone() }).await.unwrap();
                assert_eq!(&got.value[..], text.as_bytes());
            }
        }
        for (name, value) in values {
            let get = GetXattr { file, name: XattrName::new(name.to_owned()).unwrap() };
            let is_there = vfs.getxattr(&ctx, get).await.is_ok_and(|got| got.value == value);
            assert_eq!(is_there, name != "user.large", "{name}");
        }
    });
}

#[test]
fn a_store_that_lags_behind_the_log_is_no_source_for_a_repair() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = populated(dir.path(), "3", "2+1");
    let (map, old) = (daemon.data().join("drive-1/map"), dir.path().join("old"));
    assert!(std::process::Command::new("cp").arg("-a").arg(&map).arg(&old).status().unwrap().success());
    daemon.revive().unwrap();
    run(async {
        let (vfs, dir) = attach(&daemon.data()).await.unwrap();
        let (file, value) = (make(&vfs, dir, "newer").await.unwrap(), vec![7; 60_000]);
        // Enough for the shard to flush its stores and purge its log.
        for n in 0..200 {
            let name = XattrName::new(format!("user.{}", n % 4)).unwrap();
            let set = SetXattr { file, name, value: value.clone().into(), how: SetXattrHow::Either };
            vfs.setxattr(&Ctx::new(Cred::root()), set).await.unwrap();
        }
    });
    assert!(daemon.stop().unwrap().success());
    fs::remove_dir_all(&map).unwrap();
    fs::rename(&old, &map).unwrap();
    let current = largest_table(&daemon.data()).0.join("current");
    flip(&current, 10);
    let refusal = daemon.revive().expect_err("started without a current store").to_string();
    assert!(refusal.contains("too few intact replicas"), "{refusal}");
    flip(&current, 10);
    daemon.revive().unwrap();
    must_have_files(&daemon);
}
