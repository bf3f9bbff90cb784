//! The decoders of what an object store returns, for a fuzzer. They get the input as if it had been decrypted, or
//! nothing would get past the cipher.

use crate::format::{self, Attribute, Block, Entry, Item, Node, Run, Summary, Table, encode, page_at};
use crate::packs::check_runs;
use crate::repository::decompress;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// A value that decodes must survive encoding.
fn read<T: Serialize + DeserializeOwned + PartialEq + Debug>(plain: &[u8]) -> Option<T> {
    let value: T = format::decode(plain).ok()?;
    assert_eq!(encode(&value).and_then(|bytes| format::decode::<T>(&bytes)).as_ref(), Ok(&value));
    Some(value)
}

/// Reads `plain` as each kind of blob, and returns which it is, in the order of [`seeds`].
fn read_all(plain: &[u8]) -> [bool; 7] {
    [
        read::<Summary>(plain).is_some() && format::decode_summary(plain).is_ok(),
        read::<Table>(plain).is_some_and(|table| page_at(&table.pages, 7).is_some()),
        read::<Vec<Node>>(plain).is_some_and(|nodes| nodes.iter().flat_map(Item::packs).count() > 0),
        read::<Vec<Attribute>>(plain).is_some(),
        read::<Vec<Entry>>(plain).is_some(),
        read::<Vec<Block>>(plain).is_some(),
        read::<Vec<Run>>(plain).is_some_and(|runs| check_runs(&runs).is_ok()),
    ]
}

/// Reads `bytes` as a blob, both compressed and plain, and as the head of a message of replication.
pub fn decode(bytes: &[u8]) {
    read_all(bytes);
    read::<crate::message::Request>(bytes);
    read::<crate::message::Response>(bytes);
    if let Some(plain) = decompress(bytes) {
        read_all(&plain);
    }
}

/// Valid inputs: one blob of each kind, plain and compressed.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let (digest, blob) = (&[1; 16][..], &[1, 2, 3, 4][..]);
    let (attribute, entry) = (&b"\x02\x01a\x01b"[..], &b"\x01s\x02"[..]);
    let block = &[&[5], digest, blob].concat()[..];
    let times_and_flags = [2, 1, 4, 1, 6, 1, 11];
    let acl = [1, 1, 1, 2, 3, 4, 4, 1, 1, 5, 6, 0, 0];
    let stamp = [&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10][..], &times_and_flags, &acl, &[12, 13], digest].concat();
    let protection_and_target = [2, 1, 0, 4, 1, 1, b't'];
    let node =
        [&stamp[..], &protection_and_target, &[0, 1], attribute, &[1], entry, &[0, 0, 0, 1], block].concat();
    let list_of = |item: &[u8]| [&[1, 1], item].concat();
    let plain = [
        b"\x01\x01\x01a\x04\x03\x04\x05\x01".to_vec(),
        [&[1, 1, 9, 1, 7], digest, blob, &[1, 1, 2]].concat(),
        list_of(&node),
        list_of(attribute),
        list_of(entry),
        list_of(block),
        list_of(b"\x02\x02ab"),
    ];
    assert!(plain.iter().enumerate().all(|(kind, blob)| read_all(blob)[kind]));
    plain.into_iter().flat_map(|blob| [lz4_flex::block::compress_prepend_size(&blob), blob]).collect()
}
