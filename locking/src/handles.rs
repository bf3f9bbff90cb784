//! Handles: opens with Windows semantics (MS-FSA 2.1.5). Beyond a share reservation, a handle has delete
//! sharing, mandatory byte-range locks, and the name that it was opened by ([`OpenName`]).
//!
//! A delete-pending name refuses new handles. When its last handle closes, the reply has
//! [`HandleState::must_delete`]: the client removes the name, and then sends [`HandleOp::Forget`].
//!
//! Clients choose the IDs of their handles and locks, which makes requests idempotent.

use crate::mandatory::{HandleLock, Mandatory};
use crate::{CacheState, Caching, Client, OpenKey, Owner, ShareAccess};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{Cred, FileId, FsError, Name};

/// A set of the three things that a handle can do or deny.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rights {
    /// Read or execute.
    pub read: bool,
    /// Write or append.
    pub write: bool,
    /// Delete or rename.
    pub delete: bool,
}

impl Rights {
    /// The empty set.
    pub const NONE: Rights = Rights { read: false, write: false, delete: false };

    /// The part that other protocols' opens also have.
    #[must_use]
    pub const fn data(self) -> ShareAccess {
        ShareAccess { read: self.read, write: self.write }
    }

    const fn and(self, other: Rights) -> Rights {
        Rights {
            read: self.read && other.read,
            write: self.write && other.write,
            delete: self.delete && other.delete,
        }
    }
}

impl From<ShareAccess> for Rights {
    fn from(ShareAccess { read, write }: ShareAccess) -> Rights {
        Rights { read, write, delete: false }
    }
}

/// What a handle does and denies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HandleMode {
    /// What it may do.
    pub access: Rights,
    /// What it denies to every other open.
    pub deny: Rights,
}

impl HandleMode {
    /// What both modes do and deny.
    #[must_use]
    pub const fn and(self, other: HandleMode) -> HandleMode {
        HandleMode { access: self.access.and(other.access), deny: self.deny.and(other.deny) }
    }
}

/// A handle, as its client describes it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Handle {
    /// Unique among the client's handles, and unlikely to be one of another client.
    pub id: u64,
    /// Its share mode.
    pub mode: HandleMode,
    /// The user on whose behalf closing the handle makes its name delete-pending.
    pub delete_on_close: Option<Cred>,
}

/// A directory entry and the path to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryPath {
    /// The directories above `dir`, from the root of the share down.
    pub ancestors: Vec<FileId>,
    /// The path of `dir` as the protocol spells it. Not interpreted here.
    pub prefix: String,
    /// The directory.
    pub dir: FileId,
    /// The name in it.
    pub name: Name,
}

impl EntryPath {
    /// Whether this is the entry `name` of `dir`.
    #[must_use]
    pub fn is(&self, dir: FileId, name: &Name) -> bool {
        self.dir == dir && self.name == *name
    }

    /// Whether both are one entry, by whatever path.
    #[must_use]
    pub fn is_same(&self, other: &EntryPath) -> bool {
        self.is(other.dir, &other.name)
    }
}

/// One name of an inode, shared by the handles that were opened by it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenName {
    /// The id of its first handle. A rename keeps it.
    pub id: u64,
    /// Counts changes. When handles are reclaimed, the highest version wins.
    pub version: u64,
    /// Where the name is now.
    pub entry: EntryPath,
    /// If the name is delete-pending, the user that removes it when its last handle closes.
    pub deleter: Option<Cred>,
}

/// A request on an open handle.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HandleOp {
    /// Changes nothing.
    Query,
    /// Gives up the access and the denials that are not in this mode.
    Reduce(HandleMode),
    /// Takes all of these locks or none. Fails with [`FsError::LockConflict`], or with
    /// [`FsError::QuotaExceeded`] beyond [`crate::limits::HANDLE_LOCKS_MAX`].
    Lock(Vec<HandleLock>),
    /// Releases the locks with these ids.
    Unlock(Vec<u64>),
    /// Sets [`OpenName::deleter`].
    SetDeletePending(Option<Cred>),
    /// Ends the handle, unless the reply says [`HandleState::must_delete`].
    Close,
    /// Ends the handle in any case, without its delete-on-close.
    Forget,
    /// Lowers the handle's lease to at most this, which answers a break.
    Acknowledge(Caching),
}

impl HandleOp {
    /// Whether this is [`HandleOp::Close`] or [`HandleOp::Forget`].
    #[must_use]
    pub const fn closes(&self) -> bool {
        matches!(self, HandleOp::Close | HandleOp::Forget)
    }
}

/// The reply to a [`HandleOp`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HandleState {
    /// The handle's name; `None` for the root of a share.
    pub name: Option<OpenName>,
    /// The last handle of a delete-pending name has closed. It has no share mode or locks any more, but keeps
    /// new handles out until its client has removed the name and sent [`HandleOp::Forget`].
    pub must_delete: bool,
    /// The handle's lease, if it has one.
    pub cache: Option<CacheState>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Opened {
    pub(crate) client: Client,
    pub(crate) handle: Handle,
    /// An [`OpenName::id`].
    name: Option<u64>,
    is_deleting: bool,
}

impl Opened {
    pub(crate) fn owner(&self) -> Owner {
        Owner { client: self.client, owner: self.handle.id }
    }
}

/// The handles of one inode. Every name and every lock belongs to at least one of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Handles {
    opens: BTreeMap<OpenKey, Opened>,
    names: Vec<OpenName>,
    pub(crate) locks: Mandatory,
}

impl Handles {
    pub(crate) fn is_empty(&self) -> bool {
        self.opens.is_empty()
    }

    pub(crate) fn get(&self, open: OpenKey) -> Option<&Opened> {
        self.opens.get(&open)
    }

    pub(crate) fn find(&self, owner: Owner) -> Option<OpenKey> {
        self.opens.iter().find(|(_, opened)| opened.owner() == owner).map(|(open, _)| *open)
    }

    pub(crate) fn of_client(&self, client: Client) -> Vec<OpenKey> {
        self.opens.iter().filter(|(_, opened)| opened.client == client).map(|(open, _)| *open).collect()
    }

    pub(crate) fn name_of(&self, open: OpenKey) -> Option<&OpenName> {
        let id = self.opens.get(&open)?.name?;
        self.names.iter().find(|name| name.id == id)
    }

    fn name_mut(&mut self, open: OpenKey) -> Option<&mut OpenName> {
        let id = self.opens.get(&open)?.name?;
        self.names.iter_mut().find(|name| name.id == id)
    }

    /// The names that are the entry `name` of `dir`. After reclaims there may be several.
    fn at<'a>(&'a self, dir: FileId, name: &'a Name) -> impl Iterator<Item = &'a OpenName> {
        self.names.iter().filter(move |open| open.entry.is(dir, name))
    }

    fn users(&self, name: u64) -> impl Iterator<Item = &Opened> {
        self.opens.values().filter(move |opened| opened.name == Some(name))
    }

    pub(crate) fn refuses_delete_sharing(&self, new: HandleMode) -> bool {
        let mut held = self.opens.values().map(|opened| opened.handle.mode);
        held.any(|held| new.access.delete && held.deny.delete || new.deny.delete && held.access.delete)
    }

    pub(crate) fn denies_removal(&self, dir: FileId, name: &Name) -> bool {
        self.at(dir, name).flat_map(|name| self.users(name.id)).any(|opened| opened.handle.mode.deny.delete)
    }

    pub(crate) fn check_name(&self, dir: FileId, name: &Name) -> Result<(), FsError> {
        match self.at(dir, name).find(|name| name.deleter.is_some()) {
            None => Ok(()),
            Some(name) if self.users(name.id).all(|opened| opened.is_deleting) => Err(FsError::Delay),
            Some(_) => Err(FsError::Busy),
        }
    }

    pub(crate) fn is_delete_pending(&self) -> bool {
        self.names.iter().any(|name| name.deleter.is_some())
    }

    pub(crate) fn is_below(&self, dir: FileId) -> bool {
        self.names.iter().any(|name| name.entry.dir == dir || name.entry.ancestors.contains(&dir))
    }

    pub(crate) fn add(&mut self, open: OpenKey, client: Client, handle: Handle, name: Option<OpenName>) {
        let name = name.map(|name| self.join(name));
        self.opens.insert(open, Opened { client, handle, name, is_deleting: false });
    }

    /// Adds a name or merges it with the one that it is a copy of, and returns the id.
    fn join(&mut self, name: OpenName) -> u64 {
        if let Some(known) = self.names.iter_mut().find(|known| known.id == name.id) {
            if name.version > known.version {
                *known = name;
            }
            return known.id;
        }
        if let Some(known) = self.names.iter().find(|known| known.entry.is_same(&name.entry)) {
            return known.id;
        }
        let id = name.id;
        self.names.push(name);
        id
    }

    pub(crate) fn set_mode(&mut self, open: OpenKey, mode: HandleMode) {
        if let Some(opened) = self.opens.get_mut(&open) {
            opened.handle.mode = mode;
        }
    }

    pub(crate) fn set_deleter(&mut self, open: OpenKey, deleter: Option<Cred>) {
        if let Some(name) = self.name_mut(open).filter(|name| name.deleter != deleter) {
            (name.deleter, name.version) = (deleter, name.version.saturating_add(1));
        }
    }

    pub(crate) fn rename(&mut self, open: OpenKey, to: EntryPath) {
        if let Some(name) = self.name_mut(open) {
            (name.entry, name.version) = (to, name.version.saturating_add(1));
        }
    }

    pub(crate) fn cancel_delete_on_close(&mut self, open: OpenKey) {
        if let Some(opened) = self.opens.get_mut(&open) {
            opened.handle.delete_on_close = None;
        }
    }

    /// Applies delete-on-close, and decides whether the handle's client has to remove the name.
    pub(crate) fn begin_close(&mut self, open: OpenKey) -> HandleState {
        if let Some(user) = self.opens.get_mut(&open).and_then(|opened| opened.handle.delete_on_close.take())
        {
            self.set_deleter(open, Some(user));
        }
        let name = self.name_of(open).cloned();
        let must_delete =
            name.as_ref().is_some_and(|name| name.deleter.is_some() && self.users(name.id).count() == 1);
        if let Some(opened) = self.opens.get_mut(&open) {
            opened.is_deleting = must_delete;
        }
        HandleState { name, must_delete, cache: None }
    }

    /// Drops a handle, if `open` is one. Returns whether it held locks.
    pub(crate) fn remove(&mut self, open: OpenKey) -> bool {
        if !self.opens.contains_key(&open) {
            return false;
        }
        self.begin_close(open);
        let Some(opened) = self.opens.remove(&open) else { return false };
        if let Some(id) = opened.name.filter(|id| self.users(*id).next().is_none()) {
            self.names.retain(|name| name.id != id);
        }
        self.locks.release(opened.owner(), |_| true)
    }
}
