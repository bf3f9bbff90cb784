//! The background jobs that keep failing. The daemon raises an alert for each, and commands stop waiting for them.

use super::Maintenance;
use std::collections::BTreeMap;
use std::time::Duration;
use types::FsId;

/// A job is reported when its attempts have failed for this long, which is longer than a fail-over.
const REPORT_AFTER: Duration = Duration::from_secs(60);

/// A background job whose last attempt has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobFailure {
    /// What the job does, as a noun.
    pub job: &'static str,
    /// Its filesystem, unless it works on all.
    pub fs: Option<FsId>,
    /// The last error.
    pub error: String,
    /// The first and the last failure since the last success, on the monotonic clock.
    first: Duration,
    last: Duration,
}

pub(super) type Failures = parking_lot::Mutex<BTreeMap<(&'static str, Option<FsId>), JobFailure>>;

impl Maintenance<'_> {
    /// Records how an attempt of a background job has ended.
    pub fn note_outcome(self, job: &'static str, fs: Option<FsId>, error: Option<impl ToString>) {
        let mut all = self.state.failures.lock();
        let old = all.remove(&(job, fs));
        if let Some(error) = error {
            let last = self.core.clock.monotonic();
            let first = old.map_or(last, |old| old.first);
            all.insert((job, fs), JobFailure { job, fs, error: error.to_string(), first, last });
        }
    }

    /// This owner's jobs that keep failing. Their filesystems may have been deleted since.
    #[must_use]
    pub fn failing_jobs(self) -> Vec<JobFailure> {
        let all = self.state.failures.lock();
        all.values().filter(|it| it.last >= it.first + REPORT_AFTER).cloned().collect()
    }
}
