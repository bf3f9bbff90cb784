//! The owner and group that the kernel has cached for each inode.
//!
//! The kernel refreshes an inode before it checks its mode, but not before it checks its owner (chmod, chown,
//! utimes, the sticky bit). After another client's chown it may thus still grant a former owner's requests.
//! This table shows whether such a decision was based on the current owner.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use types::{Attr, FileId};

/// How long after the kernel learns of a new owner a request may arrive that it checked against the old one.
const IN_TRANSIT: Duration = Duration::from_secs(2);

struct Cached {
    uid: u32,
    gid: u32,
    /// The change attribute, which orders concurrent replies.
    change: u64,
    /// The kernel's lookup count. The entry lives as long as the kernel's inode.
    lookups: u64,
    /// When the kernel last learned of another client's chown.
    replaced: Option<Instant>,
}

impl Cached {
    fn of(attr: &Attr) -> Cached {
        Cached { uid: attr.uid, gid: attr.gid, change: attr.change, lookups: 0, replaced: None }
    }

    fn has_owner_of(&self, attr: &Attr) -> bool {
        (self.uid, self.gid) == (attr.uid, attr.gid)
    }

    fn update(&mut self, attr: &Attr) {
        if attr.change < self.change {
            return;
        }
        if !self.has_owner_of(attr) {
            self.replaced = Some(Instant::now());
        }
        (self.uid, self.gid, self.change) = (attr.uid, attr.gid, attr.change);
    }

    fn is_settled(&self) -> bool {
        self.replaced.is_none_or(|at| at.elapsed() >= IN_TRANSIT)
    }
}

/// One entry for each inode in the kernel's cache.
pub(crate) struct Owners {
    root: FileId,
    inodes: Mutex<HashMap<FileId, Cached>>,
}

impl Owners {
    pub(crate) fn new(root: FileId) -> Owners {
        Owners { root, inodes: Mutex::default() }
    }

    fn inodes(&self) -> MutexGuard<'_, HashMap<FileId, Cached>> {
        self.inodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a reply that raises the kernel's lookup count.
    pub(crate) fn looked_up(&self, attr: &Attr) {
        let mut inodes = self.inodes();
        let cached = inodes.entry(attr.file).or_insert_with(|| Cached::of(attr));
        cached.update(attr);
        cached.lookups += 1;
    }

    /// Records the reply to a getattr.
    pub(crate) fn refreshed(&self, attr: &Attr) {
        let mut inodes = self.inodes();
        if let Some(cached) = inodes.get_mut(&attr.file) {
            cached.update(attr);
        } else if attr.file == self.root {
            inodes.insert(attr.file, Cached::of(attr));
        }
    }

    /// Records the reply to a setattr. The kernel holds the inode's lock, so no other request is in transit.
    pub(crate) fn set(&self, attr: &Attr) {
        self.refreshed(attr);
        if let Some(cached) = self.inodes().get_mut(&attr.file).filter(|cached| cached.has_owner_of(attr)) {
            cached.replaced = None;
        }
    }

    pub(crate) fn forget(&self, file: FileId, lookups: u64) {
        let mut inodes = self.inodes();
        let Some(cached) = inodes.get_mut(&file) else { return };
        cached.lookups = cached.lookups.saturating_sub(lookups);
        if cached.lookups == 0 && file != self.root {
            inodes.remove(&file);
        }
    }

    /// Whether a request that arrives now was checked against the owner and group in `current`.
    pub(crate) fn is_current(&self, current: &Attr) -> bool {
        self.inodes()
            .get(&current.file)
            .is_some_and(|cached| cached.has_owner_of(current) && cached.is_settled())
    }

    /// The group against which a request that arrives now was checked, if that is certain.
    pub(crate) fn group(&self, file: FileId) -> Option<u32> {
        self.inodes().get(&file).filter(|cached| cached.is_settled()).map(|cached| cached.gid)
    }
}
