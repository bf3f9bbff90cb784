//! How snapshots are addressed: as read-only filesystems with IDs of their own, and the same inode numbers.

use crate::{Cookie, FileId, FsId, InodeId, Time};

/// The name under which every directory offers its snapshots.
pub const SNAPSHOTS_NAME: &str = ".snapshots";
/// The name under which a directory offers what was deleted from it. No listing shows it.
pub const RECYCLE_BIN_NAME: &str = ".recycle-bin";

/// The upper two bits of an [`FsId`] give its kind.
const LISTING: u32 = 0b10 << NUMBER_BITS;
const SNAPSHOT: u32 = 0b11 << NUMBER_BITS;
const NUMBER_BITS: u32 = 30;
/// Set in the ID of a clone, so that other filesystems need no read to know that they are none.
const CLONE: u32 = 1 << (NUMBER_BITS - 1);

impl FsId {
    /// The highest number of a snapshot, and of a filesystem that has snapshots.
    pub const NUMBER_MAX: u32 = (1 << NUMBER_BITS) - 1;

    /// The snapshot with this number. Numbers are unique in the cluster, increase, and are never reused.
    #[must_use]
    pub const fn snapshot(number: u32) -> FsId {
        FsId(SNAPSHOT | number)
    }

    /// The ID under which each directory of this live filesystem is its own `.snapshots` directory.
    #[must_use]
    pub const fn listing(self) -> FsId {
        FsId(LISTING | self.0)
    }

    /// Whether this is an ordinary, writable filesystem.
    #[must_use]
    pub const fn is_live(self) -> bool {
        self.0 < LISTING
    }

    /// The ID of the clone with this filesystem number; `None` if the number is too high.
    #[must_use]
    pub const fn of_clone(number: u32) -> Option<FsId> {
        if number < CLONE { Some(FsId(CLONE | number)) } else { None }
    }

    /// Whether this is a live filesystem that falls back on a snapshot of another.
    #[must_use]
    pub const fn is_clone(self) -> bool {
        self.0 >= CLONE && self.0 <= FsId::NUMBER_MAX
    }

    /// The inverse of [`FsId::snapshot`].
    #[must_use]
    pub const fn snapshot_number(self) -> Option<u32> {
        if self.0 >= SNAPSHOT { Some(self.0 - SNAPSHOT) } else { None }
    }

    /// The inverse of [`FsId::listing`].
    #[must_use]
    pub const fn listed(self) -> Option<FsId> {
        if self.0 >= LISTING && self.0 < SNAPSHOT { Some(FsId(self.0 - LISTING)) } else { None }
    }
}

impl FileId {
    /// The inode number for clients, which see a filesystem and its snapshots as one device. In a snapshot
    /// it is a hash with bit 47 set, which no live inode's number has.
    #[must_use]
    pub const fn number(self) -> u64 {
        if self.fs.is_live() {
            return self.ino.0;
        }
        mix(self.ino.0 ^ mix(self.fs.0 as u64)) | 1 << (InodeId::SEQUENCE_BITS - 1)
    }

    /// Whether a walk up the parents has reached `root`, or `root` as it was in a snapshot. The caller knows
    /// that both belong to the same filesystem.
    #[must_use]
    pub fn is_version_of(self, root: FileId) -> bool {
        self == root || self.ino == root.ino && !self.fs.is_live() && root.fs.snapshot_number().is_none()
    }
}

/// The finalizer of SplitMix64, a bijection.
const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

impl Cookie {
    /// The cookie of a snapshot's entry in `.snapshots`: its time in seconds (33 bits), then its number.
    #[must_use]
    pub fn of_snapshot(created: Time, number: u32) -> Cookie {
        let seconds = created.seconds.clamp(1, (1 << 33) - 1).unsigned_abs();
        Cookie(seconds << NUMBER_BITS | u64::from(number))
    }

    /// The time in a cookie made by [`Cookie::of_snapshot`], in seconds since 1970.
    #[must_use]
    pub const fn snapshot_seconds(self) -> i64 {
        (self.0 >> NUMBER_BITS).cast_signed()
    }
}
