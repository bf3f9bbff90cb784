//! Tracks which lock owners used which open, and which opens are about to release their locks.
//!
//! The kernel names the owner of POSIX locks in the flush that close(2) waits for. flock and OFD locks end with
//! the release of their open, which the kernel sends in the background after the last close(2) has returned. A
//! flush does not show whether it is the last. So a lock request that meets a conflict waits briefly for the
//! release of recently flushed opens.

use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use types::{FileId, FsError};

/// Owners remembered at once; beyond, locks are refused.
const OWNERS_MAX: usize = 65_536;
/// How long after a flush the release of its open is expected, if that was the last descriptor.
const RELEASE_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
enum Closing {
    /// A descriptor was closed at this time. Others may remain.
    Flushed(Instant),
    /// The release has arrived, and the locks are being dropped.
    Releasing,
}

#[derive(Default)]
struct Table {
    /// The owners that may hold locks on a file, and the open that each used last.
    holders: HashMap<(FileId, u64), u64>,
    /// The owners that took locks through an open.
    through: HashMap<u64, HashSet<u64>>,
    /// By file, the opens with locks that have been flushed or are being released.
    closing: HashMap<FileId, HashMap<u64, Closing>>,
}

/// The owners that may hold locks.
#[derive(Default)]
pub(crate) struct Lockers {
    table: Mutex<Table>,
    released: Notify,
}

impl Lockers {
    /// An owner is about to take a lock through an open.
    pub(crate) fn note(&self, file: FileId, owner: u64, open: u64) -> Result<(), FsError> {
        let mut table = self.table.lock();
        if table.holders.len() >= OWNERS_MAX && !table.holders.contains_key(&(file, owner)) {
            return Err(FsError::NoSpace);
        }
        table.holders.insert((file, owner), open);
        table.through.entry(open).or_default().insert(owner);
        Ok(())
    }

    /// Whether the owner's locks on `file` will still be released by a later flush or release.
    pub(crate) fn knows(&self, file: FileId, owner: u64) -> bool {
        self.table.lock().holders.contains_key(&(file, owner))
    }

    /// `owner` closes a descriptor of `open`. Returns whether it may have POSIX locks to release.
    pub(crate) fn closes(&self, file: FileId, owner: u64, open: u64) -> bool {
        let mut table = self.table.lock();
        if let Some(owners) = table.through.get_mut(&open) {
            owners.remove(&owner);
        }
        table.holders.remove(&(file, owner)).is_some()
    }

    /// The flush of `open` is about to be answered, so its release may follow.
    pub(crate) fn flushed(&self, file: FileId, open: u64) {
        let mut table = self.table.lock();
        if table.through.get(&open).is_some_and(|owners| !owners.is_empty()) {
            table.closing.entry(file).or_default().insert(open, Closing::Flushed(Instant::now()));
        }
    }

    /// An open is released. Returns the owners whose locks end with it; call [`Self::ended`] afterwards.
    pub(crate) fn ends(&self, file: FileId, open: u64) -> Vec<u64> {
        let mut table = self.table.lock();
        let Some(owners) = table.through.remove(&open) else { return Vec::new() };
        // An owner is derived from the address of the kernel's open file, which a newer open may have by now.
        let is_ours = |owner: &u64| table.holders.get(&(file, *owner)) == Some(&open);
        let owners: Vec<u64> = owners.into_iter().filter(is_ours).collect();
        for owner in &owners {
            table.holders.remove(&(file, *owner));
        }
        table.closing.entry(file).or_default().insert(open, Closing::Releasing);
        owners
    }

    /// The locks of a released open are gone.
    pub(crate) fn ended(&self, file: FileId, open: u64) {
        let mut table = self.table.lock();
        let Some(opens) = table.closing.get_mut(&file) else { return };
        opens.remove(&open);
        if opens.is_empty() {
            table.closing.remove(&file);
        }
        self.released.notify_waiters();
    }

    /// The opens of `file`, other than `own`, whose last descriptor may have been closed.
    pub(crate) fn closing(&self, file: FileId, own: u64) -> Vec<u64> {
        let table = self.table.lock();
        let opens = table.closing.get(&file).into_iter().flatten();
        let is_recent =
            |state: &Closing| !matches!(state, Closing::Flushed(at) if at.elapsed() > RELEASE_DELAY);
        opens.filter(|(open, state)| **open != own && is_recent(state)).map(|(open, _)| *open).collect()
    }

    /// Waits for the releases among `opens` that have already arrived.
    pub(crate) async fn releases_in_progress(&self, file: FileId, opens: &[u64]) {
        self.wait(file, opens, None).await;
    }

    /// Waits until each of `opens` has released its locks, or evidently has another descriptor.
    pub(crate) async fn releases_expected(&self, file: FileId, opens: &[u64]) {
        self.wait(file, opens, Some(Instant::now() + RELEASE_DELAY)).await;
    }

    async fn wait(&self, file: FileId, opens: &[u64], limit: Option<Instant>) {
        for open in opens {
            loop {
                let released = self.released.notified();
                let state = self.table.lock().closing.get(&file).and_then(|opens| opens.get(open)).copied();
                match (state, limit) {
                    (Some(Closing::Releasing), _) => released.await,
                    (Some(Closing::Flushed(at)), Some(limit)) => {
                        let until = limit.min(at + RELEASE_DELAY);
                        if until <= Instant::now() {
                            break;
                        }
                        let _ = timeout_at(until, released).await;
                    }
                    _ => break,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileId = FileId { fs: types::FsId(1), ino: types::InodeId(2) };

    #[test]
    fn a_late_release_leaves_the_locks_of_a_newer_open() {
        let lockers = Lockers::default();
        // A process locks, closes, and locks again through another open.
        lockers.note(FILE, 7, 1).unwrap();
        assert!(lockers.closes(FILE, 7, 1));
        lockers.note(FILE, 7, 2).unwrap();
        assert!(lockers.ends(FILE, 1).is_empty());
        // The kernel reuses the owner of a flock for the next open.
        lockers.note(FILE, 8, 3).unwrap();
        assert!(!lockers.closes(FILE, 9, 3));
        lockers.note(FILE, 8, 4).unwrap();
        assert!(lockers.ends(FILE, 3).is_empty());
        assert_eq!(lockers.ends(FILE, 4), [8]);
        [1, 3, 4].into_iter().for_each(|open| lockers.ended(FILE, open));
        assert!(lockers.table.lock().closing.is_empty());
    }
}
