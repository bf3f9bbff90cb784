//! The records of the tier and their keys, all in filesystem 0 (`docs/formats/tier.md`).

use crate::keys::{SUFFIX_BYTES, all_of};
use crate::records::{Record, Stripe};
use serde::{Deserialize, Serialize};
use types::{FsId, GroupId, InodeId, Slot, StripeId};

/// The kind of a [`Policy`], and the first of the tier's kinds.
pub const POLICY: u8 = 0xc0;
pub(super) const LAST_OBJECT: u8 = 0xc1;
pub(super) const OBJECT: u8 = 0xc2;
/// The kind of [`Ages`], and the last of the tier's kinds.
pub const AGES: u8 = 0xc3;

/// The group in the record of a tiered stripe. No table has it.
pub const TIERED_GROUP: GroupId = GroupId(u16::MAX);
/// Each of the 16 shards has this many slots.
const SLOTS_PER_RANGE: u16 = 4096;

fn key(slot: Slot, kind: u8, body: &[u8]) -> Vec<u8> {
    [&all_of(FsId(0), slot, kind).0[..], body, &[0xff; SUFFIX_BYTES]].concat()
}

impl Stripe {
    /// Whether its stored bytes are in an object instead of on the drives.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.data_chunks == 0 && self.group == TIERED_GROUP
    }

    /// The object that holds `stripe`, whose record this is.
    #[must_use]
    pub fn object(&self, stripe: StripeId) -> Option<ObjectId> {
        self.is_tiered().then(|| ObjectId { range: ObjectId::range_of(stripe), number: self.cells })
    }
}

/// When and where a filesystem's data move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Policy {
    /// The name of the object store.
    pub store: String,
    /// Data move when they were neither written nor read for this long; `None`: only when the drives fill.
    pub age_seconds: Option<u64>,
    /// The coldest data move while the drives are at least this full.
    pub full_percent: u8,
    /// The most bytes that the filesystem's objects may take.
    pub capacity: u64,
}

impl Policy {
    pub(crate) fn key(range: Slot, fs: FsId) -> Vec<u8> {
        key(range, POLICY, &fs.0.to_be_bytes())
    }
}

/// Identifies an object's record. Numbers are not reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ObjectId {
    /// The first slot of the range of its stripes.
    pub range: Slot,
    /// Its number in that range, from 1.
    pub number: u32,
}

impl ObjectId {
    /// The first slot of a stripe's range.
    #[must_use]
    pub fn range_of(stripe: StripeId) -> Slot {
        let slot = InodeId(stripe.0).slot().0;
        Slot(slot - slot % SLOTS_PER_RANGE)
    }

    /// The first slot of each range.
    pub fn ranges() -> impl Iterator<Item = Slot> {
        (0..=u16::MAX).step_by(SLOTS_PER_RANGE.into()).map(Slot)
    }

    pub(super) fn key(self) -> Vec<u8> {
        key(self.range, OBJECT, &self.number.to_be_bytes())
    }
}

/// The last object number given out in a range.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct LastObject {
    pub(super) number: u32,
}

impl LastObject {
    pub(super) fn key(range: Slot) -> Vec<u8> {
        key(range, LAST_OBJECT, &[])
    }
}

/// An object that exists or may exist. Only its state ever changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Object {
    /// The filesystem that has the records of its stripes.
    pub fs: FsId,
    /// The name of its store.
    pub store: String,
    /// The random part of its key.
    pub nonce: [u8; 16],
    /// When its upload began, in seconds since 1970.
    pub created: i64,
    /// Whether stripes may be in it.
    pub state: ObjectState,
    /// The stripes that were written to it, in their order there, which is that of their ids.
    pub members: Vec<Member>,
}

/// The stages of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ObjectState {
    /// No stripe is in it yet.
    Uploading,
    /// Stripes may be in it; none will be added.
    Stored,
    /// Its last stripe has gone.
    Emptied,
    /// It was never committed, and its upload may still be on the way.
    Abandoned,
}

impl ObjectState {
    /// Whether the object may be deleted.
    #[must_use]
    pub fn is_retired(self) -> bool {
        matches!(self, ObjectState::Emptied | ObjectState::Abandoned)
    }
}

/// A stripe in an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The stripe.
    pub stripe: StripeId,
    /// Its stored bytes, without the object's checksums.
    pub length: u32,
}

/// Upper bounds on when the stripes of a slot were written. Stripe ids grow with time.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ages {
    /// A stripe and a time, in seconds since 1970, at which it existed; in the order of the ids.
    pub marks: Vec<(StripeId, i64)>,
}

impl Ages {
    pub(super) fn key(slot: Slot) -> Vec<u8> {
        key(slot, AGES, &[])
    }

    /// The stripe was written at this time or earlier; `None` if it is newer than all marks.
    #[must_use]
    pub fn written(&self, stripe: StripeId) -> Option<i64> {
        self.marks.iter().find(|(mark, _)| stripe <= *mark).map(|(_, time)| *time)
    }

    /// Adds a mark. If there are too many, drops the one without which stripes look younger by the smallest part of
    /// their age.
    pub fn mark(&mut self, stripe: StripeId, now: i64) {
        self.marks.push((stripe, now));
        if self.marks.len() > super::MARKS_MAX {
            let marks = &self.marks;
            let cost = |&at: &usize| {
                let (before, after) = (i128::from(marks[at - 1].1), i128::from(marks[at + 1].1));
                ((after - before) << 20) / (i128::from(now) - before).max(1)
            };
            let at = (1..marks.len() - 1).min_by_key(cost).unwrap_or(0);
            self.marks.remove(at);
        }
    }
}

impl Record for Policy {}
impl Record for LastObject {}
impl Record for Object {}
impl Record for Ages {}
