//! Rewrites the stripes of former tables with the current protection, and drops the tables when they are empty.
//!
//! A stripe keeps its id, its length and its pieces, so clones and snapshots need no attention. Its old chunks are
//! freed only after its record names the new ones. A table is dropped only when the drives have no chunk of it.
//! A stripe that is damaged beyond repair keeps its table, so that a returning drive can still repair it.
//!
//! Until its old chunks are freed, a stripe takes space twice. Rewrites therefore wait for those frees where
//! they would take the reserve for clients.

use super::{Failure, Next, StripeWalk, Worker};
use crate::{WorkKind, losses};
use data::{DataError, Dispatcher, Purpose};
use env::SpawnIn;
use frontend::{Frontend, PlacedStripe, Unreferenced, placed, stripe_place};
use placement::{ClusterMap, FILL_PERCENT, Table};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use types::FsId;

/// Stripes handed to the dispatcher at a time, for each node. Few, since each must still be live when it is read.
const QUEUED_PER_NODE: usize = 4;
/// How long old chunks stay for reads that have looked them up. A later read looks again.
const READER_GRACE: Duration = Duration::from_secs(1);
/// Garbage collection frees a dead stripe within two of its scans.
const GARBAGE_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Second copies may always take one in so many unused bytes, so that the work ends on full drives too.
const UNUSED_SHARE: u64 = 8;

/// The old places of rewritten stripes, each with the time at which it may be freed.
pub(super) type Superseded = VecDeque<(Instant, Unreferenced)>;

impl Worker {
    /// Whether former tables may have stripes other than lost ones, or can be dropped.
    pub(super) fn awaits_reencoding(&self, map: &ClusterMap) -> bool {
        !map.former_tables().is_empty()
            && *self.reencoded.lock() != Some((map.epoch, self.keeper.lost_stripes()))
    }

    /// One pass over all stripes. It ends early if the map changes.
    pub(super) async fn reencode(&self, map: &ClusterMap) -> Result<Next, Failure> {
        if !self.files.tier().may_free() {
            // The old chunks would stay, and fill the drives.
            let why = "no space is freed until `plexus cluster recover --confirm`";
            return Ok(Next::Wait(WorkKind::Reencode, why.to_owned()));
        }
        // A write that picked its group under an older map.
        self.files.write_back().stripes_landed().await?;
        let (lost, mut empty) = (self.keeper.lost_stripes(), map.former_tables().to_vec());
        let (mut left, mut walk) = (0, StripeWalk::new(&self.files).await?);
        while let Some((_, stripes)) = walk.next().await? {
            for stripe in stripes.iter().filter(|stripe| !map.table().has(stripe.group)) {
                empty.retain(|table| !table.has(stripe.group));
                left += if lost.contains(&stripe.stripe) { 0 } else { stored_bytes(stripe) };
            }
        }
        self.progress.begin(WorkKind::Reencode, left);
        if left == 0 && empty.is_empty() {
            *self.reencoded.lock() = Some((map.epoch, lost));
            return Ok(Next::Again);
        } else if left == 0 {
            return self.drop_tables(map, &empty).await;
        }
        let mut superseded = Superseded::new();
        let result = self.rewrite_all(map, &mut superseded).await;
        self.free(&mut superseded, true).await;
        if result? {
            *self.reencoded.lock() = Some((map.epoch, lost));
        }
        Ok(Next::Again)
    }

    /// Goes on after a stripe that cannot be rewritten, and returns the first such error. Otherwise returns whether it has
    /// passed all stripes, and has left lost ones that do not fit the record.
    async fn rewrite_all(&self, map: &ClusterMap, superseded: &mut Superseded) -> Result<bool, Failure> {
        let (store, mut result) = (self.keeper.store(), Ok::<bool, Failure>(false));
        let lost = self.keeper.lost_stripes();
        let mut walk = StripeWalk::new(&self.files).await?;
        while let Some((fs, mut stripes)) = walk.next().await? {
            stripes.retain(|stripe| !map.table().has(stripe.group) && !lost.contains(&stripe.stripe));
            if !stripes.is_empty() && (store.epoch() != map.epoch || self.obstacle(map).is_some()) {
                return result.map(|_| false);
            }
            let mut failed = self.rewrite_some(fs, stripes, Purpose::Ordinary, superseded).await?;
            let is_full = |error: &Failure| matches!(error.downcast_ref(), Some(DataError::NoSpace));
            if failed.iter().any(|(_, error)| is_full(error)) {
                // The old chunks free space. A full drive needs some of the space that it holds back to begin with.
                self.free(superseded, true).await;
                let again = failed.into_iter().map(|(stripe, _)| stripe).collect();
                failed = self.rewrite_some(fs, again, Purpose::Promised, superseded).await?;
            }
            if lost.len() >= losses::LOST_MAX && losses::may_overflow(&self.files) {
                let count = failed.len();
                failed.retain(|(_, error)| !matches!(error.downcast_ref(), Some(DataError::Lost(_))));
                result = result.map(|has_left| has_left || failed.len() < count);
            }
            if let Some((_, error)) = failed.into_iter().next() {
                if is_full(&error) {
                    return Err(error);
                }
                result = result.and(Err(error));
            }
        }
        result
    }

    /// Returns the stripes whose rewrite has failed. No rewrite is abandoned halfway. Ends early if the map
    /// changes while it waits for space.
    pub(super) async fn rewrite_some(
        &self,
        fs: FsId,
        stripes: Vec<PlacedStripe>,
        purpose: Purpose,
        superseded: &mut Superseded,
    ) -> Result<Vec<(PlacedStripe, Failure)>, Failure> {
        let (mut stripes, mut running, mut failed) = (VecDeque::from(stripes), JoinSet::new(), Vec::new());
        let queued = QUEUED_PER_NODE * self.dispatcher.nodes();
        let store = self.keeper.store();
        let (epoch, mut budget, mut running_bytes) = (store.epoch(), 0u64, 0u64);
        loop {
            while running.len() < queued
                && let Some(&stripe) = stripes.front()
            {
                let bytes = store.stored_bytes(u64::from(stripe.length));
                if budget < bytes {
                    budget = self.space_budget(superseded).await.saturating_sub(running_bytes);
                }
                // With no free to wait for, one stripe is tried in any case.
                if budget < bytes && !(running.is_empty() && superseded.is_empty()) {
                    break;
                }
                budget = budget.saturating_sub(bytes);
                running_bytes += bytes;
                stripes.pop_front();
                let (dispatcher, files) = (self.dispatcher.clone(), self.files.clone());
                running.spawn_boxed(async move {
                    (stripe, bytes, rewrite(dispatcher, files, (fs, stripe), purpose).await)
                });
            }
            let Some((stripe, bytes, result)) = running.join_next().await.transpose()? else {
                if stripes.is_empty() || store.epoch() != epoch {
                    return Ok(failed);
                }
                if let Some(&(due, _)) = superseded.front() {
                    sleep_until(due).await;
                }
                self.free(superseded, false).await;
                continue;
            };
            running_bytes -= bytes;
            match result {
                Err(error) => failed.push((stripe, error)),
                Ok(old) => {
                    self.progress.advance(stored_bytes(&stripe));
                    superseded.extend(old.map(|old| (Instant::now() + READER_GRACE, old)));
                    self.free(superseded, false).await;
                }
            }
        }
    }

    /// The bytes on drives that new chunks may take before any of the `superseded` places is freed.
    async fn space_budget(&self, superseded: &Superseded) -> u64 {
        let store = self.keeper.store();
        let capacity = store.capacity_now().await;
        let reserve = store.stored_bytes(capacity.total / 100 * (100 - FILL_PERCENT));
        let reservations = self.files.write_back().set_aside() + self.files.write_back().reserved_for_dirty();
        let unfreed: u64 = superseded.iter().map(|(_, old)| stored_bytes(&old.place())).sum();
        let minimum = (capacity.unused.saturating_sub(reservations) / UNUSED_SHARE).saturating_sub(unfreed);
        capacity.room.saturating_sub(reserve + reservations).max(minimum)
    }

    /// Frees the old places whose time has come, or waits for `all`.
    pub(super) async fn free(&self, superseded: &mut Superseded, all: bool) {
        if let Some((last, _)) = superseded.back().filter(|_| all) {
            sleep_until(*last).await;
        }
        debug_assert!(
            superseded.iter().is_sorted_by_key(|(at, _)| *at),
            "chunks would be freed under a reader"
        );
        let due = superseded.partition_point(|(at, _)| *at <= Instant::now());
        let proofs: Vec<Unreferenced> = superseded.drain(..due).map(|(_, old)| old).collect();
        if !proofs.is_empty() {
            self.files.maintenance().free_unreferenced(&proofs).await;
        }
    }

    /// No live stripe is left in them. Dead ones may be, and chunks that a crash has left.
    async fn drop_tables(&self, map: &ClusterMap, empty: &[Table]) -> Result<Next, Failure> {
        debug_assert!(!empty.contains(&map.table()), "the table for new stripes is never dropped");
        // Copies of an abandoned move are on drives that no free reaches.
        self.delete_strays(map).await;
        let deadline = Instant::now() + GARBAGE_WAIT;
        while Instant::now() < deadline && self.has_chunks(empty).await? {
            sleep(POLL_INTERVAL).await;
        }
        let needs_audit = self.has_chunks(empty).await?;
        if needs_audit {
            // It frees orphans.
            self.files.maintenance().audit_usage().await?;
            if self.has_chunks(empty).await? {
                return Err("chunks of deleted files have yet to be freed".into());
            }
        }
        self.keeper.edit(&|now| now.drop_tables(empty)).await?;
        tracing::info!(protection = %map.scheme, "all stripes are re-encoded");
        if self.has_resumed && !needs_audit {
            // A crash leaves a few new chunks for good if their stripe dies before it is rewritten.
            self.files.maintenance().audit_usage().await?;
        }
        Ok(Next::Again)
    }

    async fn has_chunks(&self, tables: &[Table]) -> Result<bool, DataError> {
        for table in tables {
            if self.keeper.store().has_chunks(*table).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// At least 1, so that an impossible stripe keeps its table.
fn stored_bytes(stripe: &PlacedStripe) -> u64 {
    stripe_place(*stripe).map_or(1, |place| place.stored_bytes())
}

/// Rewrites one stripe and returns its old place; `None` if it has died meanwhile.
async fn rewrite(
    dispatcher: Dispatcher,
    files: Arc<Frontend>,
    (fs, stripe): (FsId, PlacedStripe),
    purpose: Purpose,
) -> Result<Option<Unreferenced>, Failure> {
    let old = stripe_place(stripe)?;
    // Its page may have been read long ago, and reading a freed stripe would count as damage.
    if files.live_group(old.stripe).await? != Some(old.group) {
        return Ok(None);
    }
    let new = match dispatcher.reencode(purpose, &old).await {
        Ok(new) => new,
        Err(_) if files.live_stripes(fs, old.stripe, 1).await?.first() != Some(&stripe) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    Ok(files.maintenance().restripe(fs, stripe, placed(new)).await?)
}
