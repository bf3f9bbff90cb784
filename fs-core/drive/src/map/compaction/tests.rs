//! The choice of merges on the real engine. Small tables give a small tree the levels of a large one.

use super::*;
use bytes::Bytes;
use env::{Random, SeededRandom};
use lsm_tree::config::CompressionPolicy;
use lsm_tree::{Config, Guard, SequenceNumberCounter};
use std::collections::BTreeMap;

const SMALL_TABLE_BYTES: u64 = 128 << 10;
const KEYS_PER_FLUSH: usize = 32;

struct Store {
    engine: AnyTree,
    numbers: SequenceNumberCounter,
    model: BTreeMap<u64, Bytes>,
    /// Each value is a half of this, from a random offset.
    noise: Bytes,
    random: SeededRandom,
    _dir: tempfile::TempDir,
}

/// The bytes that this thread has written.
fn written() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

impl Store {
    fn new(value_bytes: usize) -> Store {
        let (dir, numbers) = (tempfile::tempdir().unwrap(), SequenceNumberCounter::default());
        let engine = Config::new(dir.path(), numbers.clone(), SequenceNumberCounter::default())
            .data_block_compression_policy(CompressionPolicy::disabled());
        let (engine, random) = (engine.open().unwrap(), SeededRandom::new(1));
        let noise = (0..2 * value_bytes).map(|_| random.below(256) as u8).collect();
        Store { engine, numbers, model: BTreeMap::new(), noise, random, _dir: dir }
    }

    /// Flushes a table that adds random keys and removes `removed`.
    fn flush(&mut self, added: usize, removed: &[u64]) {
        let number = self.numbers.next();
        // Like the mark, key 0 is in every table.
        for key in (0..added).map(|_| self.random.below(u64::MAX)).chain([0]) {
            let half = self.noise.len() / 2;
            let value = self.noise.slice(self.random.below(half as u64) as usize..).slice(..half);
            self.engine.insert(key.to_be_bytes(), &*value, number);
            self.model.insert(key, value);
        }
        for key in removed {
            self.engine.remove(key.to_be_bytes(), number);
            self.model.remove(key);
        }
        self.engine.flush_active_memtable(self.numbers.get()).unwrap();
    }

    /// Does all merges that are due, and returns the bytes that each wrote.
    fn settle(&self, table_bytes: u64) -> Vec<u64> {
        let merge = || {
            let before = written();
            let merged = Levels::of(&self.engine, table_bytes).merge_next(u64::MAX, self.numbers.get());
            merged.unwrap().then(|| written() - before)
        };
        let merges = std::iter::from_fn(merge).collect();
        assert!(self.engine.l0_run_count() < FLUSHES, "commits would wait for ever");
        merges
    }

    fn grow(&mut self, flushes: usize, table_bytes: u64) -> Vec<u64> {
        let step = |_| {
            self.flush(KEYS_PER_FLUSH, &[]);
            self.settle(table_bytes)
        };
        (0..flushes).flat_map(step).collect()
    }

    /// Fills the tree under the engine's own strategy, as earlier releases did.
    fn fill(&mut self, flushes: usize, keys: usize, table_bytes: u64) {
        let strategy = Arc::new(Leveled::default().with_table_target_size(table_bytes));
        for _ in 0..flushes {
            self.flush(keys, &[]);
            (0..4).for_each(|_| self.engine.compact(strategy.clone(), self.numbers.get()).unwrap());
        }
    }

    fn keys(&self) -> Vec<u64> {
        self.model.keys().copied().skip(1).collect()
    }

    fn assert_matches_model(&self, former_keys: &[u64]) {
        let stored = self.engine.iter(SeqNo::MAX, None).map(|it| it.into_inner().unwrap());
        let stored = stored
            .map(|(key, value)| (u64::from_be_bytes(key[..].try_into().unwrap()), Bytes::from_owner(value)));
        assert!(stored.eq(self.model.clone()));
        for key in self.model.keys().chain(former_keys) {
            let found = self.engine.get(key.to_be_bytes(), SeqNo::MAX).unwrap();
            assert_eq!(found.as_deref(), self.model.get(key).map(|it| &it[..]));
        }
    }
}

#[test]
fn small_flushes_do_not_rewrite_the_tree() {
    let mut store = Store::new(256);
    store.fill(1, 16_000, TABLE_BYTES);
    let before = written();
    store.fill(40, KEYS_PER_FLUSH, TABLE_BYTES);
    assert!(written() - before > 8 * store.engine.disk_space(), "the engine's own strategy may now suffice");
    let merged: u64 = store.grow(40, TABLE_BYTES).iter().sum();
    assert!(merged < store.engine.disk_space(), "{merged} bytes for a tenth more keys");
    store.assert_matches_model(&[]);
}

/// A tree of an earlier release whose level 5 is large and over its capacity, and the bytes of its last level.
fn overfull_store() -> (Store, u64) {
    let mut store = Store::new(256);
    store.flush(6400, &[]);
    store.engine.major_compact(SMALL_TABLE_BYTES, 0).unwrap();
    store.fill(FLUSHES, 400, SMALL_TABLE_BYTES);
    let last = Levels::of(&store.engine, SMALL_TABLE_BYTES).levels[LAST].bytes;
    (store, last)
}

#[test]
fn a_large_level_of_an_earlier_release_is_merged_in_parts() {
    let (mut store, before) = overfull_store();
    let merges = store.grow(FLUSHES, SMALL_TABLE_BYTES);
    assert!(Levels::of(&store.engine, SMALL_TABLE_BYTES).levels[LAST].bytes > before);
    assert!(merges.iter().all(|&bytes| bytes < before), "{merges:?} of {before}");
    store.grow(100, SMALL_TABLE_BYTES);
    store.assert_matches_model(&[]);
}

#[test]
fn large_flushes_do_not_starve_a_large_level() {
    let (mut store, before) = overfull_store();
    (0..FLUSHES).for_each(|_| store.flush(400, &[]));
    store.settle(SMALL_TABLE_BYTES);
    assert!(Levels::of(&store.engine, SMALL_TABLE_BYTES).levels[LAST].bytes > before);
}

#[test]
fn a_large_level_moves_into_an_empty_one() {
    let mut store = Store::new(256);
    store.fill(1, 3200, TABLE_BYTES);
    store.grow(3 * FLUSHES, 8 << 10);
    assert!(Levels::of(&store.engine, TABLE_BYTES).levels[LAST - 1].tables > 0);
    store.assert_matches_model(&[]);
}

#[test]
fn removing_keys_frees_their_space() {
    let mut store = Store::new(256);
    store.fill(1, 16_000, TABLE_BYTES);
    let (keys, full) = (store.keys(), store.engine.disk_space());
    keys.chunks(100).take(FLUSHES).for_each(|removed| store.flush(0, removed));
    store.settle(TABLE_BYTES);
    assert_eq!(store.engine.tombstone_count(), 400, "a few tombstones do not rewrite the tree");
    store.assert_matches_model(&keys);

    keys.chunks(3000).take(FLUSHES).for_each(|removed| store.flush(0, removed));
    let before = written();
    while Levels::of(&store.engine, TABLE_BYTES).merge_next(full / 8, store.numbers.get()).unwrap() {}
    assert!(written() - before < full / 8 && store.engine.l0_run_count() == 0, "on a nearly full drive");
    store.settle(TABLE_BYTES);
    assert_eq!(store.engine.tombstone_count(), 0);
    assert!(store.engine.disk_space() < full / 3, "{} of {full}", store.engine.disk_space());
    store.assert_matches_model(&keys);
}

#[test]
fn level_0_waits_for_space_until_commits_would_wait() {
    let mut store = Store::new(256);
    for tables in 1..=OVERLAPPING_MAX {
        store.flush(KEYS_PER_FLUSH, &[]);
        let merged = Levels::of(&store.engine, TABLE_BYTES).merge_next(1024, store.numbers.get()).unwrap();
        assert_eq!(merged, tables == OVERLAPPING_MAX, "{tables} tables");
    }
    store.assert_matches_model(&[]);
}

#[test]
#[ignore = "writes many gigabytes; run by the long run many-files"]
fn merges_stay_bounded_in_a_tree_of_gigabytes() {
    let mut store = Store::new(64 << 10);
    let merges = store.grow(1024, TABLE_BYTES);
    let (size, largest) = (store.engine.disk_space(), *merges.iter().max().unwrap());
    let rewrites = merges.iter().sum::<u64>() / size;
    println!("{size} bytes were rewritten {rewrites} times, at most {largest} at once");
    assert!(largest < size / 2 && rewrites < 20);
    assert!(Levels::of(&store.engine, TABLE_BYTES).fullness(LAST - 1) < 2.0);
    store.assert_matches_model(&[]);
}
