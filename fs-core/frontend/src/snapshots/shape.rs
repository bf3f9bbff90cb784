//! Refuses a transfer whose directories form a ring, or whose named streams are nested. Runs at the first owner.
//!
//! The check takes many reads, so the live keys must not change from its start until the snapshot is shown. It therefore
//! runs in an epoch of its own, and deliveries are admitted only for the epochs that an offer has got.

use super::{Delivery, Snapshots};
use bytes::Bytes;
use futures_util::future::try_join_all;
use map::OrderedMap;
use namespace::replica::diff::Span;
use namespace::replica::{LANES, shape};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Weak};
use types::{FileId, FsError, FsId, InodeId, Slot};

const SLOTS_AT_ONCE: usize = 8;
/// The directories that the check of one slot remembers as being in no ring.
const CLEARED_MAX: usize = 1 << 14;
/// The files that one pass over a slot's streams looks for.
const HOLDERS_MAX: usize = 1 << 14;

/// A transfer to a replica.
#[derive(Default)]
struct Transfer {
    /// The newest epoch that an offer has got from this owner.
    offered: u64,
    /// Alive while the transfer is checked.
    check: Weak<()>,
}

/// The transfers that this owner has opened and not finished, one for each replica.
#[derive(Default)]
pub(super) struct Inbound(Mutex<HashMap<FsId, Transfer>>);

/// The check of a replica's live keys.
#[derive(Clone, Copy)]
pub(super) struct ShapeCheck<'a>(pub(super) Snapshots<'a>);

impl Snapshots<'_> {
    /// [`Self::deliver`] for a message that has come from a sender.
    ///
    /// # Errors
    /// [`FsError::Busy`] unless [`Self::accept`] has opened the epoch; those of [`Self::deliver`].
    #[env::boxed]
    pub async fn admit_delivery(&self, fs: FsId, delivery: Delivery, data: Bytes) -> Result<(), FsError> {
        if !self.state.inbound.is_offered(fs, delivery.epoch) {
            return Err(FsError::Busy);
        }
        self.deliver(fs, delivery, data).await
    }
}

impl Inbound {
    fn is_offered(&self, fs: FsId, epoch: u64) -> bool {
        self.0.lock().get(&fs).is_some_and(|it| epoch <= it.offered)
    }

    pub(super) fn note_offer(&self, fs: FsId, epoch: u64) {
        let mut all = self.0.lock();
        let transfer = all.entry(fs).or_default();
        transfer.offered = transfer.offered.max(epoch);
    }

    pub(super) fn is_checking(&self, fs: FsId) -> bool {
        self.0.lock().get(&fs).is_some_and(|it| it.check.strong_count() > 0)
    }

    /// Offers wait until the result is dropped. Otherwise a sender whose request has timed out would end every long check.
    pub(super) fn begin_check(&self, fs: FsId) -> Arc<()> {
        let check = Arc::new(());
        self.0.lock().entry(fs).or_default().check = Arc::downgrade(&check);
        check
    }

    pub(super) fn remove(&self, fs: FsId) {
        self.0.lock().remove(&fs);
    }
}

impl ShapeCheck<'_> {
    /// Fails with [`FsError::Invalid`] for a ring or a nested stream. Missing records are left to the balance.
    #[env::boxed]
    pub(super) async fn run(&self, fs: FsId) -> Result<(), FsError> {
        let catalog = self.0.reload_own_catalog(fs).await?;
        let shown = catalog.state.replication.shown;
        // Newest first, since a sweep passes copies to older snapshots.
        let numbers: Vec<u32> =
            catalog.snapshots.iter().rev().map(|it| it.0).take_while(|number| *number >= shown).collect();
        if !self.0.core.shards.settled().await {
            return Err(FsError::Delay);
        }
        let (span, mut slots) = (Span { fs, old: Some(shown), new: u32::MAX }, Vec::new());
        for first in (0..=u16::MAX).step_by((1_usize << u16::BITS) / LANES).map(Slot) {
            slots.extend(self.0.changed_slots_of_lane(span, first).await?);
        }
        for some in slots.chunks(SLOTS_AT_ONCE) {
            let checks: Vec<_> = some.iter().map(|slot| self.check_slot((fs, *slot), &numbers)).collect();
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn check_slot(self, place: (FsId, Slot), numbers: &[u32]) -> Result<(), FsError> {
        let (mut cleared, mut holders) = (HashSet::new(), BTreeSet::new());
        for &number in numbers {
            let mut position: shape::Next = Some(Vec::new());
            while let Some(from) = position {
                let page = |map: &dyn OrderedMap| shape::changed_parents(map, place, number, &from);
                let (parents, next) = self.0.core.unlocked(|| self.0.core.query_with_removed(page)).await?;
                for parent in parents {
                    self.check_ancestors(FileId { fs: place.0, ino: parent }, &mut cleared).await?;
                }
                position = next;
                tokio::task::consume_budget().await;
            }
            position = Some(Vec::new());
            while let Some(from) = position {
                let page = |map: &dyn OrderedMap| shape::check_changed_streams(map, place, number, &from);
                let (found, next) = self.0.core.unlocked(|| self.0.core.query_with_removed(page)).await?;
                holders.extend(found);
                if holders.len() >= HOLDERS_MAX {
                    self.check_holders(place, std::mem::take(&mut holders)).await?;
                }
                position = next;
                tokio::task::consume_budget().await;
            }
        }
        self.check_holders(place, holders).await
    }

    /// Fails if one of these files, which have streams, is a stream itself.
    async fn check_holders(self, place: (FsId, Slot), holders: BTreeSet<InodeId>) -> Result<(), FsError> {
        let mut position: shape::Next = (!holders.is_empty()).then(Vec::new);
        while let Some(from) = position {
            let page = |map: &dyn OrderedMap| shape::check_holders(map, place, &holders, &from);
            position = self.0.core.unlocked(|| self.0.core.query_with_removed(page)).await?;
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// Follows the parents of a directory. Brent's algorithm finds a ring of any length in constant memory.
    async fn check_ancestors(self, mut dir: FileId, cleared: &mut HashSet<InodeId>) -> Result<(), FsError> {
        let (mut path, mut marker, mut steps) = (Vec::new(), dir.ino, 0_u64);
        while !cleared.contains(&dir.ino) {
            if path.len() < CLEARED_MAX {
                path.push(dir.ino);
            }
            let query = move |map: &dyn OrderedMap| shape::parent(map, dir);
            let Some(parent) = self.0.core.unlocked(|| self.0.core.query_with_removed(query)).await? else {
                break;
            };
            if parent == marker {
                return Err(FsError::Invalid);
            }
            steps += 1;
            if steps.is_power_of_two() {
                marker = parent;
            }
            dir.ino = parent;
            tokio::task::consume_budget().await;
        }
        if cleared.len() + path.len() > CLEARED_MAX {
            cleared.clear();
        }
        cleared.extend(path);
        Ok(())
    }
}
