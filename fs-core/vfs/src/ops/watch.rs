//! Change notification: watches on directories, fed by the changes of all protocols.
//!
//! A head starts one watcher, adds its watches to it, and polls it for events. Watchers exist only in the owner's
//! memory. After any error the head starts a new watcher and tells its clients to list their directories again.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{FileId, Name};

/// Kinds of change, as bits. The values are those of MS-SMB2 2.2.35.
pub mod change_filter {
    /// A name of anything but a directory was added, removed or changed.
    pub const FILE_NAME: u32 = 0x1;
    /// A name of a directory was added, removed or changed.
    pub const DIR_NAME: u32 = 0x2;
    /// DOS attributes or flags.
    pub const ATTRIBUTES: u32 = 0x4;
    /// The size.
    pub const SIZE: u32 = 0x8;
    /// The modification time.
    pub const LAST_WRITE: u32 = 0x10;
    /// The access time.
    pub const LAST_ACCESS: u32 = 0x20;
    /// The creation time.
    pub const CREATION: u32 = 0x40;
    /// Extended attributes.
    pub const EA: u32 = 0x80;
    /// Owner, group, mode or ACL.
    pub const SECURITY: u32 = 0x100;
    /// A named stream was added, removed or renamed.
    pub const STREAM_NAME: u32 = 0x200;
}

/// A request on a watcher. All but [`WatchOp::Start`] fail with [`types::FsError::BadOpen`] if it is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UseWatcher {
    /// Chosen at random by the head.
    pub watcher: u128,
    /// What to do.
    pub op: WatchOp,
}

/// What to do with a watcher. Only [`WatchOp::Poll`] returns events.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchOp {
    /// Creates the watcher. It ends when it has not been polled for a minute.
    Start,
    /// Adds a watch, which reports only on directories that the caller may list and search. The head checks the
    /// right to list `dir` itself. Fails with [`types::FsError::QuotaExceeded`] if there are too many.
    Add {
        /// Unique in the watcher.
        id: u64,
        /// The directory.
        dir: FileId,
        /// Whether changes in the directories below it count too.
        recursive: bool,
        /// Bits of [`change_filter`].
        filter: u32,
    },
    /// Removes a watch.
    Remove {
        /// As it was added.
        id: u64,
    },
    /// Takes the queued events. Waits up to 20 s for the first.
    Poll,
}

/// What a watch has seen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WatchEvent {
    /// The watch.
    pub id: u64,
    /// What happened.
    pub change: WatchChange,
}

/// A change that a watch reports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchChange {
    /// An entry changed.
    Entry {
        /// How.
        action: EntryChange,
        /// Its path from the watched directory.
        path: Vec<Name>,
    },
    /// Changes were not recorded, so the client must list the directory again.
    Overflow,
    /// The watched directory is delete-pending, or was removed.
    Deleted,
}

/// How an entry changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EntryChange {
    /// It was created, or moved here from another directory.
    Added,
    /// It was removed, or moved to another directory.
    Removed,
    /// Its data or attributes changed.
    Modified,
    /// It was renamed within its directory; [`EntryChange::RenamedTo`] follows.
    RenamedFrom,
    /// Its new name.
    RenamedTo,
}

operation! {
    it: UseWatcher -> Vec<WatchEvent>,
    read_only: false,
    cancellation: Allowed,
    retry: Answered,
    route: Route::First,
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: true,
    token: TokenRule::Refused,
}
