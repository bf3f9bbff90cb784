//! When only another life of the daemon goes on: some shard has stopped, as the map of a drive has met an error of its disk, which
//! has got over it. Clients take a restart for a pause.

use drive::headroom::Headroom;
use node::bays::OpenDrive;
use node::drives::DriveManager;
use node::shards::replica_status;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// How often it is looked, and how often in a row it has to be so.
const LOOK: Duration = Duration::from_secs(1);
const LOOKS: u32 = 3;
/// How long a life lasts at least, however soon its maps fail.
const LIFE: Duration = Duration::from_secs(10);
/// Which part of the headroom must be left of a file system before a map is opened again that found it full: a few tables.
const LEFT_PART: u64 = 2;

/// Becomes another life of the daemon, under the same number. Nothing is drained: threads may hang in what has failed, and
/// whatever was acknowledged is in the log. Comes back only with why it cannot.
pub(crate) fn begin() -> io::Error {
    let mut arguments = std::env::args_os();
    let mut next = Command::new(std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into()));
    if let Some(name) = arguments.next() {
        next.arg0(name);
    }
    next.args(arguments).exec()
}

/// Ends when another life is needed, and can begin.
pub(crate) async fn needed(drives: Arc<DriveManager>) {
    tokio::time::sleep(LIFE).await;
    let mut seen = 0;
    while seen < LOOKS {
        tokio::time::sleep(LOOK).await;
        let stopped = replica_status(drives.shards()).is_none();
        seen = if stopped && one_has_got_over_it(&drives).await { seen + 1 } else { 0 };
    }
}

/// Whether a map has failed, and its drive serves and has space.
async fn one_has_got_over_it(drives: &DriveManager) -> bool {
    let current = drives.current();
    let failed = |(open, _): &(Arc<OpenDrive>, Headroom)| open.map.has_failed();
    let failed: Vec<(Arc<OpenDrive>, Headroom)> = current.store_drives().filter(failed).collect();
    if failed.is_empty() {
        return false;
    }
    // A file system may take minutes to answer.
    let is_enough =
        |headroom: &Headroom| headroom.left().is_ok_and(|left| left.bytes >= headroom.whole / LEFT_PART);
    let has_space = move || failed.iter().any(|(_, headroom)| is_enough(headroom));
    tokio::task::spawn_blocking(has_space).await.unwrap_or(false)
}
