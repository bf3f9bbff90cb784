//! Keeps the kernel's handling of asynchronous direct appends from changing data.
//!
//! The server puts each append at the file's true end, so the kernel's offset only says how large the kernel believes
//! the file to be. Two things that the kernel does rely on that offset:
//!
//! - It sends all parts of a large write at once, and several threads receive them. Here they take turns by offset.
//! - After a failure it truncates the file to that offset, which would remove the appends of other mounts.

use crate::arrivals::Arrivals;
use crate::head::Head;
use crate::pages::Pages;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::FileId;
use vfs::OpenId;

/// How many polls a part at an unexpected offset waits for an earlier one to be received. Polls are counted instead of
/// time, because a pause of the whole process must not end the wait.
const GAP_POLLS: u32 = 50;
/// The limit instead of [`GAP_POLLS`] while an earlier request is known to be missing. The append then fails.
const MISSING_REQUEST_POLLS: u32 = 10_000;
/// A request that was missing for this long before a part arrived belongs to another write.
const MISSING_REQUEST_AGE_MAX: Duration = Duration::from_secs(10);
/// The kernel's truncate follows the failure at once. A later one is the program's own.
const ROLLBACK_WINDOW: Duration = Duration::from_secs(2);
/// A request of this length may be one part of a larger write.
const PART_BYTES_MIN: u32 = 1020 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The appends to one open file. All offsets are the kernel's.
#[derive(Default)]
pub(crate) struct Appends {
    /// The number of each request, and its offset.
    pending: Vec<(u64, u64)>,
    /// The lowest offset since none was pending.
    first: u64,
    /// The end of the last append, or of a later write beyond it.
    pub(crate) written_end: u64,
    /// The open of the last append, if that has failed, and when its last part ended.
    failed: Option<(OpenId, Instant)>,
    /// The highest number of a request that has failed. A part that arrives later with a lower number fails too.
    failed_request: u64,
    /// Whether the kernel may have split an append.
    has_parts: bool,
    /// As `failed`, if the file `has_parts`. Later requests keep it, since they may belong to the same write.
    failed_part: Option<(OpenId, Instant)>,
}

impl Appends {
    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a truncate may be the kernel's attempt to undo a failed append. It makes only one.
    pub(crate) fn may_be_rollback(&mut self, open: OpenId, size: u64) -> bool {
        let is_recent = |(failed, at): (OpenId, Instant)| failed == open && at.elapsed() < ROLLBACK_WINDOW;
        let (whole, part) = (self.failed.take(), self.failed_part.take());
        // No request says where a write of several parts began.
        (whole.is_some_and(is_recent) && size == self.first) || part.is_some_and(is_recent)
    }
}

/// An append in progress. It has failed if it is dropped before [`Self::succeed`].
pub(crate) struct Append {
    pages: Arc<Pages>,
    file: FileId,
    unfinished: Option<OpenId>,
    offset: u64,
    arrivals: Arc<Arrivals>,
    /// The kernel's number of the request.
    number: u64,
}

impl Append {
    pub(crate) fn begin(
        head: &Head,
        number: u64,
        file: FileId,
        open: OpenId,
        offset: u64,
        length: u32,
    ) -> Append {
        let (pages, arrivals) = (head.pages.clone(), head.arrivals.clone());
        pages.with_appends(file, |appends, _| {
            if appends.pending.is_empty() && number > appends.failed_request {
                (appends.first, appends.failed) = (offset, None);
            }
            appends.first = appends.first.min(offset);
            if offset < appends.written_end {
                // Another client has truncated the file.
                appends.written_end = 0;
            }
            appends.has_parts |= length >= PART_BYTES_MIN;
            appends.pending.push((number, offset));
        });
        Append { pages, file, unfinished: Some(open), offset, arrivals, number }
    }

    /// Waits for the earlier parts of the same write. Returns false if one has failed or stays missing.
    pub(crate) async fn turn(&self) -> bool {
        let (mut polls, now) = (0, Instant::now());
        let since = now.checked_sub(MISSING_REQUEST_AGE_MAX).unwrap_or(now);
        loop {
            // This comes first, because an earlier part is pending once its request has arrived.
            let waits_for_gap = polls < GAP_POLLS || self.arrivals.lacks_one_before(self.number, since);
            let state = self.pages.with_appends(self.file, |appends, size| {
                // A later request at a lower offset belongs to another write, and may be waiting for this one.
                let is_next = appends
                    .pending
                    .iter()
                    .all(|&(number, offset)| offset >= self.offset || number > self.number);
                (appends.failed.is_some(), is_next, self.offset <= size || self.offset == appends.written_end)
            });
            match state {
                Some((true, ..)) => return false,
                Some((_, false, _)) => polls = 0,
                Some((_, _, false)) if waits_for_gap && polls == MISSING_REQUEST_POLLS => return false,
                Some((_, _, false)) if waits_for_gap => polls += 1,
                _ => return true,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn succeed(mut self) {
        self.unfinished.take();
    }
}

impl Drop for Append {
    fn drop(&mut self) {
        self.pages.with_appends(self.file, |appends, _| {
            appends.pending.retain(|(number, _)| *number != self.number);
            if self.unfinished.is_some() {
                appends.failed_request = appends.failed_request.max(self.number);
            }
            appends.failed = self.unfinished.map(|open| (open, Instant::now())).or(appends.failed);
            appends.failed_part = appends.failed.filter(|_| appends.has_parts).or(appends.failed_part);
        });
    }
}
