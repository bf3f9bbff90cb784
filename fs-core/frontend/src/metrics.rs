//! Counters of this process, for the daemon's metrics.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Calls of mounts, which the server counts.
pub static MOUNT_CALLS: AtomicU64 = AtomicU64::new(0);
/// Calls of head sessions, which the server counts.
pub static HEAD_CALLS: AtomicU64 = AtomicU64::new(0);
pub(crate) static COMMANDS: AtomicU64 = AtomicU64::new(0);
pub(crate) static BATCHES: AtomicU64 = AtomicU64::new(0);
pub(crate) static BATCH_CHANGES: AtomicU64 = AtomicU64::new(0);
pub(crate) static REFUSED_BATCHES: AtomicU64 = AtomicU64::new(0);
/// When the latest batch was refused, and a sentence that says where and why.
pub static LAST_REFUSED_BATCH: Mutex<Option<(Instant, String)>> = Mutex::new(None);

/// The name, help text and value of each counter.
#[must_use]
pub fn samples() -> [(&'static str, &'static str, u64); 6] {
    [
        ("plexus_mount_calls_total", "Calls of FUSE mounts, without polls for callbacks.", &MOUNT_CALLS),
        ("plexus_head_calls_total", "Calls of the NFS, SMB and S3 servers, without polls.", &HEAD_CALLS),
        ("plexus_metadata_commands_total", "Commands submitted to the metadata shards.", &COMMANDS),
        ("plexus_write_behind_batches_total", "Batches of buffered changes that were applied.", &BATCHES),
        ("plexus_write_behind_changes_total", "Changes in applied batches.", &BATCH_CHANGES),
        (
            "plexus_write_behind_refused_total",
            "Batches that were refused, and so are lost.",
            &REFUSED_BATCHES,
        ),
    ]
    .map(|(name, help, counter)| (name, help, counter.load(Ordering::Relaxed)))
}
