//! A store whose disk hangs or has a bad block, and reads that find only some blocks in the cache.

use super::cells::Copies;
use super::tables::Tables;
use super::tests::{copy_of, listed};
use super::{COPIES, DriveMap, MapOptions, ShardMap};
use bytes::Bytes;
use env::{Random, SeededRandom};
use lsm_tree::AbstractTree;
use map::{MapError, MemoryMap, OrderedMap, OrderedMapMut, WriteSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use types::ShardId;

fn put(store: &ShardMap, key: &[u8], bytes: usize) -> Result<(), MapError> {
    let mut changes = WriteSet::default();
    changes.record(key, Some(Bytes::from(vec![7; bytes])));
    store.commit(&changes, b"mark")
}

fn first_table(drive: &Path) -> PathBuf {
    fs::read_dir(drive.join(COPIES).join("0.1/tables")).unwrap().next().unwrap().unwrap().path()
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(60), "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// The result of `work` on a thread of its own, while the drive is interrupted again and again if it `is_withdrawn`.
fn outcome<T: Send + 'static>(
    (drive, store): (&DriveMap, &ShardMap),
    is_withdrawn: bool,
    work: impl FnOnce(&ShardMap) -> T + Send + 'static,
) -> T {
    let store = store.clone();
    let working = thread::spawn(move || work(&store));
    wait_until("the end of a call", || {
        if is_withdrawn {
            drive.interrupt();
        }
        working.is_finished()
    });
    working.join().unwrap()
}

#[test]
fn a_read_that_hangs_is_interrupted_and_holds_up_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
    let store = copy_of(&drive, ShardId(0));
    put(&store, b"cold", 1).unwrap();
    store.persist().unwrap();
    put(&store, b"new", 1).unwrap();
    // No read has opened the table yet. Opening a FIFO blocks until it has a writer.
    let table = first_table(dir.path());
    fs::remove_file(&table).unwrap();
    assert!(Command::new("mkfifo").arg(&table).status().unwrap().success());

    let both = (&drive, &store);
    assert!(matches!(outcome(both, true, |it| it.get(b"cold")), Err(MapError::Broken(_))));
    let scanned = outcome(both, true, |it| it.snapshot().scan(b"a", b"z", &mut |_, _| true));
    assert!(matches!(scanned, Err(MapError::Broken(_))));
    assert!(outcome(both, false, |it| it.get(b"new")).unwrap().is_some());
    outcome(both, false, |it| put(it, b"newer", 1)).unwrap();
    assert!(drive.is_late() && drive.damage().is_empty());

    let _writer = fs::File::options().read(true).write(true).open(&table).unwrap();
    drive.probe().unwrap();
    assert!(!drive.is_late());
}

#[test]
fn reads_and_commits_go_on_while_a_switch_of_tables_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let options = MapOptions { memtable_bytes: 64 << 10, ..MapOptions::default() };
    let tables = Arc::new(Tables::open(dir.path(), &options, None).unwrap());
    let drive = DriveMap::over(tables.clone() as Arc<dyn Copies>);
    let (store, tree) = (copy_of(&drive, ShardId(0)), tables.tree(ShardId(0), 1).unwrap());
    put(&store, b"cached", 1).unwrap();
    store.persist().unwrap();
    assert_eq!(listed(&store, b"a", b"z", false).len(), 1);
    assert!(store.get(b"cached").unwrap().is_some());

    // The engine holds this lock while it syncs a new table list.
    let (engine, both) = (tree.engine().unwrap(), (&drive, &store));
    let switching = engine.get_version_history_lock();
    outcome(both, false, |it| put(it, b"new", 1)).unwrap();
    assert!(outcome(both, false, |it| it.get(b"cached")).unwrap().is_some());
    assert_eq!(outcome(both, false, |it| listed(&it.snapshot(), b"a", b"z", false)).len(), 2);
    // A full memtable cannot be sealed now. The commit that fills it has taken effect.
    outcome(both, true, |it| put(it, b"large", 64 << 10)).unwrap();
    assert!(drive.is_late());
    // This one fails if the seal has begun. In neither case does it wait for ever.
    let is_committed = outcome(both, true, |it| put(it, b"last", 1)).is_ok();

    drop(switching);
    drive.probe().unwrap();
    wait_until("the flush of the late seal", || tree.resident().sealed_count() == 0);
    store.persist().unwrap();
    assert_eq!(listed(&store, b"a", b"z", false).len(), 3 + usize::from(is_committed));
}

#[test]
fn a_merge_that_meets_a_bad_block_leaves_the_store_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
    let store = copy_of(&drive, ShardId(0));
    let add_table = |key: u8| put(&store, &[key], 10_000).and_then(|()| store.persist()).unwrap();
    add_table(1);
    let table = first_table(dir.path());
    let mut content = fs::read(&table).unwrap();
    content[5_000] ^= 1;
    fs::write(&table, content).unwrap();
    (2..=4).for_each(add_table);
    wait_until("the merge", || !drive.damage().is_empty());
    add_table(5);
    assert!(!drive.has_failed());
    assert!(store.get(&[1]).is_err() && store.get(&[2]).unwrap().is_some());
}

#[test]
fn reads_are_right_whichever_blocks_are_cached() {
    let dir = tempfile::tempdir().unwrap();
    let options = MapOptions { cache_bytes: 128 << 10, ..MapOptions::default() };
    let drive = DriveMap::open(dir.path(), &options).unwrap();
    let (store, random) = (copy_of(&drive, ShardId(0)), SeededRandom::new(1));
    let (mut model, key) = (MemoryMap::default(), || random.below(600).to_be_bytes());
    for round in 0..12u8 {
        let (before, mut changes) = ((store.snapshot(), model.clone()), WriteSet::default());
        for key in (0..200).map(|_| key()) {
            let change = (random.below(4) > 0).then(|| Bytes::from(vec![round; 700]));
            match &change {
                Some(value) => model.put(&key, value.clone()),
                None => model.delete(&key),
            }
            changes.record(&key, change);
        }
        store.commit(&changes, b"mark").unwrap();
        if !round.is_multiple_of(3) {
            store.persist().unwrap();
        }
        for (snapshot, model) in [before, (store.snapshot(), model.clone())] {
            for back in [false, true, false, true] {
                let (one, other) = (key(), key());
                let (from, to) = (one.min(other), one.max(other));
                assert!(listed(&snapshot, &from, &to, back) == listed(&model, &from, &to, back), "{round}");
                assert_eq!(snapshot.get(&one).unwrap(), model.get(&one).unwrap());
            }
        }
    }
}
