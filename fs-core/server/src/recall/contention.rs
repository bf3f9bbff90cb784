//! Tracks contended inodes, which are not leased for a while: the entries of directories that several mounts
//! work in at once, and the attributes of files that several mounts use while one client writes them.
//!
//! A kernel invalidates an entry only under its directory's lock. Two mounts that each remove or rename an
//! entry that the other has just looked up in the same directory wait for each other's kernel until the
//! leases expire. With this tracking that happens once, not for every name.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;

/// How long an inode counts as contended after a change conflicted with another client's lease.
const CALM: Duration = Duration::from_secs(10);
/// Maximum number of tracked inodes. Further ones are still leased, and changes wait for their recall.
const INODES_MAX: usize = 4096;
/// The least time between two scans of a full table for expired entries.
const SCAN_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct ContentionTracker(Mutex<Table>);

#[derive(Default)]
struct Table {
    until: HashMap<FileId, Instant>,
    scanned: Option<Instant>,
}

impl ContentionTracker {
    /// Records that a change to `file` conflicts with another client's lease.
    pub(crate) fn note(&self, file: FileId) {
        let now = Instant::now();
        let mut table = self.0.lock();
        let Table { until, scanned } = &mut *table;
        if until.len() >= INODES_MAX && scanned.is_none_or(|at| now >= at + SCAN_PAUSE) {
            *scanned = Some(now);
            until.retain(|_, until| *until > now);
        }
        if until.len() < INODES_MAX || until.contains_key(&file) {
            until.insert(file, now + CALM);
        }
    }

    /// Whether `file` had such a conflict within `CALM`.
    pub(crate) fn has(&self, file: FileId) -> bool {
        self.0.lock().until.get(&file).is_some_and(|until| *until > Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{FsId, InodeId};

    #[tokio::test(start_paused = true)]
    async fn contention_on_a_directory_expires() {
        let shared = ContentionTracker::default();
        let dir = |number| FileId { fs: FsId(1), ino: InodeId(number) };
        shared.note(dir(1));
        assert!(shared.has(dir(1)) && !shared.has(dir(2)));
        tokio::time::advance(CALM).await;
        assert!(!shared.has(dir(1)));
        (0..2 * INODES_MAX as u64).for_each(|number| shared.note(dir(number)));
        assert_eq!(shared.0.lock().until.len(), INODES_MAX);
        tokio::time::advance(CALM).await;
        shared.note(dir(7));
        assert_eq!(shared.0.lock().until.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_is_not_scanned_for_each_conflict() {
        let tracker = ContentionTracker::default();
        let dir = |number| FileId { fs: FsId(1), ino: InodeId(number) };
        (1..=INODES_MAX as u64).for_each(|number| tracker.note(dir(number)));
        tokio::time::advance(CALM - SCAN_PAUSE / 2).await;
        for entries in [INODES_MAX, INODES_MAX, 1] {
            tracker.note(dir(0));
            assert_eq!(tracker.0.lock().until.len(), entries);
            tokio::time::advance(SCAN_PAUSE / 2).await;
        }
    }
}
