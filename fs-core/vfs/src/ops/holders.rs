//! Listing opens and locks, for administrators.

use crate::operation::prelude::*;
use crate::{CacheState, ClientId, HandleMode, LockKind, LockOwner, LockSpace};
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileId};

/// Lists what clients hold on an inode. Recalls and breaks nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListHolders {
    /// The inode.
    pub file: FileId,
}

/// An open of any protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldOpen {
    /// Its client; for a handle, the SMB server.
    pub client: ClientId,
    /// Its [`crate::Handle::id`], if it is a handle.
    pub handle: Option<u64>,
    /// What it may do and what it denies.
    pub mode: HandleMode,
    /// The state of its lease, and whether that is an oplock.
    pub cache: Option<(CacheState, bool)>,
}

/// A byte-range or whole-file lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldLock {
    /// Its owner; for a lock of a handle, the SMB server and the handle's id.
    pub owner: LockOwner,
    /// `None` for a lock of a handle.
    pub space: Option<LockSpace>,
    /// The bytes.
    pub range: ByteRange,
    /// Shared or exclusive.
    pub kind: LockKind,
}

/// A kind of delegation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HeldDelegation {
    /// To read a file or a directory.
    Read,
    /// To write.
    Write,
    /// A mount buffers its writes.
    WriteBehind,
}

/// What clients hold on an inode.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ListHoldersReply {
    /// The opens.
    pub opens: Vec<HeldOpen>,
    /// The locks.
    pub locks: Vec<HeldLock>,
    /// The delegations of NFS clients, and write-behind of mounts.
    pub delegations: Vec<(ClientId, HeldDelegation)>,
    /// The number of blocked NFS and FUSE lock requests.
    pub waiting: u64,
    /// Whether a name is deleted when its last handle closes.
    pub is_delete_pending: bool,
}

operation! {
    it: ListHolders -> ListHoldersReply,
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
