//! Watches the shards' log and metadata store replicas, and moves a failed one at once if a drive can take
//! it.

use crate::drives::{DriveManager, Watchdog};
use crate::headrooms::Headrooms;
use crate::shards::replica_status_changed;
use std::sync::Arc;
use std::time::Duration;

/// The interval of checks for drive failures that the shards do not notice.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The wait for the watchdog's decision is bounded, so that a drive that is always late cannot hold up a repair.
const WATCHDOG_POLLS: u32 = 16;
const WATCHDOG_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// [`run`], beside a thread that withdraws hung and full drives from the metadata.
#[env::boxed]
pub async fn run_with_watchdog(drives: Arc<DriveManager>, headrooms: Arc<Headrooms>) {
    let _running = Watchdog::start(drives.clone(), headrooms);
    run(drives).await;
}

/// Runs until the task is aborted, which is safe at any point.
#[env::boxed]
pub async fn run(drives: Arc<DriveManager>) {
    loop {
        // Subscribe before the check, so that no change during it is missed.
        let changed = replica_status_changed(drives.shards());
        let mut polls = 0;
        while polls < WATCHDOG_POLLS && drives.awaits_watchdog() {
            polls += 1;
            tokio::time::sleep(WATCHDOG_POLL_INTERVAL).await;
        }
        follow_drives(&drives).await;
        tokio::select! {
            biased;
            () = changed => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn follow_drives(drives: &DriveManager) {
    if let Err(error) = drives.readmit_drives().await {
        tracing::error!(%error, "a drive that works again could not take its metadata replicas back");
    }
    if let Err(error) = drives.move_failed_replicas().await {
        tracing::error!(%error, "failed metadata replicas could not be moved");
    }
    if let Err(error) = drives.settle_replicas().await {
        tracing::error!(%error, "the metadata replicas could not follow the drives and the protection");
    }
}
