//! The drive's map against the contract, and across crashes.

use super::{DriveMap, MapOptions, ShardMap};
use bytes::Bytes;
use env::{Random, SeededRandom};
use map::{MemoryMap, OrderedMap, OrderedMapMut, WriteSet};
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use types::ShardId;

fn open(dir: &Path) -> (DriveMap, ShardMap) {
    let drive = DriveMap::open(dir, &MapOptions::default()).unwrap();
    let shard = copy_of(&drive, ShardId(3));
    (drive, shard)
}

pub(super) fn copy_of(drive: &DriveMap, shard: ShardId) -> ShardMap {
    drive.newest(shard).unwrap().unwrap_or_else(|| drive.create(shard, 1).unwrap())
}

fn set(changes: &[(&[u8], Option<&'static [u8]>)]) -> WriteSet {
    let mut set = WriteSet::default();
    for (key, value) in changes {
        set.record(key, value.map(Bytes::from_static));
    }
    set
}

pub(super) fn listed(map: &dyn OrderedMap, from: &[u8], to: &[u8], back: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    let mut visit = |k: &[u8], v: &[u8]| {
        all.push((k.to_vec(), v.to_vec()));
        true
    };
    if back { map.scan_back(from, to, &mut visit) } else { map.scan(from, to, &mut visit) }.unwrap();
    all
}

#[test]
fn it_answers_like_the_map_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    let mut model = MemoryMap::default();
    let mut state = 1_u64;
    let mut random = move |n: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % n
    };
    for round in 0..60_u64 {
        let mut changes = WriteSet::default();
        for _ in 0..20 {
            let key = random(200).to_be_bytes();
            let change = (random(3) > 0).then(|| Bytes::from(vec![round as u8; random(50) as usize]));
            match &change {
                Some(value) => model.put(&key, value.clone()),
                None => model.delete(&key),
            }
            changes.record(&key, change);
        }
        map.commit(&changes, &round.to_be_bytes()).unwrap();
        if round % 20 == 19 {
            map.persist().unwrap();
        }
        assert_eq!(map.mark().unwrap().unwrap(), Bytes::copy_from_slice(&round.to_be_bytes()));
        let (from, to) = (random(200).to_be_bytes(), random(200).to_be_bytes());
        for back in [false, true] {
            assert_eq!(listed(&map, &from, &to, back), listed(&model, &from, &to, back));
            assert_eq!(listed(&map.snapshot(), b"", &[0xff], back), listed(&model, b"", &[0xff], back));
        }
        let key = random(200).to_be_bytes();
        assert_eq!(map.get(&key).unwrap(), model.get(&key).unwrap());
        assert_eq!(map.snapshot().get(&key).unwrap(), model.get(&key).unwrap());
    }
}

#[test]
fn a_scan_stops_when_told() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    map.commit(&set(&[(b"a", Some(b"1")), (b"b", Some(b"2")), (b"c", Some(b"3"))]), b"m").unwrap();
    let mut seen = Vec::new();
    map.scan(b"a", b"z", &mut |k, _| {
        seen.push(k.to_vec());
        seen.len() < 2
    })
    .unwrap();
    assert_eq!(seen, [b"a".to_vec(), b"b".to_vec()]);
}

#[test]
fn a_snapshot_does_not_see_later_commits() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    map.commit(&set(&[(b"a", Some(b"1"))]), b"m").unwrap();
    let before = map.snapshot();
    map.commit(&set(&[(b"a", Some(b"2")), (b"b", Some(b"2"))]), b"n").unwrap();
    assert_eq!(before.get(b"a").unwrap().unwrap(), Bytes::from_static(b"1"));
    assert_eq!(before.get(b"b").unwrap(), None);
    assert_eq!(map.snapshot().get(b"a").unwrap().unwrap(), Bytes::from_static(b"2"));
    fn sendable<T: Send + 'static>(_: &T) {}
    sendable(&before);
}

#[test]
fn each_moment_reads_its_own_whatever_others_have_read_before() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    let random = SeededRandom::new(1);
    let (mut model, mut moments) = (MemoryMap::default(), VecDeque::new());
    for round in 0..3000_u64 {
        let (key, mut changes) = (random.below(8).to_be_bytes(), WriteSet::default());
        // Long ones are not remembered.
        let length = [None, Some(1), Some(500)][random.below(3) as usize];
        let value = length.map(|length| Bytes::from(round.to_be_bytes().repeat(length)));
        match &value {
            Some(value) => model.put(&key, value.clone()),
            None => model.delete(&key),
        }
        changes.record(&key, value);
        map.commit(&changes, b"m").unwrap();
        moments.push_front((map.snapshot(), model.clone()));
        moments.truncate(6);
        for _ in 0..4 {
            let key = random.below(8).to_be_bytes();
            let (moment, then) = &moments[random.below(moments.len() as u64) as usize];
            assert_eq!(moment.get(&key).unwrap(), then.get(&key).unwrap(), "round {round}");
            assert_eq!(map.get(&key).unwrap(), model.get(&key).unwrap(), "round {round}");
        }
    }
}

#[test]
fn who_reads_beside_commits_sees_each_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    let commit = |round: u64| {
        let (value, mut changes) = (Bytes::from(round.to_be_bytes().to_vec()), WriteSet::default());
        changes.record(b"a", Some(value.clone()));
        map.commit(&changes, &value).unwrap();
    };
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| (0..20_000).for_each(commit));
        while !writing.is_finished() {
            let moment = map.snapshot();
            let then = moment.get(b"a").unwrap();
            assert_eq!(then, moment.mark().unwrap());
            assert!(map.get(b"a").unwrap() >= then);
        }
    });
}

#[test]
fn the_mark_is_the_hosts_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    assert_eq!(map.mark().unwrap(), None);
    map.commit(&set(&[(b"a", Some(b"1"))]), b"mark").unwrap();
    assert_eq!(map.get(super::MARK_KEY).unwrap(), None);
    assert_eq!(listed(&map, &[0], &[0xff], false).len(), 1);
    assert!(map.commit(&set(&[(super::MARK_KEY, Some(b"x"))]), b"n").is_err());
    assert!(map.commit(&set(&[(b"", Some(b"x"))]), b"n").is_err());
    assert_eq!(map.mark().unwrap().unwrap(), Bytes::from_static(b"mark"));
}

#[test]
fn shards_of_a_drive_do_not_see_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let (drive, three) = open(dir.path());
    let four = copy_of(&drive, ShardId(4));
    three.commit(&set(&[(b"a", Some(b"1"))]), b"3").unwrap();
    assert_eq!(four.get(b"a").unwrap(), None);
    assert_eq!(four.mark().unwrap(), None);
    let mut shards = drive.shards();
    shards.sort();
    assert_eq!(shards, [ShardId(3), ShardId(4)]);
}

/// Copies what a drive's map has on disk: what another process, or this one after a crash, finds.
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), &target)?;
        }
    }
    Ok(())
}

/// Every file below `dir`: what a change in the background would make look different.
fn files(dir: &Path) -> BTreeSet<(PathBuf, u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    let mut all = BTreeSet::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match std::fs::metadata(&path) {
            Ok(found) if found.is_dir() => all.extend(files(&path)),
            Ok(found) => drop(all.insert((path, found.ino(), found.len()))),
            Err(_) => {}
        }
    }
    all
}

/// Copies what is in use as it is at one moment: a compaction in the background may end in the midst.
fn copy_at_once(from: &Path) -> TempDir {
    loop {
        let (before, to) = (files(from), tempfile::tempdir().unwrap());
        if copy(from, to.path()).is_ok() && files(from) == before {
            return to;
        }
    }
}

#[test]
fn a_crash_leaves_what_was_persisted_and_whole_commits_since() {
    let dir = tempfile::tempdir().unwrap();
    let options = MapOptions { memtable_bytes: 64 << 10, ..MapOptions::default() };
    let drive = DriveMap::open(dir.path(), &options).unwrap();
    let map = copy_of(&drive, ShardId(3));
    let mut left = BTreeSet::new();
    for n in 0..400_u64 {
        let mut changes = set(&[(b"gone", (n % 2 == 0).then_some(&b"1"[..]))]);
        changes.record(b"n", Some(Bytes::copy_from_slice(&n.to_be_bytes())));
        changes.record(&n.to_be_bytes(), Some(vec![n as u8; 2000].into()));
        map.commit(&changes, &n.to_be_bytes()).unwrap();
        let persisted = n / 100 * 100;
        if n == persisted {
            map.persist().unwrap();
        }
        if n % 50 != 49 {
            continue;
        }
        let after = copy_at_once(dir.path());
        for life in 0..2 {
            let (_drive, map) = open(after.path());
            let mark = map.mark().unwrap().unwrap();
            let last = u64::from_be_bytes(mark[..].try_into().unwrap());
            assert!((persisted..=n).contains(&last), "{last} after {persisted}, of {n}");
            assert_eq!(map.get(b"n").unwrap().unwrap(), mark, "the mark belongs to the content");
            assert_eq!(map.get(b"gone").unwrap().is_some(), last % 2 == 0);
            assert_eq!(listed(&map, &[0; 8], &[0, 1], false).len() as u64, last + 1 + life);
            // And it goes on from there.
            map.commit(&set(&[(&[0, 0, 9], Some(b"1"))]), &mark).unwrap();
            map.persist().unwrap();
            left.insert(last);
        }
    }
    assert!(left.iter().any(|last| last % 100 != 0), "no table was written but those that were asked for");
}

#[test]
fn what_a_moment_sees_outlives_tables_and_merges_and_goes_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    let mut moments = Vec::new();
    for n in 0..40_u8 {
        let mut changes = WriteSet::default();
        changes.record(b"a", Some(Bytes::copy_from_slice(&[n])));
        changes.record(&[b'k', n], Some(Bytes::from(vec![n; 4000])));
        changes.record(&[b'k', n.wrapping_sub(3)], None);
        map.commit(&changes, &[n]).unwrap();
        moments.push((n, map.snapshot()));
        if n % 2 == 1 {
            map.persist().unwrap();
        }
        for (n, moment) in &moments {
            let seen = (moment.get(b"a").unwrap().unwrap(), moment.mark().unwrap().unwrap());
            assert_eq!(seen, (Bytes::copy_from_slice(&[*n]), Bytes::copy_from_slice(&[*n])));
            assert_eq!(listed(moment, b"k", b"l", false).len(), 3.min(usize::from(*n) + 1), "{n}");
        }
    }
}

#[test]
fn a_second_opening_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, _map) = open(dir.path());
    let again = DriveMap::open(dir.path(), &MapOptions::default());
    assert!(matches!(again, Err(super::MapOpenError::InUse(_))));
}

#[test]
fn keys_beyond_the_engines_limit_are_not_there_and_do_not_disturb() {
    let dir = tempfile::tempdir().unwrap();
    let (_drive, map) = open(dir.path());
    let longest = vec![b'k'; 65_535];
    let longer = vec![b'k'; 65_536];
    let mut changes = WriteSet::default();
    changes.record(&longest, Some(Bytes::from_static(b"1")));
    map.commit(&changes, b"m").unwrap();
    changes.record(&longer, Some(Bytes::from_static(b"1")));
    assert!(map.commit(&changes, b"m").is_err());
    assert_eq!(map.get(&longer).unwrap(), None);
    assert_eq!(map.snapshot().get(&longer).unwrap(), None);
    for back in [false, true] {
        assert_eq!(listed(&map, b"a", &longer, back).len(), 1);
        assert_eq!(listed(&map, &longest, &longer, back).len(), 1);
        assert_eq!(listed(&map, &longer, b"l", back).len(), 0);
        assert_eq!(listed(&map, &longer, &vec![b'k'; 65_540], back).len(), 0);
    }
}

#[test]
fn a_later_generation_has_nothing_of_the_former_one() {
    let dir = tempfile::tempdir().unwrap();
    let (drive, first) = open(dir.path());
    first.commit(&set(&[(b"a", Some(b"1")), (b"b", Some(b"1"))]), b"1").unwrap();
    let second = drive.create(ShardId(3), 7).unwrap();
    assert!(drive.create(ShardId(3), 7).is_err() && drive.create(ShardId(3), 4).is_err());
    assert_eq!((second.mark().unwrap(), second.get(b"a").unwrap()), (None, None));
    second.commit(&set(&[(b"a", Some(b"2"))]), b"2").unwrap();
    assert_eq!(first.get(b"a").unwrap().unwrap(), Bytes::from_static(b"1"));
    drive.keep_only(ShardId(3), Some(&second)).unwrap();
    second.persist().unwrap();
    // What reads from a copy that is deleted goes on reading.
    assert_eq!(first.snapshot().mark().unwrap().unwrap(), Bytes::from_static(b"1"));
    let after = copy_at_once(dir.path());
    for _ in 0..2 {
        let (drive, map) = open(after.path());
        assert_eq!(map.generation(), 7);
        assert_eq!(map.snapshot().mark().unwrap().unwrap(), Bytes::from_static(b"2"));
        assert_eq!(listed(&map, b"", b"z", false), [(b"a".to_vec(), b"2".to_vec())]);
        assert_eq!(drive.shards(), [ShardId(3)]);
    }
    drop((first, second));
    drive.keep_only(ShardId(3), None).unwrap();
    assert_eq!((drive.newest(ShardId(3)).unwrap().is_none(), drive.shards()), (true, Vec::new()));
}

#[test]
fn who_opened_it_before_writes_no_more() {
    let dir = tempfile::tempdir().unwrap();
    let (drive, first) = open(dir.path());
    first.commit(&set(&[(b"a", Some(b"1"))]), b"1").unwrap();
    let second = drive.newest(ShardId(3)).unwrap().unwrap();
    assert!(first.commit(&set(&[(b"a", Some(b"0"))]), b"0").is_err());
    second.commit(&set(&[(b"b", Some(b"2"))]), b"2").unwrap();
    assert_eq!(first.get(b"a").unwrap().unwrap(), Bytes::from_static(b"1"));
    let third = drive.create(ShardId(3), 2).unwrap();
    assert!(second.commit(&WriteSet::default(), b"3").is_err());
    third.commit(&WriteSet::default(), b"3").unwrap();
}

#[test]
fn a_map_of_another_version_is_refused() {
    for other in ["keyspaces", "shards.5"] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(other)).unwrap();
        let opened = DriveMap::open(dir.path(), &MapOptions::default());
        assert!(matches!(opened, Err(super::MapOpenError::UnknownFormat(name)) if name == other));
    }
}

#[test]
fn what_was_not_made_or_not_removed_to_the_end_is_no_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (drive, map) = open(dir.path());
    map.commit(&WriteSet::default(), b"1").unwrap();
    map.persist().unwrap();
    let second = drive.create(ShardId(3), 2).unwrap();
    drive.keep_only(ShardId(3), Some(&map)).unwrap();
    let copies = dir.path().join(super::COPIES);
    assert!(copies.join("3.2").exists(), "it is in use");
    std::fs::create_dir_all(copies.join("3.9/tables")).unwrap();
    let after = copy_at_once(dir.path());
    let (_drive, map) = open(after.path());
    assert_eq!(map.generation(), 1);
    assert_eq!(std::fs::read_dir(after.path().join(super::COPIES)).unwrap().count(), 1);
    drop(second);
}

/// The disk has no place for a table.
#[test]
fn a_map_that_met_an_error_of_the_disk_says_so_and_is_whole_when_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let (tables, away) = (dir.path().join(super::COPIES), dir.path().join("away"));
    let (drive, map) = open(dir.path());
    map.commit(&set(&[(b"a", Some(b"1"))]), b"m1").unwrap();
    map.persist().unwrap();
    map.commit(&set(&[(b"b", Some(b"2"))]), b"m2").unwrap();
    assert!(!drive.has_failed());
    std::fs::rename(&tables, &away).unwrap();
    std::fs::write(&tables, b"").unwrap();
    assert!(map.persist().is_err() && drive.has_failed());
    assert!(map.commit(&set(&[(b"c", Some(b"3"))]), b"m3").is_err());
    assert_eq!(map.get(b"b").unwrap().unwrap(), "2", "what is in memory can be read");
    drop((drive, map));

    std::fs::remove_file(&tables).unwrap();
    std::fs::rename(&away, &tables).unwrap();
    let (drive, map) = open(dir.path());
    assert!(!drive.has_failed());
    let (mark, b) = (map.mark().unwrap().unwrap(), map.get(b"b").unwrap());
    assert_eq!(b.is_some(), mark == "m2", "the mark belongs to the content");
    assert_eq!((map.get(b"a").unwrap().unwrap(), map.get(b"c").unwrap()), (Bytes::from("1"), None));
    map.commit(&set(&[(b"d", Some(b"4"))]), b"m4").unwrap();
    map.persist().unwrap();
}
