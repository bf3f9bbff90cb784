//! Keeps the record of the stripes that are damaged beyond repair.
//!
//! A recorded stripe holds up no rebuild. It is reported until its files are deleted, or until a drive returns with
//! its chunks and it is repaired.

use crate::{Failure, LostStripes, MapKeeper, Worker};
use data::{DataError, StripePlace};
use frontend::stripe_place;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::StripeId;

/// The most stripes in the record, which must fit a document. Further ones keep their cells incomplete.
pub const LOST_MAX: usize = 20_000;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often recorded stripes are read again while the drives stay the same.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A review is followed by a pause this many times as long.
const REST_FACTOR: u32 = 4;

/// Adds stripes to the record. Returns whether it has taken all of them.
pub(crate) async fn record(keeper: &dyn MapKeeper, stripes: &LostStripes) -> Result<bool, Failure> {
    if stripes.is_empty() {
        return Ok(true);
    }
    let add = |lost: &mut LostStripes| {
        let new = stripes - &*lost;
        lost.extend(new.into_iter().take(LOST_MAX.saturating_sub(lost.len())));
    };
    keeper.edit_lost(&add).await?;
    Ok(stripes.is_subset(&keeper.lost_stripes()))
}

/// Why work on so many stripes cannot end.
pub(crate) fn beyond_repair(count: usize) -> String {
    format!("stripes are damaged beyond repair ({count}); `plexus fsck` names the files to delete or restore")
}

impl Worker {
    pub(super) async fn review_losses(&self) {
        let (mut retried, mut drives, mut suspects) = (Instant::now(), None, Vec::new());
        loop {
            sleep(POLL_INTERVAL).await;
            let (start, now) = (Instant::now(), Some((self.keeper.serving(), self.keeper.store().epoch())));
            let retries = now != drives || start - retried >= RETRY_INTERVAL;
            match self.review(retries, &mut suspects).await {
                Ok(()) if retries => (retried, drives) = (Instant::now(), now),
                Ok(()) => {}
                Err(error) => tracing::warn!(%error, "cannot update the record of lost stripes; will retry"),
            }
            sleep(start.elapsed() * REST_FACTOR).await;
        }
    }

    /// Records the live stripes that were found unreadable, and drops those that are dead or, if it `retries`
    /// them, repaired. After an error, `suspects` has those that are still to be recorded.
    async fn review(&self, retries: bool, suspects: &mut Vec<StripePlace>) -> Result<(), Failure> {
        let (store, recorded) = (self.keeper.store(), self.keeper.lost_stripes());
        suspects.truncate(LOST_MAX);
        if self.files.cluster_version() >= namespace::VERSION_6 {
            suspects.extend(store.take_unreadable_of_siblings().await?);
        }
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
        record(&*self.keeper, &lost).await?;
        suspects.clear();
        for stripe in recorded {
            if self.is_resolved(stripe, retries).await? {
                resolved.insert(stripe);
            }
        }
        if !resolved.is_empty() {
            self.keeper.edit_lost(&|lost| lost.retain(|stripe| !resolved.contains(stripe))).await?;
            self.losses_resolved.notify_one();
        }
        Ok(())
    }

    async fn is_resolved(&self, stripe: StripeId, retries: bool) -> Result<bool, Failure> {
        let Some(stripe) = self.files.live_stripe(stripe).await? else { return Ok(true) };
        let (store, place) = (self.keeper.store(), stripe_place(stripe)?);
        Ok(retries
            && store.probe(&place).await.is_ok()
            && store.repair(&place).await.is_ok_and(|report| report.unread == 0))
    }
}
