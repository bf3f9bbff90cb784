//! Listings in the order of names, which read neighbouring inodes together.

use super::*;
use crate::queries::system::{self, From, Named};
use crate::records::{Inode, Record, SystemValue};
use map::{Reads, Recorder, Visit};

const FILES: usize = 200;
/// The system attribute that the listings ask for.
const LISTED: &str = "listed";

/// Creates files that each have their own size. The names of consecutive files are `stride` apart.
fn files(stride: usize) -> (MemoryMap, Vec<InodeId>) {
    let mut map = filesystem();
    let make = |number: usize| {
        let file = name(&format!("{:03}", number * stride % FILES));
        let Action::Create(mut new) = create(file, NodeSpec::File) else { unreachable!() };
        new.set.size = Some(number as u64);
        made(apply(&mut map, Action::Create(new)))
    };
    let inodes = (0..FILES).map(make).collect();
    (map, inodes)
}

/// Stores a system attribute whose value begins with the inode's number and the attribute's name.
fn set_attribute(map: &mut MemoryMap, ino: InodeId, attribute: &str, padding: usize) {
    let file = FileId { fs: FS, ino };
    let value = format!("{ino:?} {attribute} {}", "x".repeat(padding)).into();
    map.put(&keys::system(file, &name(attribute)), SystemValue { content: 0, value }.encode());
    let mut inode = Inode::decode(&map.get(&keys::inode(file)).unwrap().unwrap()).unwrap();
    inode.xattrs += 1;
    map.put(&keys::inode(file), inode.encode());
}

fn list(map: &dyn OrderedMap, limit: usize) -> queries::Answer<Vec<Named>> {
    let at = From { from: b"", past: false, limit };
    Ok(system::list(map, &Cred::root(), FileId::root(FS), at, Some(&name(LISTED)), |_, _| true)?.0)
}

/// Lists one page, compares each entry with a lookup of its own, and returns what the listing has read.
fn list_and_compare(map: &dyn OrderedMap, limit: usize) -> Reads {
    let recorder = Recorder::new(map);
    let entries = list(&recorder, limit).unwrap();
    assert_eq!(entries.len(), limit);
    for entry in entries {
        assert_eq!(
            entry.found,
            Some(system::of(map, entry.file, Some(&name(LISTED))).unwrap()),
            "{:?}",
            entry.name
        );
    }
    recorder.into_reads()
}

#[test]
fn neighbouring_inodes_need_no_lookups() {
    let reads = list_and_compare(&files(1).0, FILES);
    // The directory's inode; then its entries, and their inodes.
    assert_eq!((reads.gets.len(), reads.ranges.len()), (1, 2));
}

#[test]
fn attributes_of_neighbouring_inodes_need_no_lookups() {
    let (mut map, inodes) = files(1);
    for &ino in &inodes {
        for attribute in ["before", LISTED, "listed too"] {
            set_attribute(&mut map, ino, attribute, 0);
        }
    }
    let reads = list_and_compare(&map, FILES);
    assert_eq!((reads.gets.len(), reads.ranges.len()), (1, 3));
}

#[test]
fn large_attributes_end_the_scan_and_leave_the_rest_to_lookups() {
    let (mut map, inodes) = files(1);
    for &ino in &inodes {
        set_attribute(&mut map, ino, LISTED, 0);
        set_attribute(&mut map, ino, "other", 64 << 10);
    }
    // The scan ends with the eighth large value.
    assert_eq!(list_and_compare(&map, FILES).gets.len(), 1 + FILES - 8);
}

#[test]
fn distant_inodes_are_not_scanned() {
    let reads = list_and_compare(&files(77).0, 10);
    assert_eq!((reads.gets.len(), reads.ranges.len()), (11, 1));
}

#[test]
fn each_entry_gets_its_own_records_among_gaps_and_links() {
    for stride in [1, 3, 77] {
        let (mut map, inodes) = files(stride);
        for (number, &ino) in inodes.iter().enumerate().step_by(7) {
            let link = Action::Link { ino, dir: InodeId::ROOT, name: name(&format!("{number:03} link")) };
            apply(&mut map, link).unwrap();
        }
        for (number, &ino) in inodes.iter().enumerate().filter(|(number, _)| number % 5 > 0) {
            set_attribute(&mut map, ino, if number % 3 > 0 { LISTED } else { "other" }, 0);
        }
        for limit in [1, 4, 60, FILES] {
            list_and_compare(&map, limit);
        }
    }
}

/// A map in which each read of one key fails. A scan fails only after its visits, as it does at a lock.
struct Unreadable<'a> {
    map: &'a MemoryMap,
    key: Vec<u8>,
}

impl OrderedMap for Unreadable<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if key == self.key { Err(MapError::Absent) } else { self.map.get(key) }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.map.scan(from, to, visit)?;
        if (from..to).contains(&&self.key[..]) { Err(MapError::Absent) } else { Ok(()) }
    }

    fn scan_back(&self, _: &[u8], _: &[u8], _: &mut Visit<'_>) -> Result<(), MapError> {
        unreachable!("listings scan forwards")
    }
}

#[test]
fn an_unreadable_record_fails_only_the_pages_that_list_it() {
    // The first 100 names belong to inodes with gaps of one between them. The second file is named 101.
    let (mut map, inodes) = files(101);
    inodes.iter().for_each(|&ino| set_attribute(&mut map, ino, LISTED, 0));
    let file = FileId { fs: FS, ino: inodes[1] };
    for key in [keys::inode(file), keys::system(file, &name(LISTED))] {
        let map = Unreadable { map: &map, key };
        list_and_compare(&map, 100);
        assert!(matches!(list(&map, FILES), Err(queries::QueryError::Map(MapError::Absent))));
    }
}
