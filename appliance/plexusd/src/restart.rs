//! Restarts the daemon in place.
//!
//! A shard stops when its metadata store meets a disk error, and only a new run reopens the store once the
//! disk has recovered. Clients see the restart as a pause.

use drive::headroom::Headroom;
use node::bays::OpenDrive;
use node::drives::DriveManager;
use node::shards::replica_status;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// The interval of the checks, and how many in a row must agree.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS: u32 = 3;
/// The shortest run, however soon a store fails.
const RUN_MIN: Duration = Duration::from_secs(10);
/// A store that ran out of space is reopened when this fraction of the headroom is free: enough for a few
/// tables.
const HEADROOM_DIVISOR: u64 = 2;

/// Replaces this process by a new run with the same process id, and returns only on failure. Nothing is
/// drained: threads may hang in the failed store, and all that was acknowledged is in the log.
pub(crate) fn exec_self() -> io::Error {
    let mut arguments = std::env::args_os();
    let mut next = Command::new(std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into()));
    if let Some(name) = arguments.next() {
        next.arg0(name);
    }
    next.args(arguments).exec()
}

/// Completes when a restart is needed and can succeed.
pub(crate) async fn needed(drives: Arc<DriveManager>) {
    tokio::time::sleep(RUN_MIN).await;
    let mut seen = 0;
    while seen < POLLS {
        tokio::time::sleep(POLL_INTERVAL).await;
        let stopped = replica_status(drives.shards()).is_none();
        seen = if stopped && failed_store_can_reopen(&drives).await { seen + 1 } else { 0 };
    }
}

/// Whether a metadata store has failed on a drive that works and has space.
async fn failed_store_can_reopen(drives: &DriveManager) -> bool {
    let current = drives.current();
    let failed = |(open, _): &(Arc<OpenDrive>, Headroom)| open.map.has_failed();
    let failed: Vec<(Arc<OpenDrive>, Headroom)> = current.store_drives().filter(failed).collect();
    if failed.is_empty() {
        return false;
    }
    // A file system may take minutes to answer.
    let is_enough = |headroom: &Headroom| {
        headroom.left().is_ok_and(|left| left.bytes >= headroom.whole / HEADROOM_DIVISOR)
    };
    let has_space = move || failed.iter().any(|(_, headroom)| is_enough(headroom));
    tokio::task::spawn_blocking(has_space).await.unwrap_or(false)
}
