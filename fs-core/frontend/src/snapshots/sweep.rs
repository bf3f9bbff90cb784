//! The background task of snapshots: sweeps deleted ones, and completes interrupted restores and rewinds.
//!
//! It keeps no state. After a restart it begins again and finds only what is left.

use super::Snapshots;
use crate::View;
use crate::metadata_read::read;
use crate::propose::unexpected;
use crate::{Core, Frontend};
use bytes::Bytes;
use map::OrderedMap;
use namespace::queries::accounts;
use namespace::replica::Role;
use namespace::snapshots::SnapshotAction;
use namespace::snapshots::queries::{self, changed_keys};
use namespace::{Action, Reply};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Weak;
use std::time::Duration;
use types::{FsError, FsId, Slot};

/// The interval after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// The interval otherwise. It finds commands that took effect after their outcome was reported as unknown.
const IDLE: Duration = Duration::from_secs(60);
/// The refused steps after which a round gives a slot up. One damaged copy makes up to 100 steps fail.
const REFUSALS_MAX: usize = 1000;

pub(crate) async fn run(weak: Weak<Core>) {
    while let Some(this) = weak.upgrade().map(Frontend) {
        let (snapshots, mut wait) = (this.snapshots().state.clone(), IDLE);
        for fs in snapshots.filesystems() {
            let result = this.snapshots().maintain_snapshots(fs).await;
            let error = result.err().filter(|it| *it != FsError::Stale);
            this.maintenance().note_outcome("snapshot maintenance", Some(fs), error);
            match result {
                Ok(true) => wait = Duration::ZERO,
                Ok(false) | Err(FsError::Stale) => {}
                Err(error) => {
                    tracing::warn!(fs = fs.0, %error, "background work on snapshots failed; will retry");
                    // Damaged metadata stay until they are repaired.
                    wait = wait.min(if error == FsError::Io { IDLE } else { RETRY });
                }
            }
        }
        drop(this);
        let _ = tokio::time::timeout(wait, snapshots.more.notified()).await;
    }
}

impl Snapshots<'_> {
    /// Does one piece of work for a filesystem. Returns whether there was any.
    async fn maintain_snapshots(self, fs: FsId) -> Result<bool, FsError> {
        let catalog = self.reload_own_catalog(fs).await?;
        // It lacks an undecodable snapshot, whose copies a sweep would then drop.
        self.core.query_stale(|map| Ok(queries::catalog(map, fs)?)).await?;
        if catalog.state.retired || catalog.snapshots.iter().any(|(_, snapshot)| snapshot.deleted) {
            // From here on, all owners refuse to read what this catalog has as deleted.
            self.core.peers().await_all_owners().await?;
        }
        if catalog.state.restore.is_some() || self.state.edit(fs, |known| known.hidden) {
            let _alone = self.core.removals().state.removing.lock().await;
            return self.settle_restore(fs).await.map(|()| true);
        }
        if catalog.state.replication.role == Role::Rewinding {
            return self.rewind(fs, catalog.state.replication).await.map(|()| true);
        }
        if self.release_unused(&catalog, fs).await? {
            return Ok(true);
        }
        self.measure_clones(&catalog, fs).await?;
        // The newest first: a snapshot that may still receive copies from a sweep is not forgotten.
        let deleted: Vec<u32> =
            catalog.snapshots.iter().rev().filter(|it| it.1.deleted).map(|it| it.0).collect();
        if deleted.is_empty() {
            return self.trim_retired(&catalog, fs).await;
        }
        let mut is_whole = true;
        for number in deleted {
            let older = catalog.kept().map(|(other, _)| other).rfind(|other| *other < number).unwrap_or(0);
            let slots = self.slots_with_copies(fs, number..number + 1).await?;
            if slots.is_empty() && is_whole {
                self.change_catalog(fs, SnapshotAction::Forget { number }).await?;
                tracing::info!(fs = fs.0, number, "deleted snapshot fully reclaimed");
            }
            for slot in slots {
                is_whole &= self.sweep_slot(fs, slot, number, older).await?;
            }
            if is_whole {
                return Ok(true);
            }
        }
        Err(FsError::Io)
    }

    /// Sweeps a slot, and goes on behind damaged copies. Returns whether it has left none.
    async fn sweep_slot(self, fs: FsId, slot: Slot, number: u32, older: u32) -> Result<bool, FsError> {
        let position = Mutex::new(Bytes::new());
        for refusals in 0..REFUSALS_MAX {
            let step = |next: Bytes| {
                let mut position = position.lock();
                if !next.is_empty() {
                    *position = next;
                }
                Action::Snapshot(SnapshotAction::Sweep { slot, number, older, from: Bytes::clone(&position) })
            };
            match self.in_steps(fs, true, step).await {
                Err(FsError::Io) => {}
                swept => return swept.map(|()| refusals == 0),
            }
            let from = Bytes::clone(&position.lock());
            let look =
                |map: &dyn OrderedMap| Ok(changed_keys(map, (fs, slot), number..number + 1, &from, 1)?);
            let Some(skipped) = self.core.query_stale(look).await?.pop() else { break };
            *position.lock() = skipped.next();
        }
        Ok(false)
    }

    /// Repeats a command until its reply has no position to go on from. With `rests`, leaves time for clients.
    pub(super) async fn in_steps(
        self,
        fs: FsId,
        rests: bool,
        step: impl Fn(Bytes) -> Action,
    ) -> Result<(), FsError> {
        let mut position = Some(Bytes::new());
        while let Some(from) = position {
            let begin = self.core.clock.monotonic();
            position = match self.core.peers().propose_across(fs, step(from)).await? {
                Reply::Emptied { next } => next,
                reply => return Err(unexpected(&reply)),
            };
            if rests {
                self.core
                    .maintenance()
                    .yield_to_clients(self.core.clock.monotonic().saturating_sub(begin))
                    .await;
            }
        }
        Ok(())
    }

    /// The slots that have a copy with one of `numbers`, counting all commands that were decided before the call.
    pub(super) async fn slots_with_copies(self, fs: FsId, numbers: Range<u32>) -> Result<Vec<Slot>, FsError> {
        let has_any = |map: &dyn OrderedMap, slot| {
            Ok(!changed_keys(map, (fs, slot), numbers.clone(), &[], 1)?.is_empty())
        };
        // The view omits what a transaction has not written yet.
        let held = self.core.shards.held().await.map_err(|error| {
            tracing::warn!(%error, "a shard cannot be read");
            FsError::Delay
        })?;
        let mut slots = Vec::new();
        for slot in held {
            let found = self.core.unlocked(|| self.core.query_with_removed(|map| has_any(map, slot))).await?;
            slots.extend(found.then_some(slot));
        }
        let view = self.core.view_of_all().await?;
        for slot in self.used_slots(&view).await? {
            slots.extend(read(&view, |map| has_any(map, slot)).await?.then_some(slot));
            view.forget();
            tokio::task::consume_budget().await;
        }
        slots.sort_unstable();
        slots.dedup();
        Ok(slots)
    }

    /// The slots that have any record.
    pub(super) async fn used_slots(self, view: &View) -> Result<Vec<Slot>, FsError> {
        let (mut slots, mut from) = (Vec::new(), Some(Slot(0)));
        while let Some(at) = from {
            let Some(slot) = read(view, |map| accounts::used_slot(map, at)).await? else { break };
            // A view of another owner's shard can keep only so much.
            view.forget();
            slots.push(slot);
            from = slot.0.checked_add(1).map(Slot);
            tokio::task::consume_budget().await;
        }
        Ok(slots)
    }
}
