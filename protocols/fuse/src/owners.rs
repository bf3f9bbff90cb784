//! The owner, group, permission bits and ACL that the kernel has cached for each inode.
//!
//! The kernel does not refresh an inode before it checks its owner, and it silently drops a refreshing reply
//! that overlaps a write. After another client's chown or chmod it may thus decide on the old values, for an
//! unknown time. This table shows whether a decision was certainly based on the current ones.

use crate::idmap::KernelOwner;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use types::{Acl, Attr, FileId, Flags};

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
    /// The DOS attribute, which is part of the view of an idmapped mount.
    is_read_only: bool,
    owner: KernelOwner,
    /// The opens for writing, if the mount allows idmapping.
    writers: u32,
    /// The kernel may have an older ACL than `acl`.
    has_old_acl: bool,
    /// The least and the greatest size that the kernel may have. While the file is open, its page state has the current bounds.
    sizes: (u64, u64),
}

impl Cached {
    fn of(attr: &Attr) -> Cached {
        let (uid, gid, mode) = (attr.uid, attr.gid, attr.mode.0 & ACCESS_BITS);
        let (acl, is_posix) = (attr.acl.clone(), crate::ops::acl::is_posix(attr));
        let (is_read_only, owner) = (attr.flags.has(Flags::READ_ONLY), KernelOwner::new(uid));
        Cached {
            uid,
            gid,
            mode,
            acl,
            is_posix,
            change: attr.change,
            lookups: 0,
            is_uncertain: false,
            is_read_only,
            owner,
            writers: 0,
            has_old_acl: false,
            sizes: (attr.size, attr.size),
        }
    }

    fn matches(&self, attr: &Attr) -> bool {
        (self.uid, self.gid, self.mode) == (attr.uid, attr.gid, attr.mode.0 & ACCESS_BITS)
            && self.acl == attr.acl
    }

    fn update(&mut self, attr: &Attr) {
        self.owner.send(attr.uid, self.writers > 0 || attr.change < self.change);
        self.sizes = (self.sizes.0.min(attr.size), self.sizes.1.max(attr.size));
        if attr.change >= self.change {
            let is_uncertain = self.is_uncertain || !self.matches(attr);
            let (lookups, writers, owner) = (self.lookups, self.writers, self.owner.clone());
            let (has_old_acl, sizes) = (self.has_old_acl, self.sizes);
            *self = Cached { lookups, is_uncertain, owner, writers, has_old_acl, sizes, ..Cached::of(attr) };
        }
    }

    /// Whether the kernel's view of the ACL in `current` differs from its view of the last one.
    fn has_other_acl(&self, current: &Attr) -> bool {
        let is_same = self.matches(current) && self.is_read_only == current.flags.has(Flags::READ_ONLY);
        self.acl != current.acl || (self.acl.is_some() && !is_same)
    }
}

/// One entry for each inode in the kernel's cache.
pub(crate) struct Owners {
    root: FileId,
    inodes: Mutex<HashMap<FileId, Cached>>,
    idmap: bool,
    /// Makes the kernel drop an inode's attributes and ACLs, without waiting.
    invalidate: Box<dyn Fn(FileId) + Send + Sync>,
}

impl Owners {
    pub(crate) fn new(root: FileId, idmap: bool, invalidate: Box<dyn Fn(FileId) + Send + Sync>) -> Owners {
        Owners { root, inodes: Mutex::default(), idmap, invalidate }
    }

    pub(crate) fn is_idmapped(&self) -> bool {
        self.idmap
    }

    /// Records the start or the end of an open for writing.
    pub(crate) fn count_writer(&self, file: FileId, change: i32) {
        if self.idmap
            && let Some(cached) = self.inodes.lock().get_mut(&file)
        {
            cached.writers = cached.writers.saturating_add_signed(change);
        }
    }

    /// Records a reply that raises the kernel's lookup count. Call before the reply.
    pub(crate) fn looked_up(&self, attr: &Attr) {
        let mut inodes = self.inodes.lock();
        let cached = inodes.entry(attr.file).or_insert_with(|| Cached::of(attr));
        // The kernel keeps its ACL if it finds a known inode under a new name or in a listing.
        let has_old_acl = std::mem::take(&mut cached.has_old_acl) || cached.has_other_acl(attr);
        cached.update(attr);
        cached.lookups += 1;
        drop(inodes);
        if has_old_acl {
            (self.invalidate)(attr.file);
        }
    }

    /// Records the reply to a getattr. Call before the reply. Returns false if the kernel must not cache it.
    ///
    /// An invalidation makes the kernel discard the reply, and check the call against the old mode. So a reply with a
    /// new ACL is applied without a TTL, and the next one that shows no change drops the ACL.
    pub(crate) fn refreshed(&self, attr: &Attr) -> bool {
        let mut inodes = self.inodes.lock();
        let Some(cached) = inodes.get_mut(&attr.file) else {
            if attr.file == self.root {
                inodes.insert(attr.file, Cached::of(attr));
            }
            return true;
        };
        let is_new = cached.has_other_acl(attr) || (cached.has_old_acl && attr.change != cached.change);
        let had_old_acl = std::mem::replace(&mut cached.has_old_acl, is_new);
        cached.update(attr);
        drop(inodes);
        if had_old_acl && !is_new {
            (self.invalidate)(attr.file);
        }
        !is_new
    }

    /// The bounds on the kernel's size of a file that is not open.
    pub(crate) fn sizes(&self, file: FileId) -> (u64, u64) {
        self.inodes.lock().get(&file).map_or((0, 0), |cached| cached.sizes)
    }

    pub(crate) fn set_sizes(&self, file: FileId, sizes: (u64, u64)) {
        if let Some(cached) = self.inodes.lock().get_mut(&file) {
            cached.sizes = sizes;
        }
    }

    /// Records the reply to a setattr. The kernel holds the inode's lock, and always applies it.
    pub(crate) fn set(&self, attr: &Attr) {
        let mut inodes = self.inodes.lock();
        let cached = match inodes.entry(attr.file) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(root) if attr.file == self.root => root.insert(Cached::of(attr)),
            Entry::Vacant(_) => return,
        };
        cached.update(attr);
        if cached.matches(attr) {
            cached.is_uncertain = false;
            cached.owner = KernelOwner::new(attr.uid);
        }
    }

    /// Returns whether these were the inode's last lookups.
    pub(crate) fn forget(&self, file: FileId, lookups: u64) -> bool {
        let mut inodes = self.inodes.lock();
        let Some(cached) = inodes.get_mut(&file) else { return true };
        cached.lookups = cached.lookups.saturating_sub(lookups);
        let is_forgotten = cached.lookups == 0 && file != self.root;
        if is_forgotten {
            inodes.remove(&file);
        }
        is_forgotten
    }

    /// Whether the kernel checks requests against the owner, group and mode in `current`.
    pub(crate) fn is_current(&self, current: &Attr) -> bool {
        // An idmapped mount has only the kernel's check for all other requests, too.
        let is_certain = |cached: &Cached| !cached.is_uncertain || self.is_idmapped();
        self.inodes
            .lock()
            .get(&current.file)
            .is_some_and(|cached| cached.matches(current) && is_certain(cached))
    }

    /// Whether a call that the kernel allows on this inode is one that its ACL allows.
    pub(crate) fn kernel_decides(&self, attr: &Attr) -> bool {
        self.is_idmapped() || crate::ops::acl::is_posix(attr)
    }

    /// `None` unless the mount allows idmapping.
    pub(crate) fn kernel_owner(&self, file: FileId) -> Option<KernelOwner> {
        self.idmap.then(|| Some(self.inodes.lock().get(&file)?.owner.clone()))?
    }

    /// The kernel has had the time to apply the replies that `earlier` records.
    pub(crate) fn kernel_applied(&self, file: FileId, earlier: &KernelOwner) {
        if let Some(cached) = self.inodes.lock().get_mut(&file) {
            cached.owner.apply(earlier, cached.uid);
        }
    }

    /// The group in the last reply.
    pub(crate) fn last_group(&self, file: FileId) -> Option<u32> {
        self.inodes.lock().get(&file).map(|cached| cached.gid)
    }

    pub(crate) fn has_no_acl(&self, file: FileId) -> bool {
        self.inodes.lock().get(&file).is_some_and(|cached| cached.acl.is_none())
    }

    /// Whether the kernel's view of the ACL may allow more than the ACL does.
    pub(crate) fn server_decides(&self, file: FileId) -> bool {
        !self.is_idmapped() && self.inodes.lock().get(&file).is_some_and(|cached| !cached.is_posix)
    }

    /// The group against which the kernel checks requests, if that is certain.
    pub(crate) fn group(&self, file: FileId) -> Option<u32> {
        self.inodes.lock().get(&file).filter(|cached| !cached.is_uncertain).map(|cached| cached.gid)
    }
}
