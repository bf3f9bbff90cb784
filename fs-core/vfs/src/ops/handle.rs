//! Handles: opens with Windows semantics. All heads share their state, which [`locking::Locks`] keeps.
//!
//! A handle is an open of any kind of inode. Reads and writes through it fail with
//! [`types::FsError::LockConflict`] where a handle's lock forbids them. Its locks conflict with those of
//! [`crate::LockSpace::Range`], and a lock of the whole file also with flock(2). While it denies deletion, every
//! request that removes, renames or replaces its name fails with [`types::FsError::ShareConflict`], unless it acts
//! for a handle. [`crate::Put`] also fails while any open denies writing.
//!
//! In these requests, [`types::FsError::Busy`] means that a name is delete-pending.

use crate::operation::prelude::*;
use crate::{CacheRequest, CacheState, Link, OpenId, Rename, RenameHow};
pub use locking::{EntryPath, Handle, HandleLock, HandleMode, HandleOp, HandleState, OpenName, Rights};
use serde::{Deserialize, Serialize};
use types::{Attr, FileId, Mode, Name};

/// What a handle is opened on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HandleTarget {
    /// An inode that was looked up. Fails with [`types::FsError::Stale`] if `entry` no longer leads to it.
    Existing {
        /// The inode.
        file: FileId,
        /// Its stored name; `None` for the root of a share.
        entry: Option<EntryPath>,
        /// As [`crate::Open::for_execution`].
        for_execution: bool,
    },
    /// A new file or directory. Fails with [`types::FsError::Exists`] if the name exists in any case.
    New {
        /// Its name.
        entry: EntryPath,
        /// Whether to make a directory.
        directory: bool,
        /// Permission bits.
        mode: Mode,
        /// Further attributes to give it at once.
        set: types::SetAttr,
    },
    /// The handle as it was before a restart; [`types::FsError::NoGrace`] if the client is owed nothing.
    Reclaim {
        /// The inode.
        file: FileId,
        /// The name in the latest reply.
        name: Option<OpenName>,
        /// The locks, in the order in which they were granted.
        locks: Vec<HandleLock>,
    },
    /// A persistent handle whose head has restarted or moved. It replaces the handle that another client still has
    /// under its id. Permissions are not checked again; share modes and locks are.
    Resume {
        /// The inode.
        file: FileId,
        /// Its name as the head has stored it.
        name: Option<OpenName>,
        /// The locks, in the order in which they were granted.
        locks: Vec<HandleLock>,
    },
}

/// Checks permissions, delete-pending and share modes, and opens a handle, in one decision. If the client
/// already has a handle with this id on the inode, that one is returned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenHandle {
    /// The handle.
    pub handle: Handle,
    /// What to open.
    pub target: HandleTarget,
    /// The lease to grant. The open first waits for the breaks of the leases in its way.
    pub cache: CacheRequest,
}

/// The handle that was opened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenHandleReply {
    /// Its open.
    pub open: OpenId,
    /// The inode.
    pub attr: Attr,
    /// Its name.
    pub name: Option<OpenName>,
    /// Its lease, if it asked for one.
    pub cache: Option<CacheState>,
}

/// Reads or changes the state of a handle. Never waits for a lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UseHandle {
    /// The inode.
    pub file: FileId,
    /// The handle's open.
    pub open: OpenId,
    /// What to do.
    pub op: HandleOp,
}

/// Renames or links the inode of a handle. Fails with [`types::FsError::Exists`] if another entry differs from
/// `to` only in case. A rename fails with [`types::FsError::AccessDenied`] if the inode that it would replace
/// has a handle, or if a handle is open below the directory that it would move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NameHandle {
    /// The inode.
    pub file: FileId,
    /// The handle's open.
    pub open: OpenId,
    /// The directory and name to move; `None` to add a link. Fails with [`types::FsError::NotFound`] unless
    /// this is the handle's name and leads to its inode.
    pub from: Option<(FileId, Name)>,
    /// The new name.
    pub to: EntryPath,
    /// Whether a rename may replace the entry that is exactly `to`.
    pub replace: bool,
    /// Rename even if a stream of the inode, or anything below it, is open, as POSIX clients expect.
    pub despite_opens: bool,
}

impl NameHandle {
    /// The change of directory entries, if it is a rename.
    #[must_use]
    pub fn rename(&self) -> Option<Rename> {
        let (from_dir, from_name) = self.from.clone()?;
        let how = if self.replace { RenameHow::Replace } else { RenameHow::NoReplace };
        Some(Rename { from_dir, from_name, to_dir: self.to.dir, to_name: self.to.name.clone(), how })
    }

    /// The change of directory entries, if it is no rename.
    #[must_use]
    pub fn link(&self) -> Link {
        Link { file: self.file, dir: self.to.dir, name: self.to.name.clone() }
    }
}

/// Fails if a name of an inode is delete-pending.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckName {
    /// The inode.
    pub file: FileId,
    /// The directory.
    pub dir: FileId,
    /// The stored name.
    pub name: Name,
}

operation! {
    it: OpenHandle -> OpenHandleReply,
    read_only: false,
    cancellation: Ignored,
    retry: NotRecorded,
    route: match &it.target {
        HandleTarget::New { entry, .. } => Route::File(entry.dir),
        HandleTarget::Existing { file, .. }
        | HandleTarget::Reclaim { file, .. }
        | HandleTarget::Resume { file, .. } => Route::File(*file),
    },
    effects: Effects { need: it.need(), parent_lease: it.cache.parent, ..Effects::on(it.targets()) },
    holders: Holders::Caller,
    event: it.into_event().map(Event::opening),
    heads_only: true,
    token: TokenRule::Refused,
}

impl OpenHandle {
    /// What the handle needs from clients that hold a delegation of the file.
    #[must_use]
    pub fn need(&self) -> Need {
        let HandleMode { access, deny } = self.handle.mode;
        if access.write || deny.read || deny.write { Need::Change } else { Need::Look }
    }

    fn targets(&self) -> Vec<Target> {
        match &self.target {
            HandleTarget::New { entry, .. } => {
                vec![Target::Directory(entry.dir), Target::New(entry.dir, entry.name.clone())]
            }
            HandleTarget::Existing { .. } | HandleTarget::Reclaim { .. } | HandleTarget::Resume { .. } => {
                Vec::new()
            }
        }
    }

    fn into_event(self) -> Option<Event> {
        match self.target {
            HandleTarget::New { entry, directory, .. } => {
                let operation = if directory { "mkdir" } else { "create" };
                Some(Event::change(operation, Subject::Entry(entry.dir, entry.name)))
            }
            HandleTarget::Existing { entry, .. } => {
                let reads = if self.handle.mode.access.read { types::right::READ_DATA } else { 0 };
                entry.map(|entry| Event::read("open", Subject::Entry(entry.dir, entry.name)).reading(reads))
            }
            HandleTarget::Reclaim { .. } | HandleTarget::Resume { .. } => None,
        }
    }
}

operation! {
    it: UseHandle -> HandleState,
    read_only: matches!(it.op, HandleOp::Query),
    cancellation: Ignored,
    retry: NotRecorded,
    route: Route::File(it.file),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: true,
    token: TokenRule::Refused,
}

operation! {
    it: NameHandle -> HandleState,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects {
        moves: true,
        through: Some(it.open),
        ..Effects::on(it.rename().map_or_else(|| it.link().effects(), |rename| rename.effects()).targets)
    },
    holders: Holders::None,
    event: Some(match it.from {
        Some((dir, name)) => Event::change("rename", Subject::Entry(dir, name)),
        None => Event::change("link", Subject::File(it.file)),
    }
    .to(Subject::Entry(it.to.dir, it.to.name))),
    heads_only: true,
    token: TokenRule::Refused,
}

operation! {
    it: CheckName -> (),
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: true,
    token: TokenRule::Refused,
}
