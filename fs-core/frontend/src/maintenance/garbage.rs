//! Garbage collection: frees stripes that no file refers to any more.
//!
//! Stripes found by one scan are freed by the next, when readers that saw the old extents have finished. The
//! larger the backlog, the more a scan takes.

use super::gate::Garbage;
use super::{Maintenance, Unreferenced};
use crate::{Core, Frontend};
use namespace::Action;
use namespace::queries::pending::StripeAt;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use types::{Cred, FsError, FsId, InodeId, Slot, StripeId};

/// Interval between scans.
/// Also the time that readers get to finish, so it must not be shortened by `env::ticks`.
const PERIOD: Duration = Duration::from_secs(2);
/// Minimum and maximum stripes per scan. Between these, a scan takes 1/`LOOK_PART` of the backlog.
const LOOK_MIN: u64 = 512;
const LOOK_MAX: u64 = 16_384;
const LOOK_PART: u64 = 4;
/// Stripes freed at once.
const FREE_AT_ONCE: usize = 256;
/// Stripes per command; the state machine accepts somewhat more.
const FORGET_AT_ONCE: usize = 256;
/// Maximum doublings of the scan interval while nothing can be freed.
const REST_MAX: u32 = 4;
/// Commands in flight concurrently.
const COMMANDS: usize = 8;

/// State kept between scans.
#[derive(Default)]
struct Looks {
    found: Vec<Garbage>,
    /// The last stripe found. The next scan resumes after it, so that stripes that cannot be freed do not
    /// block others.
    last: Option<StripeAt>,
    /// Consecutive scans that had stripes to free but freed none.
    vain: u32,
    /// Scans to skip.
    rest: u32,
}

pub(super) async fn run(weak: Weak<Core>) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut looks = Looks::default();
    loop {
        ticks.tick().await;
        let Some(this) = weak.upgrade().map(Frontend) else { return };
        let has_missed = this.maintenance().needs_scan.swap(false, Ordering::Relaxed);
        if has_missed {
            this.peers().announce_missed();
        }
        if (this.peers().missed.swap(false, Ordering::Relaxed) || has_missed)
            && let Err(error) = this.maintenance().find_missed().await
        {
            tracing::warn!(%error, "scan for missed background work failed; will retry");
            this.peers().missed.store(true, Ordering::Relaxed);
        }
        if !this.stripes.may_free() {
            // Writers must not wait for this space.
            this.maintenance().progress.freeing_fails.store(true, Ordering::Relaxed);
            continue;
        }
        if looks.rest > 0 {
            looks.rest -= 1;
            continue;
        }
        let result = this.maintenance().free_garbage(&mut looks).await;
        this.maintenance().progress.freeing_fails.store(result.is_err() || looks.vain > 0, Ordering::Relaxed);
        this.maintenance().note_outcome("garbage collection", None, result.err());
        if let Err(error) = result {
            // Fails closed: what could not be listed or freed stays.
            tracing::warn!(%error, "garbage not freed");
        }
    }
}

impl Maintenance<'_> {
    async fn free_garbage(self, looks: &mut Looks) -> Result<(), FsError> {
        let mut freed: BTreeMap<(FsId, Slot), Vec<StripeId>> = BTreeMap::new();
        let (mut failed, mut why, mut has_tiered) = (0u64, None, false);
        for batch in std::mem::take(&mut looks.found).chunks(FREE_AT_ONCE) {
            // A tiered stripe has no chunks. Its object is deleted when no record points to it.
            let (tiered, batch): (Vec<&Garbage>, Vec<&Garbage>) =
                batch.iter().partition(|found| found.chunks.is_none());
            for StripeAt { fs, stripe } in tiered.iter().map(|found| found.at) {
                freed.entry((fs, InodeId(stripe.0).slot())).or_default().push(stripe);
                has_tiered = true;
            }
            let proofs: Vec<Unreferenced> = batch.iter().filter_map(|found| found.chunks).collect();
            let results = self.free_chunks(&proofs).await;
            for (found, result) in batch.iter().zip(results) {
                let StripeAt { fs, stripe } = found.at;
                match result {
                    Ok(()) => {
                        self.state.progress.freed.fetch_add(found.stored, Ordering::Relaxed);
                        freed.entry((fs, InodeId(stripe.0).slot())).or_default().push(stripe);
                    }
                    Err(error) => {
                        failed += 1;
                        why.get_or_insert(error);
                    }
                }
            }
        }
        if let Some(error) = why {
            tracing::warn!(stripes = failed, %error, "cannot free stripes; will retry");
        }
        looks.vain = if failed > 0 && freed.is_empty() { (looks.vain + 1).min(REST_MAX) } else { 0 };
        looks.rest = (1 << looks.vain) - 1;
        let forgotten = self.forget(freed).await;
        if has_tiered {
            self.core.tier().stripes_died();
        }
        forgotten?;
        self.find_garbage(looks).await
    }

    /// Deletes the records of stripes whose chunks have been freed.
    async fn forget(self, freed: BTreeMap<(FsId, Slot), Vec<StripeId>>) -> Result<(), FsError> {
        let mut commands = JoinSet::new();
        let mut result = Ok(());
        let mut batches = Vec::new();
        for ((fs, _), stripes) in freed {
            batches.extend(stripes.chunks(FORGET_AT_ONCE).map(|part| (fs, part.to_vec())));
        }
        for (fs, stripes) in batches {
            if commands.len() >= COMMANDS {
                result = super::ended(commands.join_next().await).and(result);
            }
            let (this, action) = (self.core.clone(), Action::ForgetStripes { stripes });
            commands.spawn(async move { this.propose_as(Cred::root(), fs, action).await.map(drop) });
        }
        while let Some(one) = commands.join_next().await {
            result = super::ended(Some(one)).and(result);
        }
        result
    }

    async fn find_garbage(self, looks: &mut Looks) -> Result<(), FsError> {
        let found = self.core.with_ledger(|sums| {
            let with = sums.slots.iter().filter(|(_, account)| account.garbage > 0).map(|(slot, _)| *slot);
            (sums.total.garbage, with.collect::<Vec<_>>())
        });
        let (waiting, slots) = found.await?;
        let most = usize::try_from((waiting / LOOK_PART).clamp(LOOK_MIN, LOOK_MAX)).unwrap_or(usize::MAX);
        self.find_garbage_from(looks, &slots, most).await?;
        if looks.found.is_empty() && looks.last.take().is_some() {
            self.find_garbage_from(looks, &slots, most).await?;
        }
        Ok(())
    }

    /// Finds up to `most` stripes after the cursor and advances it. Clears the cursor at the end.
    async fn find_garbage_from(self, looks: &mut Looks, slots: &[Slot], most: usize) -> Result<(), FsError> {
        let view = self.core.stale_view();
        let slot_of = |at: &StripeAt| InodeId(at.stripe.0).slot();
        let last = looks.last;
        for &slot in slots.iter().filter(|slot| last.is_none_or(|last| **slot >= slot_of(&last))) {
            let after = last.filter(|last| slot_of(last) == slot);
            let left = most - looks.found.len();
            looks.found.extend(self.read_garbage(&view, slot, after, left).await?);
            if looks.found.len() >= most {
                looks.last = looks.found.last().map(|found| found.at);
                return Ok(());
            }
        }
        looks.last = None;
        Ok(())
    }
}
