//! Counts how many bytes survive how many more failures, when `status` asks and some stripes lack chunks.

use super::stripes::failures_left;
use super::{LostStripes, MapKeeper, StripeWalk, Worker};
use crate::refill::Cursor;
use frontend::Frontend;
use placement::ClusterMap;
use std::collections::BTreeSet;
use std::time::Instant;
use types::{DriveId, FsError};

/// A census is followed by a pause this many times as long.
const REST_FACTOR: u32 = 10;

/// Bytes of data in live stripes.
#[derive(Clone)]
pub struct Census {
    /// Indexed by the further failures that they survive.
    pub by_failures_left: Vec<u64>,
    /// In stripes that lack too many chunks, or are known to be damaged beyond repair.
    pub unreadable: u64,
}

impl Worker {
    pub(super) async fn take_censuses(&self) {
        loop {
            self.progress.census_wanted.notified().await;
            let start = Instant::now();
            self.progress.census.send_replace(self.census().await.ok());
            tokio::time::sleep(start.elapsed() * REST_FACTOR).await;
        }
    }

    async fn census(&self) -> Result<Census, FsError> {
        let (map, serving) = (self.keeper.store().map(), self.keeper.serving());
        let cursor = self.progress.cursor.lock().clone();
        let lost = self.progress.known_lost.lock().clone();
        count(&self.files, &map, &serving, &lost, cursor.as_deref()).await
    }
}

/// The census as it would be if only the drives in `serving` answered.
#[env::boxed]
pub async fn census(
    files: &Frontend,
    map: &ClusterMap,
    serving: &BTreeSet<DriveId>,
    lost: &LostStripes,
) -> Result<Census, FsError> {
    count(files, map, serving, lost, None).await
}

/// Whether all live stripes are readable although some rows lack more cells than parity covers, as after the lost
/// files have been deleted. The missing drives can be given up then.
#[env::boxed]
pub async fn is_readable_beyond_parity(files: &Frontend, keeper: &dyn MapKeeper) -> bool {
    let (map, serving) = (keeper.store().map(), keeper.serving());
    map.margin(|drive| serving.contains(&drive)) < 0
        && count(files, &map, &serving, &LostStripes::new(), None)
            .await
            .is_ok_and(|census| census.unreadable == 0)
        && keeper.serving() == serving
}

async fn count(
    files: &Frontend,
    map: &ClusterMap,
    serving: &BTreeSet<DriveId>,
    lost: &LostStripes,
    cursor: Option<&Cursor>,
) -> Result<Census, FsError> {
    let mut census = Census { by_failures_left: vec![0; map.scheme.parity() + 1], unreadable: 0 };
    let mut walk = StripeWalk::new(files).await?;
    while let Some((fs, stripes)) = walk.next().await? {
        for stripe in stripes {
            let is_rebuilt = |cell| cursor.is_some_and(|cursor| cursor.has_passed(fs, &stripe, cell));
            let Some(left) = failures_left(map, &stripe, serving, is_rebuilt) else { continue };
            // Its cells count as complete without it.
            let left = if lost.contains(&stripe.stripe) { -1 } else { left };
            // Its drives are all in one node.
            let is_local = map.table_of(stripe.group).is_some_and(|table| table.per_drive);
            match usize::try_from(if is_local { left.min(0) } else { left }) {
                Ok(left) => {
                    let bytes = &mut census.by_failures_left;
                    bytes.resize(bytes.len().max(left + 1), 0);
                    bytes[left] += u64::from(stripe.length);
                }
                Err(_) => census.unreadable += u64::from(stripe.length),
            }
        }
    }
    Ok(census)
}
