//! Damages each part of a store's files, and compares the salvaged store with the original.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::*;
use lsm_tree::table::Writer;
use lsm_tree::{CompressionType, InternalValue, ValueType};
use map::OrderedMap;

const SHARD: ShardId = ShardId(3);
const KEYS: u8 = 20;

/// Each value fills a block.
fn value(key: u8) -> Vec<u8> {
    vec![100 + key; 5000]
}

/// Returns the directory of a store with the keys 1 to [`KEYS`], and its table.
fn filled(map_dir: &Path) -> (PathBuf, PathBuf) {
    let stores = DriveMap::open(map_dir, &MapOptions::default()).unwrap();
    let (store, mut changes) = (stores.create(SHARD, 1).unwrap(), WriteSet::default());
    for key in 1..=KEYS {
        changes.record(&[key], Some(value(key).into()));
    }
    store.commit(&changes, b"mark").unwrap();
    store.persist().unwrap();
    stores.release();
    let tree = map_dir.join(COPIES).join("3.1");
    let table = listed_tables(&tree).unwrap().unwrap().remove(0).0;
    (tree, table)
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 0x40;
    fs::write(file, bytes).unwrap();
}

fn start_of(table: &Path, section: &[u8]) -> usize {
    blocks::section(&File::open(table).unwrap(), section).unwrap().start as usize
}

/// The offset of the block that has the value of `key`.
fn block_of(table: &Path, key: u8) -> usize {
    let bytes = fs::read(table).unwrap();
    let at = bytes.windows(64).position(|it| it.iter().all(|byte| *byte == 100 + key)).unwrap();
    bytes[..at].windows(4).rposition(|it| it == lsm_tree::file::MAGIC_BYTES).unwrap()
}

/// The keys that the salvaged store lacks, and its mark. `damage` gets the store's directory and its table.
fn salvaged(damage: impl FnOnce(&Path, &Path)) -> (Vec<u8>, Vec<u8>) {
    let dir = tempfile::tempdir().unwrap();
    let map_dir = dir.path().join("map");
    let (tree, table) = filled(&map_dir);
    assert!(damaged_stores(&map_dir).unwrap().is_empty());
    damage(&tree, &table);
    let evidence = fs::read(&table).ok();
    let (kept, has_lost) = damaged_stores(&map_dir).unwrap()[0].salvage().unwrap();
    assert!(fs::read(kept.join(table.strip_prefix(&tree).unwrap())).ok() == evidence);
    assert!(damaged_stores(&map_dir).unwrap().is_empty());

    let stores = DriveMap::open(&map_dir, &MapOptions::default()).unwrap();
    let (store, mut missing) = (stores.newest(SHARD).unwrap().unwrap(), Vec::new());
    for key in 1..=KEYS {
        match store.get(&[key]).unwrap() {
            Some(found) => assert!(found == value(key), "key {key}"),
            None => missing.push(key),
        }
    }
    let mark = store.mark().unwrap().unwrap().to_vec();
    assert_eq!(has_lost, mark.starts_with(SALVAGED_MARK));
    stores.release();
    (missing, mark)
}

#[test]
fn a_bad_index_filter_or_trailer_costs_no_record() {
    let exact = (Vec::<u8>::new(), b"mark".to_vec());
    for section in ["index", "filter", "meta"] {
        assert_eq!(salvaged(|_, table| flip(table, start_of(table, section.as_bytes()))), exact, "{section}");
    }
    assert_eq!(salvaged(|_, table| flip(table, fs::read(table).unwrap().len() - 14)), exact);
}

#[test]
fn a_bad_data_block_costs_only_its_own_records() {
    // In the header, and in the content.
    for offset in [10, 1000] {
        let found = salvaged(|_, table| flip(table, block_of(table, 7) + offset));
        assert_eq!(found, (vec![7], b"\xffmark".to_vec()));
    }
    assert_eq!(salvaged(|_, table| flip(table, 0)), (vec![1], SALVAGED_MARK.to_vec()));
    assert_eq!(salvaged(|_, table| fs::remove_file(table).unwrap()).0.len(), usize::from(KEYS));
}

/// The keys in doubt after `damage`, of the store's keys and the next one.
fn in_doubt(damage: impl FnOnce(&Path, &Path)) -> Option<Vec<u8>> {
    let dir = tempfile::tempdir().unwrap();
    let map_dir = dir.path().join("map");
    let (tree, table) = filled(&map_dir);
    damage(&tree, &table);
    damaged_stores(&map_dir).unwrap()[0].salvage().unwrap();
    let stores = DriveMap::open(&map_dir, &MapOptions::default()).unwrap();
    let doubt = keys_in_doubt(&stores.newest(SHARD).unwrap().unwrap()).unwrap();
    stores.release();
    doubt.map(|doubt| (1..=KEYS + 1).filter(|key| doubt.contains(&[*key])).collect())
}

#[test]
fn only_the_keys_that_a_lost_block_may_have_held_are_in_doubt() {
    assert_eq!(in_doubt(|_, table| flip(table, block_of(table, 7) + 1000)), Some(vec![7, 8]));
    assert_eq!(in_doubt(|_, table| flip(table, block_of(table, KEYS) + 1000)), Some(vec![KEYS]));
    assert_eq!(in_doubt(|tree, _| flip(&tree.join(CURRENT_VERSION_FILE), 10)), Some(Vec::new()));
    assert_eq!(in_doubt(|_, table| flip(table, 0)), None, "the mark is lost");
}

#[test]
fn without_the_table_list_all_tables_are_read() {
    let doubtful = (Vec::<u8>::new(), b"\xffmark".to_vec());
    assert_eq!(salvaged(|tree, _| flip(&tree.join(CURRENT_VERSION_FILE), 10)), doubtful);
    assert_eq!(salvaged(|tree, _| fs::remove_file(tree.join(CURRENT_VERSION_FILE)).unwrap()), doubtful);
}

#[test]
fn a_deletion_in_a_newer_compressed_table_hides_the_older_value() {
    let (missing, mark) = salvaged(|tree, _| {
        let writer = Writer::new(tree.join(TABLES).join("99"), 99, 2).unwrap();
        let mut writer = writer.use_data_block_compression(CompressionType::Lz4);
        let mark = cell::seal(MARK_KEY, &[b'n'; 100]);
        writer.write(InternalValue::from_components(MARK_KEY, mark, 1000, ValueType::Value)).unwrap();
        writer.write(InternalValue::new_tombstone(&[5_u8][..], 1000)).unwrap();
        writer.finish().unwrap();
        fs::remove_file(tree.join(CURRENT_VERSION_FILE)).unwrap();
    });
    assert_eq!(missing, [5]);
    assert_eq!(mark[1..], [b'n'; 100]);
}

#[test]
fn an_interrupted_salvage_is_repeated() {
    // The new store is complete, and is still in `map.new` or already beside the old one.
    for is_moved in [false, true] {
        let found = salvaged(|tree, table| {
            flip(table, block_of(table, 7) + 1000);
            let map_dir = tree.parent().unwrap().parent().unwrap();
            let (kept, _) = damaged_stores(map_dir).unwrap()[0].salvage().unwrap();
            fs::rename(kept, tree).unwrap();
            if !is_moved {
                let staged = map_dir.with_extension("new").join(COPIES);
                fs::create_dir_all(&staged).unwrap();
                fs::rename(tree.with_file_name("3.2"), staged.join("3.2")).unwrap();
            }
        });
        assert_eq!(found, (vec![7], b"\xffmark".to_vec()));
    }
}
