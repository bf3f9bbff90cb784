//! The keys of snapshots (`docs/formats/snapshots.md`).

use crate::keys::{PREFIX_BYTES, SUFFIX_BYTES, all_of, kind as live, parse_kind};
use types::{FsId, Slot};

/// Kinds of records.
pub mod kind {
    /// The last snapshot number given out, in slot 0 of filesystem 0.
    pub const NUMBERS: u8 = 0x0b;
    /// The earlier value of another key.
    pub const COPY: u8 = 0x80;
    /// The index of copies by snapshot number.
    pub const CHANGED: u8 = 0x81;
    /// A snapshot, in slot 0.
    pub const SNAPSHOT: u8 = 0x82;
    /// What commands need to know of their filesystem's snapshots, in every 4,096th slot.
    pub const STATE: u8 = 0x83;
    /// A schedule, in slot 0.
    pub const SCHEDULE: u8 = 0x84;
}

/// Bytes of slot, filesystem and branch.
pub(crate) const PLACE_BYTES: usize = PREFIX_BYTES - 1;
const LIVE_LAYER: [u8; SUFFIX_BYTES] = [0xff; SUFFIX_BYTES];
/// Slots that share a state record. Each of the 16 shards has this many, so a command finds it in its own.
const SLOTS_PER_STATE: u16 = 4096;

/// Whether snapshots preserve a key: all that describes files, and nothing that describes stripes, counts or
/// clients. The indexes of inline and reserved extents follow from the extents.
#[must_use]
pub fn is_preserved(key: &[u8]) -> bool {
    matches!(parse_kind(key), Some((_, live::INODE..=live::EXTENT | live::XATTR..live::REPLAY)))
}

/// Whether a key is a copy or an entry of their index.
#[must_use]
pub fn is_of_copy(key: &[u8]) -> bool {
    matches!(parse_kind(key), Some((_, kind::COPY | kind::CHANGED)))
}

pub(crate) fn kind_of(key: &[u8]) -> u8 {
    parse_kind(key).map_or(0, |(_, kind)| kind)
}

pub(crate) fn whole(fs: FsId, slot: Slot, kind: u8, body: &[u8]) -> Vec<u8> {
    [&all_of(fs, slot, kind).0[..], body, &LIVE_LAYER].concat()
}

/// The counter of snapshot numbers.
#[must_use]
pub fn numbers() -> Vec<u8> {
    whole(FsId(0), Slot(0), kind::NUMBERS, &[])
}

/// A snapshot's record.
#[must_use]
pub fn snapshot(fs: FsId, number: u32) -> Vec<u8> {
    whole(fs, Slot(0), kind::SNAPSHOT, &number.to_be_bytes())
}

/// A schedule's record.
#[must_use]
pub fn schedule(fs: FsId, name: &str) -> Vec<u8> {
    whole(fs, Slot(0), kind::SCHEDULE, &[name.as_bytes(), &[0]].concat())
}

/// The state record that commands with their home in `slot` read.
#[must_use]
pub fn state(fs: FsId, slot: Slot) -> Vec<u8> {
    whole(fs, state_slot(slot), kind::STATE, &[])
}

/// The slot of the state records in the shard of `slot`.
pub(crate) fn state_slot(slot: Slot) -> Slot {
    Slot(slot.0 - slot.0 % SLOTS_PER_STATE)
}

/// All slots that have state records.
pub(crate) fn state_slots() -> impl Iterator<Item = Slot> {
    (0..=u16::MAX).step_by(SLOTS_PER_STATE.into()).map(Slot)
}

/// The body of a key.
pub(crate) fn body(key: &[u8]) -> Option<&[u8]> {
    key.get(PREFIX_BYTES..key.len().checked_sub(SUFFIX_BYTES)?)
}

/// A key's slot, filesystem and branch, and the rest.
fn split(key: &[u8]) -> (&[u8], &[u8]) {
    key.split_at(PLACE_BYTES.min(key.len()))
}

/// The copy of `key` for snapshot `number`.
#[must_use]
pub fn copy(key: &[u8], number: u32) -> Vec<u8> {
    let (place, rest) = split(key);
    [place, &[kind::COPY], rest, &number.to_be_bytes()].concat()
}

/// The inverse of [`copy`].
#[must_use]
pub fn parse_copy(copy: &[u8]) -> Option<(Vec<u8>, u32)> {
    let (key, number) = copy.split_last_chunk()?;
    Some(([key.get(..PLACE_BYTES)?, key.get(PREFIX_BYTES..)?].concat(), u32::from_be_bytes(*number)))
}

/// A range that includes the copies of all keys in `from..to`, which lie in one slot and filesystem.
pub(super) fn copies_between(from: &[u8], to: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let bound = |key: &[u8]| {
        let (place, rest) = split(key);
        [place, &[kind::COPY], rest].concat()
    };
    let mut end = bound(to);
    // A range that ends right behind a key includes all copies of that key.
    if to.strip_suffix(&[0]).is_some_and(|key| key.ends_with(&LIVE_LAYER)) {
        end.pop();
        end.push(0xff);
    }
    (bound(from), end)
}

/// The index entry of [`copy`].
#[must_use]
pub fn changed(key: &[u8], number: u32) -> Vec<u8> {
    let (place, rest) = split(key);
    [place, &[kind::CHANGED], &number.to_be_bytes(), rest].concat()
}

/// The inverse of [`changed`].
#[must_use]
pub fn parse_changed(changed: &[u8]) -> Option<(Vec<u8>, u32)> {
    let (number, rest) = changed.get(PREFIX_BYTES..)?.split_first_chunk()?;
    Some(([changed.get(..PLACE_BYTES)?, rest].concat(), u32::from_be_bytes(*number)))
}

/// The first index entry with this number in a slot.
pub(super) fn changed_from(fs: FsId, slot: Slot, number: u32) -> Vec<u8> {
    [&all_of(fs, slot, kind::CHANGED).0[..], &number.to_be_bytes()].concat()
}
