//! Statistics of background work: progress since startup and the remaining backlog.

use super::Maintenance;
use super::OnDrives;
use super::scrub::{ScrubReport, Scrubbed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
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
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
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
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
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

impl Maintenance<'_> {
    /// Space usage of files, including every change acknowledged before the call.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn used_space(&self) -> Result<Taken, FsError> {
        let total = self.core.peers().total_usage().await?;
        Ok(Taken {
            live: total.stored,
            dead: total.data.saturating_sub(total.live),
            garbage: total.garbage_stored,
            unfolded: total.unfolded_bytes,
        })
    }

    /// Statistics of background work, over all owners.
    #[must_use]
    pub fn background(self) -> Background {
        self.core
            .peers()
            .with_reports(self.state.progress.report(), |sum, report| sum.plus(&report.background))
    }
}

impl Progress {
    pub(crate) fn report(&self) -> Background {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let checks = *self.check.lock();
        let scrubbed = self.scrubbed.lock().report();
        Background {
            freed: get(&self.freed),
            folded: get(&self.folded),
            cleaned: get(&self.cleaned),
            checks,
            scrubbed,
        }
    }
}

impl Background {
    /// The work of two owners together. A pass counts when both have made it.
    fn plus(self, other: &Background) -> Background {
        let Background { freed, folded, cleaned, checks, scrubbed } = self;
        Background {
            freed: freed + other.freed,
            folded: folded + other.folded,
            cleaned: cleaned + other.cleaned,
            checks: Checks {
                passes: checks.passes.min(other.checks.passes),
                differences: checks.differences + other.checks.differences,
                drives: OnDrives::sum(checks.drives, other.checks.drives),
            },
            scrubbed: ScrubReport {
                bytes: scrubbed.bytes + other.scrubbed.bytes,
                left: scrubbed.left + other.scrubbed.left,
                lost: scrubbed.lost + other.scrubbed.lost,
                whole: scrubbed.whole.min(other.scrubbed.whole),
            },
        }
    }
}
