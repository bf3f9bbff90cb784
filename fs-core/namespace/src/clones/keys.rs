//! The keys of clones (`docs/formats/clones.md`).

use crate::keys::{PREFIX_BYTES, parse_kind};
use crate::snapshots::keys::{PLACE_BYTES, body, state_slot, whole};
use types::{FsId, Slot};

/// Kinds of records.
pub mod kind {
    /// A clone's bases, in every 4,096th slot.
    pub const LINEAGE: u8 = 0xa0;
    /// An inherited key that the clone has deleted.
    pub const WHITEOUT: u8 = 0xa1;
    /// A clone of a snapshot, in slot 0 of the origin.
    pub const PIN: u8 = 0xa2;
    /// The usage of the inherited inodes of a slot that the clone has changed or deleted.
    pub const REPLACED: u8 = 0xa3;
    /// The usage of the base snapshot, in slot 0.
    pub const INHERITED: u8 = 0xa4;
}

/// The lineage record in the shard of `slot`.
#[must_use]
pub fn lineage(fs: FsId, slot: Slot) -> Vec<u8> {
    whole(fs, state_slot(slot), kind::LINEAGE, &[])
}

/// The whiteout of `key`. Whiteouts are in the order of their keys.
#[must_use]
pub fn whiteout(key: &[u8]) -> Vec<u8> {
    let (place, rest) = key.split_at(PLACE_BYTES.min(key.len()));
    [place, &[kind::WHITEOUT], rest].concat()
}

/// The inverse of [`whiteout`].
pub(super) fn parse_whiteout(whiteout: &[u8]) -> Option<Vec<u8>> {
    Some([whiteout.get(..PLACE_BYTES)?, whiteout.get(PREFIX_BYTES..)?].concat())
}

/// Whether a key is a whiteout.
#[must_use]
pub fn is_whiteout(key: &[u8]) -> bool {
    matches!(parse_kind(key), Some((_, kind::WHITEOUT)))
}

/// The record that keeps snapshot `number` of `origin` for `clone`.
#[must_use]
pub fn pin(origin: FsId, number: u32, clone: FsId) -> Vec<u8> {
    whole(origin, Slot(0), kind::PIN, &[number.to_be_bytes(), clone.0.to_be_bytes()].concat())
}

/// The snapshot and the clone in a key made by [`pin`].
pub(crate) fn parse_pin(key: &[u8]) -> Option<(u32, FsId)> {
    let (number, clone) = body(key)?.split_first_chunk()?;
    Some((u32::from_be_bytes(*number), FsId(u32::from_be_bytes(clone.try_into().ok()?))))
}

/// The usage of the inherited inodes that a clone has replaced in a slot.
#[must_use]
pub fn replaced(fs: FsId, slot: Slot) -> Vec<u8> {
    whole(fs, slot, kind::REPLACED, &[])
}

/// The usage of a clone's base snapshot.
#[must_use]
pub fn inherited(fs: FsId) -> Vec<u8> {
    whole(fs, Slot(0), kind::INHERITED, &[])
}
