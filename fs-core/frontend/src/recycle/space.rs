//! Decides when the entries of recycle bins must yield their space.

use super::RecycleBins;
use crate::{Room, Space};
use namespace::quotas::records::Target;
use std::sync::atomic::Ordering;
use types::{FsError, FsId};

/// On small drives 5 % would be less than a few writes, so the threshold is this, or an eighth of them.
const THRESHOLD_BYTES_MIN: u64 = 32 << 20;
/// After a write has waited for a purge in vain, others do not wait for this long, or until the next deletion.
const FUTILE_SECONDS: i64 = 60;

/// What is lacking.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// Space for data.
    Data {
        /// How much to free.
        bytes: u64,
        /// Writes are about to fail.
        is_urgent: bool,
    },
    /// Space for metadata.
    Metadata,
    /// Space in a quota.
    Quota {
        /// The quota.
        key: (FsId, Target),
        /// Whether the amounts are files; else they are bytes.
        of_files: bool,
        /// What a waiting request lacks. Freeing less is useless.
        needed: u64,
        /// How much more to free.
        margin: u64,
    },
}

/// The kinds of snapshots, ordered by how long they hold the space of a purged entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Holder {
    /// The next round of replication replaces it.
    Replication,
    /// Its schedule deletes it.
    Schedule,
    /// Only an administrator deletes it.
    Administrator,
}

impl RecycleBins<'_> {
    /// The threshold and the available bytes, if these are below it.
    fn low_space(self) -> Option<(u64, u64)> {
        let Space { total, available, .. } = self.core.space();
        let threshold = (total / 20).max(THRESHOLD_BYTES_MIN.min(total / 8));
        // Drives that have failed report neither free nor held-back space. No purge helps them.
        let is_writable = self.core.stripes.usage().held_back > 0;
        (is_writable && available < threshold).then_some((threshold, available))
    }

    /// What is lacking now. Garbage counts as free, since it soon will be.
    ///
    /// # Errors
    /// Any error from reading the usage counters.
    #[env::boxed]
    pub async fn shortage(&self) -> Result<Option<Shortage>, FsError> {
        if self.core.stripes.metadata_room() != Room::Ample {
            return Ok(Some(Shortage::Metadata));
        }
        if self.low_space().is_none() {
            return Ok(None);
        }
        let garbage = self.core.peers().total_usage().await?.garbage_stored;
        self.core.stripes.look_at_usage().await;
        Ok(self.low_space().and_then(|(threshold, available)| {
            let missing = threshold.checked_sub(available.saturating_add(garbage))?;
            Some(Shortage::Data { bytes: threshold + missing, is_urgent: missing > threshold / 2 })
        }))
    }

    /// The newest snapshot of a filesystem that is of one of the `wanted` kinds.
    #[must_use]
    pub fn newest_snapshot(&self, fs: FsId, wanted: impl Fn(Holder) -> bool) -> Option<FsId> {
        let list = self.core.snapshots().list(fs);
        let holder = |snapshot: &crate::SnapshotInfo| match &snapshot.schedule {
            Some(own) if list.schedules.iter().any(|(name, _)| name == own) => Holder::Schedule,
            None if snapshot.name.starts_with("replication-") => Holder::Replication,
            _ => Holder::Administrator,
        };
        list.snapshots.iter().rfind(|it| wanted(holder(it))).map(|it| it.id)
    }

    /// Records that entries of this size were purged, and that their space returns when `snapshot` goes.
    pub fn note_pinned(&self, fs: FsId, holder: Holder, snapshot: FsId, bytes: u64) {
        let bytes = bytes.saturating_add(self.pinned_bytes(fs, holder));
        self.state.pinned.lock().insert((fs, holder), (snapshot, bytes));
    }

    /// The snapshot that was last passed to [`Self::note_pinned`].
    #[must_use]
    pub fn pinning_snapshot(&self, fs: FsId, holder: Holder) -> Option<FsId> {
        self.state.pinned.lock().get(&(fs, holder)).map(|(snapshot, _)| *snapshot)
    }

    /// The bytes of purged entries that snapshots of this kind still hold.
    #[must_use]
    pub fn pinned_bytes(&self, fs: FsId, holder: Holder) -> u64 {
        let list = self.core.snapshots().list(fs);
        let mut pinned = self.state.pinned.lock();
        let Some(&(snapshot, bytes)) = pinned.get(&(fs, holder)) else { return 0 };
        if list.deleting > 0 || list.snapshots.iter().any(|it| it.id == snapshot) {
            return bytes;
        }
        pinned.remove(&(fs, holder));
        0
    }

    /// Records that a write has waited for space in vain. The remaining entries may all be in snapshots.
    pub(crate) fn note_futile_wait(self) {
        self.state.futile_until.store(self.now().seconds.saturating_add(FUTILE_SECONDS), Ordering::Relaxed);
    }

    pub(crate) async fn has_bins(self, fs: FsId) -> bool {
        matches!(Box::pin(self.stored(fs)).await, Ok(Some((_, 1.., _))))
    }

    /// Whether a write that finds no space should wait for a purge.
    pub(crate) async fn will_yield(self) -> bool {
        let remaining = self.state.futile_until.load(Ordering::Relaxed).saturating_sub(self.now().seconds);
        if (1..=FUTILE_SECONDS).contains(&remaining) {
            return false;
        }
        for fs in self.filesystems() {
            if self.low_space().is_some() && self.has_bins(fs).await {
                return true;
            }
        }
        false
    }
}
