//! SMB directory leases against changes of the inodes that a directory lists.
//!
//! A listing has the attributes of its entries, so a change of an inode breaks the leases of its directories. That
//! happens after the change: a lease that is granted meanwhile is broken too, and a later one sees the change.

use crate::Frontend;
use crate::inode::opens::Role;
use env::SpawnOn;
use locking::{CacheConflict, Caching, OpenKey};
use types::{FileId, FileKind};
use vfs::{CacheKey, OpenId};

/// A change of an inode's attributes. Dropping it breaks the leases of the directories that show them.
pub(super) struct ListedChange {
    pub(super) fe: Frontend,
    pub(super) file: FileId,
    /// The directory in which the changing handle has its name.
    pub(super) named_in: Option<FileId>,
    /// The parent lease key of that handle.
    pub(super) spared: Option<CacheKey>,
    /// The lease of `file` itself, if that is a directory, through which the change is made.
    pub(super) own: Option<CacheKey>,
}

impl ListedChange {
    /// The writes of a handle, which show in its directory when it can write no more. `None` for any other open.
    pub(super) fn of_writer(fe: &Frontend, open: OpenId) -> Option<ListedChange> {
        let opened = fe.opens.find(open).ok().filter(|it| it.role == Role::Handle && it.access.write)?;
        let file = opened.file;
        let spared = fe.locks.read(file, |locks| locks.cache_request(OpenKey(open.0))?.parent);
        let named_in = fe.locks.handle_name(file, open).map(|name| name.entry.dir);
        Some(ListedChange { fe: fe.clone(), file, named_in, spared, own: None })
    }
}

impl Drop for ListedChange {
    fn drop(&mut self) {
        if self.fe.locks.breaks(|breaks| breaks.directories.is_empty()) {
            return;
        }
        let (fe, file, named_in, spared) = (self.fe.clone(), self.file, self.named_in, self.spared);
        if is_leased(&fe, file) {
            fe.locks.break_caching(file, CacheConflict::Listing(self.own));
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        // A task that has not begun covers this change too.
        if !fe.locks.breaks(|breaks| breaks.listed_changes.insert((file, named_in, spared))) {
            return;
        }
        runtime.spawn_boxed(async move {
            fe.locks.breaks(|breaks| breaks.listed_changes.remove(&(file, named_in, spared)));
            for dir in leased_parents(&fe, file, named_in).await {
                fe.locks.break_caching(dir, CacheConflict::Listing(spared));
            }
        });
    }
}

/// The leased directories that may list `file`. An inode records one parent at most, so that can be all of them.
async fn leased_parents(fe: &Frontend, file: FileId, named_in: Option<FileId>) -> Vec<FileId> {
    let parent = match fe.inode(file).await {
        // Removing the last name has changed the directory's entries.
        Err(types::FsError::Stale) => return Vec::new(),
        Ok(inode) if inode.links == 0 => return Vec::new(),
        Ok(inode) if inode.links == 1 || inode.kind == FileKind::Directory => {
            inode.parent().map(|ino| FileId { ino, ..file }).or(named_in)
        }
        _ => None,
    };
    fe.locks.breaks(|breaks| match parent {
        // The root is its own parent.
        Some(dir) => breaks.directories.get(&dir).filter(|dir| **dir != file).into_iter().copied().collect(),
        None => breaks.directories.iter().filter(|dir| dir.fs == file.fs).copied().collect(),
    })
}

/// What can be granted of `wanted`. An owner does not see the changes of other owners' inodes in its directories.
pub(super) fn grantable(fe: &Frontend, wanted: Caching) -> Caching {
    match wanted.of_directory() {
        Some(wanted) if fe.owners().is_alone() => wanted,
        Some(_) => Caching::NONE,
        None => wanted,
    }
}

pub(super) fn is_leased(fe: &Frontend, file: FileId) -> bool {
    fe.locks.breaks(|breaks| breaks.directories.contains(&file))
}
