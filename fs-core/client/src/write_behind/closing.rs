//! The queue of new files that have been closed at the mount, but are still open and delegated at the daemon.

use super::WriteBehind;
use rpc::wire::STEPS_MAX;
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;
use vfs::OpenId;

/// How long a close waits for others.
const DELAY: Duration = Duration::from_millis(500);
/// Closes wait only after this many, each within `DELAY` of the one before.
const SERIES_MIN: u32 = 8;

#[derive(Default)]
pub(super) struct Queue {
    /// Each close with the time at which it is due. It stays until the daemon has answered.
    closes: Vec<(FileId, OpenId, Instant)>,
    /// The time of the latest close, and the length of its series.
    series: Option<(Instant, u32)>,
}

impl WriteBehind {
    /// Queues a close, if the file's delegation covers it. Returns whether it must be sent now.
    pub(crate) fn queue_close(&self, file: FileId, open: OpenId) -> Option<bool> {
        let (mut table, now) = (self.table.lock(), Instant::now());
        table.files.get(&file).filter(|of| of.needs_only_close(open))?;
        let queue = &mut table.closing;
        let earlier = queue.series.filter(|(last, _)| now < *last + DELAY).map_or(0, |(_, length)| length);
        queue.series = Some((now, earlier.saturating_add(1)));
        if queue.closes.is_empty() {
            self.news.notify_one();
        }
        queue.closes.push((file, open, now + DELAY));
        Some(earlier < SERIES_MIN || queue.closes.len() >= STEPS_MAX)
    }

    /// All queued closes, if one of them is of `file`.
    pub(crate) fn closes_with(&self, file: FileId) -> Vec<(FileId, OpenId)> {
        let table = self.table.lock();
        let all = table.closing.closes.iter().map(|(file, open, _)| (*file, *open));
        if all.clone().any(|(queued, _)| queued == file) { all.collect() } else { Vec::new() }
    }

    pub(crate) fn dequeue_close(&self, open: OpenId) {
        self.table.lock().closing.closes.retain(|(_, queued, _)| *queued != open);
    }

    /// The files whose closes have become due, and whether any close is queued.
    pub(crate) fn due_closes(&self, now: Instant) -> (Vec<FileId>, bool) {
        let (mut table, mut files) = (self.table.lock(), Vec::new());
        for (file, _, due) in table.closing.closes.iter_mut().filter(|(.., due)| *due <= now) {
            *due = now + DELAY;
            files.push(*file);
        }
        (files, !table.closing.closes.is_empty())
    }
}
