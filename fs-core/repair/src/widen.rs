//! Re-encodes the narrow stripes that compaction has left, because snapshots, clones or reflinks share them.

use crate::reencode::Superseded;
use crate::{Failure, StripeWalk, Worker};
use data::{DataError, Purpose};
use frontend::stripe_place;
use placement::ClusterMap;
use std::time::Duration;
use tokio::time::Instant;
use types::Feature;

/// The head start of compaction, which also merges short stripes, after a start or a change of the map.
const DELAY: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(3600);
/// Stripes rewritten while `fsck` is kept waiting, which would take their second copies for orphans.
const BATCH: usize = 16;

/// The epoch of the last map, and the time of the next pass.
#[derive(Default)]
pub(crate) struct Schedule(Option<(u64, Instant)>);

impl Worker {
    /// Call when there is no other work. Returns the time until the next pass.
    pub(super) async fn widen_if_due(&self, map: &ClusterMap, schedule: &mut Schedule) -> Duration {
        let known = schedule.0.filter(|(epoch, _)| *epoch == map.epoch);
        let mut due = known.map_or(Instant::now() + DELAY, |(_, due)| due);
        if due <= Instant::now() {
            let is_over = self.widen(map).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot widen stripes now; will retry");
                true
            });
            due = Instant::now() + if is_over { PERIOD } else { DELAY };
        }
        schedule.0 = Some((map.epoch, due));
        due.saturating_duration_since(Instant::now())
    }

    fn may_widen(&self, map: &ClusterMap) -> bool {
        // The usage audit of an earlier release could free the new chunks.
        self.files.supports(Feature::WidenedStripes)
            && self.files.tier().may_free()
            && self.keeper.store().epoch() == map.epoch
            && self.keeper.store().has_full_width()
            && self.obstacle(map).is_none()
    }

    /// Returns whether it has passed all stripes. One that fails does not hold up the others.
    async fn widen(&self, map: &ClusterMap) -> Result<bool, Failure> {
        if map.scheme.data() == 1 {
            return Ok(true);
        }
        let (table, lost) = (map.table(), self.keeper.lost_stripes());
        let mut walk = StripeWalk::new(&self.files).await?;
        let mut result: Result<bool, Failure> = Ok(true);
        while self.may_widen(map) {
            let Some((fs, mut stripes)) = walk.next().await? else { return result };
            stripes.retain(|it| {
                !lost.contains(&it.stripe)
                    && stripe_place(*it).is_ok_and(|place| place.widening_group(&table).is_some())
            });
            for batch in stripes.chunks(BATCH) {
                let _paused = self.progress.pause_moves().await;
                if !self.may_widen(map) {
                    return Ok(false);
                }
                let mut superseded = Superseded::new();
                let failed = self.rewrite_some(fs, batch.to_vec(), Purpose::Ordinary, &mut superseded).await;
                self.free(&mut superseded, true).await;
                for (_, error) in failed? {
                    if !matches!(error.downcast_ref(), Some(DataError::Lost(_))) {
                        result = Err(error);
                    }
                }
            }
        }
        Ok(false)
    }
}
