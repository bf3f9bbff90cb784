//! Tables whose filter and index are larger than what the cache takes at once.

use super::tests::{copy_of, listed};
use super::{DriveMap, MapOptions, ShardMap};
use bytes::Bytes;
use env::{Random, SeededRandom};
use map::{MemoryMap, OrderedMap, OrderedMapMut, WriteSet};
use std::time::{Duration, Instant};
use types::ShardId;

const KEYS: u64 = 60_000;

fn options() -> MapOptions {
    MapOptions { cache_bytes: 256 << 10, memtable_bytes: 64 << 20, ..MapOptions::default() }
}

fn key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// Changes every `step`th of the even keys in one commit.
fn write(map: &ShardMap, model: &mut MemoryMap, step: usize, value: Option<u8>) {
    let mut changes = WriteSet::default();
    for key in (0..2 * KEYS).step_by(2 * step).map(key) {
        let change = value.map(|value| Bytes::from(vec![value; 40]));
        match &change {
            Some(value) => model.put(&key, value.clone()),
            None => model.delete(&key),
        }
        changes.record(&key, change);
    }
    map.commit(&changes, b"mark").unwrap();
}

/// Bytes that this thread has asked the system for.
fn read_here() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[test]
fn a_key_costs_a_few_blocks_however_large_its_table_is() {
    let dir = tempfile::tempdir().unwrap();
    let drive = DriveMap::open(dir.path(), &options()).unwrap();
    let map = copy_of(&drive, ShardId(0));
    // So many that they are merged, and what comes of that is of a level that keeps nothing in memory.
    for value in 0..5 {
        write(&map, &mut MemoryMap::default(), 1, Some(value));
        map.persist().unwrap();
    }
    let random = SeededRandom::new(1);
    // A single caller always gets the same disk thread.
    let read_there = || drive.on_disk(|_| Ok(read_here())).unwrap();
    let bytes_for_each = || {
        let before = read_there();
        (0..500).for_each(|_| drop(map.get(&key(1 + 2 * random.below(KEYS))).unwrap()));
        (read_there() - before) / 500
    };
    let tables = dir.path().join("shards.4/0.1/tables");
    let deadline = Instant::now() + Duration::from_secs(120);
    while std::fs::read_dir(&tables).unwrap().count() > 2 {
        assert!(Instant::now() < deadline, "they are not merged");
        bytes_for_each();
    }
    let bytes = bytes_for_each();
    assert!(bytes < 16 << 10, "{bytes}");
}

#[test]
fn all_moments_are_read_right_on_both_sides_of_every_part() {
    let dir = tempfile::tempdir().unwrap();
    let drive = DriveMap::open(dir.path(), &options()).unwrap();
    let (map, mut model, mut moments) = (copy_of(&drive, ShardId(0)), MemoryMap::default(), Vec::new());
    // One table with several versions of a key.
    for (step, value) in [(1, Some(1)), (3, Some(2)), (5, None)] {
        write(&map, &mut model, step, value);
        moments.push((map.snapshot(), model.clone()));
    }
    map.persist().unwrap();
    for (then, model) in &moments {
        for key in (0..=2 * KEYS).map(key) {
            assert_eq!(then.get(&key).unwrap(), model.get(&key).unwrap());
        }
        // Odd, so that both ends are keys and no keys in turn.
        for from in (0..2 * KEYS).step_by(101) {
            let (from, to) = (key(from), key(from + 150));
            for back in [false, true] {
                assert_eq!(listed(then, &from, &to, back), listed(model, &from, &to, back));
            }
        }
    }
}
