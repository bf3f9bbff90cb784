//! An encrypted store against a plain one.

use super::*;
use crypto::Key;
use map::{MemoryMap, OrderedMapMut, Recorder};
use proptest::prelude::*;

const NAME: &[u8] = b"secret";

fn key(kinds: &[u8], inode: u8, rest: &[u8]) -> Vec<u8> {
    [&[MACHINE][..], &[0; 10], kinds, &[0, 0, 0, 0, 0, inode], rest].concat()
}

/// Keys with names, of several groups, and keys without between them.
fn any_key() -> impl Strategy<Value = Vec<u8>> {
    let kinds = prop::sample::select(vec![&[0x21][..], &[0x21], &[0x21], &[0x30], &[0x50], &[0x80, 0x21]]);
    (kinds, prop::sample::select(vec![1, 0xff]), prop::collection::vec(1..5u8, 0..4)).prop_map(
        |(kinds, inode, name)| {
            key(kinds, inode, &[&name[..], if kinds == [0x30] { &[] } else { NAME }].concat())
        },
    )
}

fn any_bound() -> impl Strategy<Value = Vec<u8>> {
    (any_key(), 9..32usize).prop_map(|(key, length)| key[..length.min(key.len())].to_vec())
}

fn apply(map: &mut MemoryMap, changes: &WriteSet) {
    for (key, change) in changes.iter() {
        match change {
            Some(value) => map.put(key, value.clone()),
            None => map.delete(key),
        }
    }
}

fn list(
    map: &dyn OrderedMap,
    from: &[u8],
    to: &[u8],
    is_back: bool,
    limit: usize,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), value.to_vec()));
        found.len() < limit
    };
    if from < to {
        if is_back { map.scan_back(from, to, &mut visit) } else { map.scan(from, to, &mut visit) }.unwrap();
    }
    found
}

fn everything(map: &dyn OrderedMap) -> Vec<(Vec<u8>, Vec<u8>)> {
    list(map, &[], END, false, usize::MAX)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn it_reads_as_a_plain_store_and_shows_no_name_once_converted(
        commits in prop::collection::vec(prop::collection::vec((any_key(), prop::option::of(0..12usize)), 1..60), 1..12),
        plain_commits in 0..4usize,
        scans in prop::collection::vec((any_bound(), any_bound(), any::<bool>(), 1..80usize), 12),
    ) {
        let cipher = &Cipher::new(&Key::generate(), "store");
        let (mut raw, mut model) = (MemoryMap::default(), MemoryMap::default());
        for (number, commit) in commits.iter().enumerate() {
            let mut changes = WriteSet::default();
            for (key, length) in commit {
                changes.record(key, length.map(|length| NAME.repeat(length).into()));
            }
            apply(&mut model, &changes);
            if number >= plain_commits {
                changes = Sealed { raw: &raw, cipher }.write(&changes).unwrap();
            }
            apply(&mut raw, &changes);
            let sealed = Sealed { raw: &raw, cipher };
            for (key, _) in commit {
                prop_assert_eq!(sealed.get(key).unwrap(), model.get(key).unwrap());
            }
            for (from, to, is_back, limit) in &scans {
                prop_assert_eq!(list(&sealed, from, to, *is_back, *limit), list(&model, from, to, *is_back, *limit));
            }
        }
        let mut from = Some(Vec::new());
        while let Some(at) = from {
            let (changes, next) = Sealed { raw: &raw, cipher }.convert(&at).unwrap();
            apply(&mut raw, &changes);
            from = next;
        }
        prop_assert_eq!(everything(&Sealed { raw: &raw, cipher }), everything(&model));
        for (key, value) in everything(&raw) {
            prop_assert!(![key, value].concat().windows(NAME.len()).any(|part| part == NAME));
        }
        for (key, _) in everything(&model) {
            let mut changes = WriteSet::default();
            changes.record(&key, None);
            let changes = Sealed { raw: &raw, cipher }.write(&changes).unwrap();
            apply(&mut raw, &changes);
        }
        prop_assert_eq!(everything(&raw), []);
    }
}

#[test]
fn the_stored_form_is_frozen_and_a_moved_value_is_refused() {
    let cipher = &Cipher::new(&Key::generate(), "store");
    let (mut raw, mut changes) = (MemoryMap::default(), WriteSet::default());
    changes.record(&key(&[0x21], 1, b"n"), Some(Bytes::from_static(b"v")));
    changes.record(&key(&[0x10], 1, b""), Some(Bytes::from_static(b"inode")));
    changes.record(CLUSTER_VERSION_KEY, Some(Bytes::from_static(b"\x01\x03")));
    let changes = Sealed { raw: &raw, cipher }.write(&changes).unwrap();
    apply(&mut raw, &changes);
    let opened =
        |key: &[u8]| cipher.open(key, raw.get(key).unwrap().unwrap().strip_prefix(b"\xf5SL\x01").unwrap());
    assert_eq!(opened(&key(&[0x21], 1, &[0; 9])).unwrap(), b"\0\0\x01\x01n\x01v");
    assert_eq!(opened(&key(&[0x10], 1, b"")).unwrap(), b"inode");
    assert_eq!(raw.get(CLUSTER_VERSION_KEY).unwrap().unwrap(), b"\x01\x03"[..]);
    let moved = raw.get(&key(&[0x10], 1, b"")).unwrap().unwrap();
    raw.put(&key(&[0x10], 2, b""), moved);
    assert!(Sealed { raw: &raw, cipher }.get(&key(&[0x10], 2, b"")).is_err());
}

#[test]
fn a_lost_page_costs_only_its_own_names_once_the_group_is_rebuilt() {
    let (cipher, mut changes) = (&Cipher::new(&Key::generate(), "store"), WriteSet::default());
    for name in 1..=40 {
        changes.record(&key(&[0x21], 1, &[name]), Some(Bytes::from(vec![name; 11])));
    }
    let pages = Sealed { raw: &MemoryMap::default(), cipher }.write(&changes).unwrap();
    let mut missing = 0;
    for (lost, _) in pages.iter() {
        let mut raw = MemoryMap::default();
        apply(&mut raw, &pages);
        raw.delete(lost);
        let (rebuilt, next) = Sealed { raw: &raw, cipher }.rebuild_group(&[]).unwrap().unwrap();
        apply(&mut raw, &rebuilt);
        let sealed = Sealed { raw: &raw, cipher };
        assert!(sealed.rebuild_group(&next).unwrap().is_none());
        let found = everything(&sealed);
        for (key, value) in &found {
            assert_eq!(*value, [key[key.len() - 1]; 11]);
            assert_eq!(sealed.get(key).unwrap().as_deref(), Some(&value[..]));
        }
        missing += 40 - found.len();
    }
    assert_eq!(missing, 40, "each name is lost with one page");
}

/// A store of 20 inodes with one small attribute each, and what it holds.
fn small_groups(cipher: &Cipher) -> (MemoryMap, MemoryMap) {
    let (mut raw, mut model, mut changes) = (MemoryMap::default(), MemoryMap::default(), WriteSet::default());
    for inode in 1..=20 {
        changes.record(&key(&[0x51], inode, NAME), Some(Bytes::from(vec![inode])));
    }
    let pages = Sealed { raw: &raw, cipher }.write(&changes).unwrap();
    apply(&mut raw, &pages);
    apply(&mut model, &changes);
    (raw, model)
}

#[test]
fn groups_of_one_page_need_only_one_scan() {
    let cipher = &Cipher::new(&Key::generate(), "store");
    let (raw, model) = small_groups(cipher);
    for is_back in [false, true] {
        let recorder = Recorder::new(&raw);
        let found = list(&Sealed { raw: &recorder, cipher }, &[], END, is_back, usize::MAX);
        assert_eq!(found, list(&model, &[], END, is_back, usize::MAX));
        let reads = recorder.into_reads();
        assert_eq!((reads.gets.len(), reads.ranges.len()), (0, 1));
    }
}

#[test]
fn a_scan_ignores_a_stray_page_and_fails_at_a_forged_root() {
    let cipher = &Cipher::new(&Key::generate(), "store");
    let (mut raw, model) = small_groups(cipher);
    let page = |number: u64| key(&[0x51], 7, &[&[0][..], &number.to_be_bytes()].concat());
    let root = raw.get(&page(0)).unwrap().unwrap();
    raw.put(&page(3), root.clone());
    for is_back in [false, true] {
        let found = list(&Sealed { raw: &raw, cipher }, &[], END, is_back, usize::MAX);
        assert_eq!(found, list(&model, &[], END, is_back, usize::MAX));
    }
    raw.put(&page(0), root.slice(..root.len() - 1));
    assert!(matches!(
        Sealed { raw: &raw, cipher }.scan(&[], END, &mut |_, _| true),
        Err(MapError::Broken(_))
    ));
}
