//! The owner, group, permission bits and ACL that the kernel has cached for each inode.
//!
//! The kernel does not refresh an inode before it checks its owner, and it silently drops a refreshing reply
//! that overlaps a write. After another client's chown or chmod it may thus decide on the old values, for an
//! unknown time. This table shows whether a decision was certainly based on the current ones.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use types::{Acl, Attr, FileId};

/// The bits that decide access. A write may clear the others, setuid and setgid.
const ACCESS_BITS: u16 = 0o1777;

struct Cached {
    uid: u32,
    gid: u32,
    mode: u16,
    acl: Option<Arc<Acl>>,
    /// Whether the kernel sees the ACL exactly.
    is_posix: bool,
    /// The change attribute, which orders concurrent replies.
    change: u64,
    /// The kernel's lookup count. The entry lives as long as the kernel's inode.
    lookups: u64,
    /// Another client has changed the values, and no reply that the kernel cannot drop has carried them since.
    is_uncertain: bool,
}

impl Cached {
    fn of(attr: &Attr) -> Cached {
        let (uid, gid, mode) = (attr.uid, attr.gid, attr.mode.0 & ACCESS_BITS);
        let (acl, is_posix) = (attr.acl.clone(), crate::ops::acl::is_posix(attr));
        Cached { uid, gid, mode, acl, is_posix, change: attr.change, lookups: 0, is_uncertain: false }
    }

    fn matches(&self, attr: &Attr) -> bool {
        (self.uid, self.gid, self.mode) == (attr.uid, attr.gid, attr.mode.0 & ACCESS_BITS)
            && self.acl == attr.acl
    }

    fn update(&mut self, attr: &Attr) {
        if attr.change >= self.change {
            let is_uncertain = self.is_uncertain || !self.matches(attr);
            *self = Cached { lookups: self.lookups, is_uncertain, ..Cached::of(attr) };
        }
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
        if attr.file.fs != self.root.fs {
            crate::snapshot_nodes::looked_up(attr.file);
        }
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

    /// Records the reply to a setattr. The kernel holds the inode's lock, and always applies it.
    pub(crate) fn set(&self, attr: &Attr) {
        self.refreshed(attr);
        if let Some(cached) = self.inodes().get_mut(&attr.file).filter(|cached| cached.matches(attr)) {
            cached.is_uncertain = false;
        }
    }

    pub(crate) fn forget(&self, file: FileId, lookups: u64) {
        if file.fs != self.root.fs {
            crate::snapshot_nodes::forget(file, lookups);
        }
        let mut inodes = self.inodes();
        let Some(cached) = inodes.get_mut(&file) else { return };
        cached.lookups = cached.lookups.saturating_sub(lookups);
        if cached.lookups == 0 && file != self.root {
            inodes.remove(&file);
        }
    }

    /// Whether the kernel checks requests against the owner, group and mode in `current`.
    pub(crate) fn is_current(&self, current: &Attr) -> bool {
        self.inodes().get(&current.file).is_some_and(|cached| cached.matches(current) && !cached.is_uncertain)
    }

    pub(crate) fn has_no_acl(&self, file: FileId) -> bool {
        self.inodes().get(&file).is_some_and(|cached| cached.acl.is_none())
    }

    /// Whether the kernel may have cached another ACL than that in `current`.
    pub(crate) fn has_other_acl(&self, current: &Attr) -> bool {
        let differs =
            |cached: &Cached| cached.acl != current.acl || (cached.acl.is_some() && !cached.matches(current));
        self.inodes().get(&current.file).is_some_and(differs)
    }

    /// Whether the kernel's view of the ACL may allow more than the ACL does.
    pub(crate) fn server_decides(&self, file: FileId) -> bool {
        self.inodes().get(&file).is_some_and(|cached| !cached.is_posix)
    }

    /// The group against which the kernel checks requests, if that is certain.
    pub(crate) fn group(&self, file: FileId) -> Option<u32> {
        self.inodes().get(&file).filter(|cached| !cached.is_uncertain).map(|cached| cached.gid)
    }
}
