//! Named streams: their stored bytes, their names, and their end with their file.

use super::*;
use crate::queries::stream::{STREAMS_MAX, Stream, list};

fn with_file() -> (MemoryMap, InodeId) {
    let mut map = filesystem();
    let ino = made(apply(&mut map, create(name("file"), NodeSpec::File)));
    (map, ino)
}

fn add(map: &mut MemoryMap, ino: InodeId, text: &str) -> Outcome {
    apply(map, Action::CreateStream { ino, name: name(text) })
}

fn count_keys(map: &MemoryMap) -> usize {
    let mut count = 0;
    let each = &mut |_: &[u8], _: &[u8]| {
        count += 1;
        true
    };
    map.scan(&[], &[0xff; 64], each).unwrap();
    count
}

#[test]
fn stored_bytes_are_frozen() {
    let (ino, seen) = (InodeId(2), InodeId(3));
    assert_eq!(Stream { ino: seen }.encode(), b"\x01\x03"[..]);
    let key = keys::stream(FileId { fs: FS, ino }, &name("a"));
    assert_eq!(key, b"\0\0\0\0\0\x01\0\0\0\0\x56\0\0\0\0\0\x02a\0\xff\xff\xff\xff");
}

#[test]
fn names_are_unique_in_any_case_and_limited() {
    let (mut map, ino) = with_file();
    let seen = made(add(&mut map, ino, "One"));
    assert_eq!(add(&mut map, ino, "ONE"), Err(FsError::Exists.into()));
    made(add(&mut map, ino, "two"));
    let rename = |to| Action::RenameStream { ino, from: name("One"), to: name(to), seen };
    assert_eq!(apply(&mut map, rename("TWO")), Err(FsError::Exists.into()));
    apply(&mut map, rename("ONE")).unwrap();
    let found = list(&map, FileId { fs: FS, ino }, Some(&name("one"))).unwrap();
    assert_eq!((&found[0].0, found[0].1.ino), (&name("ONE"), seen));
    for number in 2..STREAMS_MAX {
        made(add(&mut map, ino, &number.to_string()));
    }
    assert_eq!(add(&mut map, ino, "more"), Err(FsError::QuotaExceeded.into()));
}

#[test]
fn deleting_a_file_frees_its_streams() {
    let keys_after_deleting = |streams: &[&str]| {
        let (mut map, ino) = with_file();
        for text in streams {
            made(add(&mut map, ino, text));
        }
        let dir = InodeId::ROOT;
        let remove = Action::Remove { dir, name: name("file"), directory: false, seen: ino, keep: false };
        let Ok(Reply::Removed { removed, .. }) = apply(&mut map, remove) else { panic!("not removed") };
        assert_eq!(removed.drain, !streams.is_empty());
        while apply(&mut map, Action::Drain { ino }) == Ok(Reply::Drained { more: true }) {}
        count_keys(&map)
    };
    assert_eq!(keys_after_deleting(&["a", "b", "c"]), keys_after_deleting(&[]));
}
