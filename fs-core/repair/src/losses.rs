//! Keeps the record of the stripes that are damaged beyond repair.
//!
//! A recorded stripe holds up no rebuild. It is reported until its files are deleted, or until a drive returns with
//! its chunks and it is repaired. A full record stands for further stripes, so it shrinks only after a search for them.

use crate::stripes::repair;
use crate::{Failure, LostStripes, MapKeeper, StripeWalk, Worker, cells_of};
use data::{DataError, StripePlace};
use frontend::{Frontend, stripe_place};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{Feature, StripeId};

/// The most stripes in the record, which must fit a document.
pub const LOST_MAX: usize = data::StripeStore::LOST_MAX;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often recorded stripes are read again while the drives stay the same.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A review is followed by a pause this many times as long.
const REST_FACTOR: u32 = 4;
const REST_MAX: Duration = Duration::from_secs(600);

/// Whether work goes on without the stripes that a full record cannot take. Earlier releases would forget them.
pub(crate) fn may_overflow(files: &Frontend) -> bool {
    files.supports(Feature::LossOverflow)
}

/// Adds stripes to the record. Returns whether it stands for all of them.
pub(crate) async fn record(
    keeper: &dyn MapKeeper,
    files: &Frontend,
    stripes: &LostStripes,
) -> Result<bool, Failure> {
    if stripes.is_empty() {
        return Ok(true);
    }
    let add = |lost: &mut LostStripes| {
        let new = stripes - &*lost;
        lost.extend(new.into_iter().take(LOST_MAX.saturating_sub(lost.len())));
    };
    keeper.edit_lost(&add).await?;
    let recorded = keeper.lost_stripes();
    Ok(stripes.is_subset(&recorded) || (recorded.len() >= LOST_MAX && may_overflow(files)))
}

/// Why work on so many stripes cannot end.
pub(crate) fn beyond_repair(count: usize) -> String {
    format!("stripes are damaged beyond repair ({count}); `plexus fsck` names the files to delete or restore")
}

impl Worker {
    pub(super) async fn review_losses(&self) {
        let (mut retried, mut drives, mut suspects) = (Instant::now(), None, Vec::new());
        loop {
            env::ticks::tick(POLL_INTERVAL).await;
            let (start, now) = (Instant::now(), Some((self.keeper.serving(), self.keeper.store().epoch())));
            let retries = now != drives || start - retried >= RETRY_INTERVAL;
            match self.review(retries, &mut suspects).await {
                Ok(()) if retries => (retried, drives) = (Instant::now(), now),
                Ok(()) => {}
                Err(error) => tracing::warn!(%error, "cannot update the record of lost stripes; will retry"),
            }
            sleep((start.elapsed() * REST_FACTOR).min(REST_MAX)).await;
        }
    }

    /// Records the live stripes that were found unreadable, and drops those that are dead or, if it `retries`
    /// them, repaired. After an error, `suspects` has those that are still to be recorded.
    async fn review(&self, retries: bool, suspects: &mut Vec<StripePlace>) -> Result<(), Failure> {
        let (store, recorded) = (self.keeper.store(), self.keeper.lost_stripes());
        suspects.truncate(LOST_MAX);
        suspects.extend(store.take_unreadable());
        let (mut lost, mut resolved) = (LostStripes::new(), LostStripes::new());
        for place in suspects.iter().filter(|place| !recorded.contains(&place.stripe)) {
            let is_live = || async {
                self.files.live_stripe(place.stripe).await.map(|now| now == Some(frontend::placed(*place)))
            };
            // Again afterwards, because a stripe that is freed meanwhile looks the same.
            if is_live().await?
                && matches!(store.probe(place).await, Err(DataError::Lost(_)))
                && is_live().await?
            {
                tracing::error!(
                    stripe = place.stripe.0,
                    "a stripe is damaged beyond repair; run `plexus fsck`"
                );
                lost.insert(place.stripe);
            }
        }
        record(&*self.keeper, &self.files, &lost).await?;
        suspects.clear();
        for stripe in recorded {
            if self.is_resolved(stripe, retries).await? {
                resolved.insert(stripe);
            }
        }
        if !resolved.is_empty() {
            let before = self.keeper.lost_stripes();
            let further = self.find_unrecorded(&before, resolved.len()).await?;
            let replace = |lost: &mut LostStripes| {
                // It may have overflowed meanwhile.
                if lost.len() < LOST_MAX || *lost == before {
                    *lost = &(&*lost - &resolved) | &further;
                }
            };
            self.keeper.edit_lost(&replace).await?;
            self.losses_resolved.notify_one();
        }
        Ok(())
    }

    /// Up to `most` lost stripes that did not fit the record. Repairs the others that it passes.
    async fn find_unrecorded(&self, recorded: &LostStripes, most: usize) -> Result<LostStripes, Failure> {
        let (store, mut found) = (self.keeper.store(), LostStripes::new());
        if recorded.len() < LOST_MAX {
            return Ok(found);
        }
        let (epoch, mut walk) = (store.epoch(), StripeWalk::new(&self.files).await?);
        while let Some((fs, mut stripes)) = walk.next().await? {
            stripes.retain(|stripe| !recorded.contains(&stripe.stripe));
            for stripe in stripes {
                let repaired = repair(store, &self.files, fs, stripe).await;
                if repaired.is_lost {
                    found.insert(stripe.stripe);
                } else if repaired.away.len() == cells_of(&stripe).count() || store.epoch() != epoch {
                    return Err("drives are away or have changed during the search for further ones".into());
                }
                if found.len() >= most {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    async fn is_resolved(&self, stripe: StripeId, retries: bool) -> Result<bool, Failure> {
        let Some(stripe) = self.files.live_stripe(stripe).await? else { return Ok(true) };
        let (store, place) = (self.keeper.store(), stripe_place(stripe)?);
        Ok(retries
            && store.probe(&place).await.is_ok()
            && store.repair(&place).await.is_ok_and(|report| report.unread == 0))
    }
}
