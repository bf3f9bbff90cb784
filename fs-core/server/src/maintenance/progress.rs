//! Statistics of background work: progress since startup and the remaining backlog.

use super::OnDrives;
use super::scrub::{ScrubReport, Scrubbed};
use crate::{Frontend, Shards, Stripes};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use types::FsError;

/// Counters of all background work.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) freed: AtomicU64,
    /// Whether the last attempt to free garbage failed.
    pub(crate) freeing_fails: AtomicBool,
    pub(crate) folded: AtomicU64,
    pub(crate) cleaned: AtomicU64,
    pub(crate) check: Mutex<Checks>,
    pub(crate) scrubbed: Mutex<Scrubbed>,
}

/// Results of the usage audit since startup.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Checks {
    /// Completed passes.
    pub passes: u64,
    /// Wrong usage counters found, over all passes.
    pub differences: u64,
    /// Orphan and missing chunks found in the last pass; `None` if the drives could not be queried.
    pub drives: Option<OnDrives>,
}

/// Space usage of files. Bytes on drives include headers, padding and parity, as if all drives were
/// available.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Taken {
    /// Bytes on drives of live stripes.
    pub live: u64,
    /// Bytes of data in these stripes that no file refers to.
    pub dead: u64,
    /// Bytes on drives of stripes that are to be freed.
    pub garbage: u64,
    /// Bytes of file data stored inline in the metadata and waiting to be destaged.
    pub unfolded: u64,
}

/// Background work done since startup, in bytes unless stated otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Background {
    /// Bytes on drives of stripes that were freed.
    pub freed: u64,
    /// Bytes of file data destaged to stripes.
    pub folded: u64,
    /// Bytes that compaction moved out of mostly dead stripes.
    pub cleaned: u64,
    /// Results of the usage audit.
    pub checks: Checks,
    /// Results of scrubbing.
    pub scrubbed: ScrubReport,
}

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Space usage of files, including every change acknowledged before the call.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    pub async fn taken(&self) -> Result<Taken, FsError> {
        self.with_ledger(|sums| {
            let total = &sums.total;
            Taken {
                live: total.stored,
                dead: total.data.saturating_sub(total.live),
                garbage: total.garbage_stored,
                unfolded: total.unfolded_bytes,
            }
        })
        .await
    }

    /// Statistics of background work.
    #[must_use]
    pub fn background(&self) -> Background {
        let progress = &self.0.progress;
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let checks = *progress.check.lock();
        let scrubbed = progress.scrubbed.lock().report();
        Background {
            freed: get(&progress.freed),
            folded: get(&progress.folded),
            cleaned: get(&progress.cleaned),
            checks,
            scrubbed,
        }
    }
}
