//! The records of replicas (`docs/formats/replication.md`).

use crate::queries::{Answer, reader};
use crate::records::Record;
use crate::snapshots::keys::{state_slot, state_slots, whole};
use bytes::Bytes;
use map::OrderedMap;
use serde::{Deserialize, Serialize};
use types::{FsError, FsId, Slot, Time};

/// The kind of the incoming snapshot's [`Mark`], in slot 0.
pub const INCOMING: u8 = 0xe0;
/// The kind of a lane's record, in its first slot.
pub const LANE: u8 = 0xe1;
/// The lanes of a transfer.
pub const LANES: usize = 16;

/// What a filesystem does in replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It is no replica.
    #[default]
    Writable,
    /// Its owners refuse changes, and write back what they have acknowledged.
    Closing,
    /// The live keys have the content of the shown snapshot.
    Idle,
    /// The live keys are on their way back to the base.
    Rewinding,
    /// The live keys are on their way from the base to the incoming snapshot.
    Receiving,
}

/// The part of a filesystem's state record that concerns replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The role.
    pub role: Role,
    /// Counts the transitions.
    pub epoch: u64,
    /// The snapshot that clients read; 0: the live keys.
    pub shown: u32,
    /// The base of the transfer, if it has one.
    pub base: u32,
    /// New inodes get higher sequences than this.
    pub floor: u64,
}

impl Replication {
    /// Whether the live keys may differ from every snapshot, and need not form a tree.
    #[must_use]
    pub fn is_staging(&self) -> bool {
        matches!(self.role, Role::Rewinding | Role::Receiving)
    }

    /// Whether a snapshot must stay.
    #[must_use]
    pub fn needs(&self, number: u32) -> bool {
        number == self.shown || number == self.base
    }
}

/// Identifies a snapshot on both sides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Its name.
    pub name: String,
    /// When it was first taken.
    pub created: Time,
}

/// What a transfer has done in 4,096 slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lane {
    pub(super) key: [u8; 16],
    pub(super) balance: u128,
    /// Only the sender understands it. Empty at first.
    pub(super) position: Bytes,
}

impl Record for Mark {}
impl Record for Lane {}

pub(super) fn incoming_key(fs: FsId) -> Vec<u8> {
    whole(fs, Slot(0), INCOMING, &[])
}

pub(super) fn lane_key(fs: FsId, slot: Slot) -> Vec<u8> {
    whole(fs, state_slot(slot), LANE, &[])
}

/// The index of a slot's lane.
#[must_use]
pub fn lane_of(slot: Slot) -> usize {
    (usize::from(slot.0) * LANES) >> u16::BITS
}

/// The snapshot that is being transferred.
///
/// # Errors
/// Those of the map.
pub fn incoming(map: &dyn OrderedMap, fs: FsId) -> Answer<Option<Mark>> {
    Ok(reader(map, fs).record(&incoming_key(fs))?)
}

/// Where the sender resumes each lane.
///
/// # Errors
/// [`FsError::Busy`] without a transfer, and those of the map.
pub fn positions(map: &dyn OrderedMap, fs: FsId) -> Answer<Vec<Bytes>> {
    let mut all = Vec::new();
    for slot in state_slots() {
        all.push(reader(map, fs).record::<Lane>(&lane_key(fs, slot))?.ok_or(FsError::Busy)?.position);
    }
    Ok(all)
}
