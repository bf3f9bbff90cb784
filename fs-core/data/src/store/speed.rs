//! Compares the drives with each other: which are slow, and which hang. A machine that is busy slows all of them.

use super::{Inner, StripeStore, View, WRITE_DEADLINE};
use drive::{ChunkKey, DriveReply, DriveRequest};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::DriveId;

/// A drive is slow if its writes take this many times as long as the median drive's, and this much longer.
const SLOW_FACTOR: u32 = 4;
const SLOW_MARGIN: Duration = Duration::from_millis(50);
/// How long a comparison is used.
const FRESH: Duration = Duration::from_millis(100);
/// If the median drive's writes take longer, the machines are overloaded and no drive is blamed.
const OVERLOADED: Duration = Duration::from_secs(1);

/// The last comparison.
#[derive(Default)]
pub(super) struct SlowDrives {
    compared: Option<Instant>,
    drives: Arc<BTreeSet<DriveId>>,
}

/// The lower of the middle values.
pub(super) fn median(times: impl Iterator<Item = Duration>) -> Option<Duration> {
    let mut times: Vec<Duration> = times.collect();
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) / 2).copied()
}

impl Inner {
    /// The drives that writers should go around. There are none once space is short: reservations count on all drives.
    pub(super) fn slow_drives(&self, view: &View) -> Arc<BTreeSet<DriveId>> {
        let mut slow = self.slow.lock();
        if slow.compared.is_none_or(|at| at.elapsed() >= FRESH) {
            let times =
                || view.drives.values().filter_map(|it| Some((it.id, it.health.recent_write_time()?)));
            let usual = median(times().map(|(_, time)| time)).filter(|_| !self.space.lock().is_short());
            let limit = usual.map_or(Duration::MAX, |usual| (usual * SLOW_FACTOR).max(usual + SLOW_MARGIN));
            let drives = times().filter(|(_, time)| *time > limit).map(|(id, _)| id).collect();
            *slow = SlowDrives { compared: Some(Instant::now()), drives: Arc::new(drives) };
        }
        slow.drives.clone()
    }
}

impl StripeStore {
    /// The drives with a write that has passed its deadline and has still not ended.
    #[must_use]
    pub fn hung_drives(&self) -> BTreeSet<DriveId> {
        self.inner.view().drives.values().filter(|drive| drive.health.hangs()).map(|drive| drive.id).collect()
    }

    /// Whether a drive can still read one of its chunks from the device.
    #[env::boxed]
    pub async fn answers_reads(&self, id: DriveId) -> bool {
        let Ok(drive) = self.inner.drive(id) else { return false };
        let Ok(listed) = drive.list(ChunkKey::FIRST, 1).await else { return false };
        let Some(key) = listed.first().map(|chunk| chunk.key) else { return false };
        let found = drive.call(DriveRequest::Verify { key }, WRITE_DEADLINE).await;
        matches!(
            found,
            Ok(DriveReply::Whole(_)) | Err(drive::DriveError::NotFound | drive::DriveError::Corrupt(_))
        )
    }

    /// Whether most drives are slow, so that one that hangs may only be the busiest.
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        let view = self.inner.view();
        let times = view.drives.values().filter_map(|drive| {
            if drive.health.hangs() { Some(Duration::MAX) } else { drive.health.write_time() }
        });
        median(times).is_some_and(|usual| usual > OVERLOADED)
    }
}
