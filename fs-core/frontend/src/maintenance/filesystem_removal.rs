//! Reclaims the space of removed filesystems.
//!
//! It works in phases over all slots. First every slot is closed and its inodes are deleted, until none is
//! left anywhere, so that no command in flight can change anything. Then the remaining records are deleted.
//! Stripes become garbage and are freed as usual. After a restart it begins again and skips the finished
//! work.

use super::Maintenance;
use crate::metadata_read::read;
use crate::propose::unexpected;
use crate::{Core, Frontend};
use bytes::Bytes;
use env::SpawnIn;
use namespace::queries::accounts;
use namespace::queries::removal::{self, Left};
use namespace::{Action, Reply};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use types::{Cred, FsError, FsId, Slot};

/// Poll interval while a removal waits for chunks to be freed.
const PERIOD: Duration = Duration::from_secs(2);
const IDLE: Duration = Duration::from_secs(3600);
/// Slots processed concurrently.
const CONCURRENT_FILES: usize = 4;
/// Slots checked before yielding to other tasks.
const LOOK: usize = 64;
const JOB: &str = "deletion";

/// The progress of a removal: once only garbage is left anywhere, the slots that hold it.
type Waiting = Option<Vec<Slot>>;

pub(super) async fn run(weak: Weak<Core>) {
    let mut under_way: BTreeMap<FsId, Waiting> = BTreeMap::new();
    loop {
        let Some(this) = weak.upgrade().map(Frontend) else { return };
        let gone = this.removals().gone();
        under_way.retain(|fs, _| gone.contains(fs));
        for fs in gone {
            let result = this.maintenance().delete_removed(fs, under_way.entry(fs).or_default()).await;
            let own_fails =
                this.maintenance().progress.freeing_fails.load(std::sync::atomic::Ordering::Relaxed);
            let is_stuck =
                result == Ok(false) && this.peers().with_reports(own_fails, |any, it| any || !it.can_free);
            let stuck = is_stuck.then(|| "the drives cannot free its data now".to_owned());
            this.maintenance().note_outcome(JOB, Some(fs), result.err().map(|it| it.to_string()).or(stuck));
            match result {
                Ok(true) => {
                    tracing::info!(fs = fs.0, "removed filesystem fully reclaimed");
                    this.removals().set(fs, None);
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(fs = fs.0, %error, "cannot reclaim removed filesystem; will retry")
                }
            }
        }
        let wait = if this.removals().gone().is_empty() { IDLE } else { PERIOD };
        drop(this);
        let Some(removals) = weak.upgrade().map(|core| Arc::clone(&Frontend(core).removals())) else {
            return;
        };
        let _ = tokio::time::timeout(wait, removals.more.notified()).await;
    }
}

impl Maintenance<'_> {
    /// Why the space of a deleted filesystem does not return.
    #[must_use]
    pub fn removal_error(self, fs: FsId) -> Option<String> {
        self.failing_jobs().into_iter().find(|it| it.job == JOB && it.fs == Some(fs)).map(|it| it.error)
    }

    /// Deletes whatever can be deleted now. Returns whether nothing is left.
    async fn delete_removed(self, fs: FsId, waiting: &mut Waiting) -> Result<bool, FsError> {
        match waiting {
            None => {
                // No owner may read a half-deleted filesystem, or keep its dirty data.
                self.core.peers().await_all_owners().await?;
                self.empty(fs).await?;
            }
            Some(slots) if !slots.is_empty() => {
                self.revisit_slots(fs, slots).await?;
                if !slots.is_empty() {
                    return Ok(false);
                }
            }
            Some(_) => {}
        }
        // Scan all slots only before the first wait for garbage collection and after the last.
        let left = self.slots_left(fs, |_| true).await?;
        let done = left.is_empty();
        *waiting = Some(left);
        if done {
            self.core.propose_as(Cred::root(), FsId(0), Action::ForgetFilesystem { id: fs }).await?;
        }
        Ok(done)
    }

    /// Deletes everything except garbage.
    async fn empty(self, fs: FsId) -> Result<(), FsError> {
        loop {
            let open = self.slots_open(fs).await?;
            if open.is_empty() {
                break;
            }
            self.empty_slots(fs, open, true).await?;
        }
        let full = self.slots_left(fs, |left| !left.only_garbage).await?;
        self.empty_slots(fs, full, false).await
    }

    /// Deletes the remaining records in slots whose garbage has been freed. Slots that still have garbage
    /// stay in the list.
    async fn revisit_slots(self, fs: FsId, slots: &mut Vec<Slot>) -> Result<(), FsError> {
        let mut freed = Vec::new();
        for part in slots.chunks(LOOK) {
            for slot in part {
                let left = self.core.query_stale(|map| removal::left_in(map, fs, *slot)).await?;
                freed.extend(left.is_none_or(|left| !left.only_garbage).then_some(*slot));
            }
            tokio::task::yield_now().await;
        }
        self.empty_slots(fs, freed.clone(), false).await?;
        slots.retain(|slot| freed.binary_search(slot).is_err());
        Ok(())
    }

    /// Slots that have an inode or could get one. Once there are none, there never will be, because an inode
    /// is created in a directory.
    async fn slots_open(self, fs: FsId) -> Result<Vec<Slot>, FsError> {
        self.core.shards.settled().await;
        // The view omits what a transaction has not written yet.
        let held = self.core.shards.held().await.map_err(|error| {
            tracing::warn!(%error, "a shard cannot be read");
            FsError::Delay
        })?;
        let mut open = self.slots_left(fs, |left| left.open).await?;
        for slot in held {
            let look = || self.core.query_with_removed(|map| removal::left_in(map, fs, slot));
            open.extend(self.core.unlocked(look).await?.filter(|left| left.open).map(|left| left.slot));
        }
        open.sort_unstable();
        open.dedup();
        Ok(open)
    }

    async fn slots_left(self, fs: FsId, which: impl Fn(&Left) -> bool) -> Result<Vec<Slot>, FsError> {
        let view = self.core.view_of_all().await?;
        let (mut slots, mut from, mut looked) = (Vec::new(), Some(Slot(0)), 0usize);
        while let Some(at) = from {
            let Some(slot) = read(&view, |map| accounts::used_slot(map, at)).await? else { break };
            let left = read(&view, |map| removal::left_in(map, fs, slot)).await?;
            slots.extend(left.filter(&which).map(|left| left.slot));
            from = slot.0.checked_add(1).map(Slot);
            view.forget();
            looked += 1;
            if looked.is_multiple_of(LOOK) {
                tokio::task::yield_now().await;
            }
        }
        Ok(slots)
    }

    async fn empty_slots(self, fs: FsId, slots: Vec<Slot>, inodes: bool) -> Result<(), FsError> {
        let (mut under_way, mut result) = (JoinSet::new(), Ok(()));
        for slot in slots {
            if under_way.len() >= CONCURRENT_FILES {
                result = super::ended(under_way.join_next().await).and(result);
            }
            if result.is_err() {
                break;
            }
            let this = self.core.clone();
            under_way.spawn_boxed(async move { this.maintenance().empty_slot(fs, slot, inodes).await });
        }
        while let Some(one) = under_way.join_next().await {
            result = super::ended(Some(one)).and(result);
        }
        result
    }

    async fn empty_slot(self, fs: FsId, slot: Slot, inodes: bool) -> Result<(), FsError> {
        let mut from = Bytes::new();
        loop {
            let begin = self.core.clock.monotonic();
            let action = Action::EmptySlot { slot, from, inodes };
            let next = match self.core.propose_as(Cred::root(), fs, action).await? {
                Reply::Emptied { next } => next,
                reply => return Err(unexpected(&reply)),
            };
            self.yield_to_clients(self.core.clock.monotonic().saturating_sub(begin)).await;
            match next {
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }
}
