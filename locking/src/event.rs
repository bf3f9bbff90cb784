//! The inputs and outputs of [`crate::Locks::apply`].

use crate::{Client, LockMode, OpenKey, Owner, Share, Space, WaitId};
use serde::{Deserialize, Serialize};
use types::ByteRange;

/// A request for a lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The lock owner.
    pub owner: Owner,
    /// The lock family.
    pub space: Space,
    /// Which bytes; taken as the whole file in [`Space::Flock`].
    pub range: ByteRange,
    /// Shared or exclusive.
    pub mode: LockMode,
    /// The client is a head's, not a mount. Its lock of the whole file may stand for flock(2).
    pub from_head: bool,
    /// The owner held this lock before a restart. It is not checked against the other family: an earlier release
    /// may have granted both, or its ranges may have merged into the whole file since.
    pub reclaim: bool,
}

impl Request {
    /// A mount's request for a new lock.
    #[must_use]
    pub const fn new(owner: Owner, space: Space, range: ByteRange, mode: LockMode) -> Request {
        Request { owner, space, range, mode, from_head: false, reclaim: false }
    }
}

/// Something that happens to the locks of one inode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Event {
    /// Takes a lock, or changes the mode of the owner's locks in the range.
    Lock {
        /// What to take.
        request: Request,
        /// On a conflict, queue the request under this ID. With `None`, it is denied at once.
        wait: Option<WaitId>,
    },
    /// Releases the owner's locks in the range, if it has any.
    Unlock {
        /// The lock owner.
        owner: Owner,
        /// The lock family.
        space: Space,
        /// Which bytes; the whole file in [`Space::Flock`].
        range: ByteRange,
    },
    /// Cancels a wait, unless it has ended.
    Cancel {
        /// The wait.
        wait: WaitId,
    },
    /// Releases an owner's locks and cancels its waits, in both families.
    ReleaseOwner {
        /// The lock owner.
        owner: Owner,
    },
    /// Drops all locks, waits and opens of a client.
    ReleaseClient {
        /// The client.
        client: Client,
    },
    /// Adds an open with its share reservation, or gives an open another one.
    Open {
        /// Which open.
        open: OpenKey,
        /// What it may do and what it denies.
        share: Share,
    },
    /// Ends an open. Only the locks of a handle end with it.
    Close {
        /// Which open.
        open: OpenKey,
    },
}

/// The answer to one event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// Done.
    Granted,
    /// The request is queued; its [`WaitId`] appears in a later [`Outcome::woken`].
    Waiting,
    /// Another owner's lock conflicts. Of several, this has the lowest offset.
    Denied(Conflict),
    /// Waiting would close a cycle in the wait-for graph.
    Deadlock,
    /// Another open denies this access, or has an access that this open would deny.
    ShareDenied,
    /// The inode has as many locks, waits or opens as it can ([`crate::limits`]).
    Full,
    /// An empty range, or a [`WaitId`] that is in use.
    Invalid,
}

/// A lock as it is held.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Conflict {
    /// The lock owner.
    pub owner: Owner,
    /// Which bytes.
    pub range: ByteRange,
    /// Shared or exclusive.
    pub mode: LockMode,
}

impl Conflict {
    /// Whether another owner's lock of `range` in `mode` would conflict with this lock.
    pub(crate) fn conflicts(&self, range: ByteRange, mode: LockMode) -> bool {
        self.range.overlaps(&range) && self.mode.conflicts(mode)
    }
}

/// All that follows from one event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The reply to the event's sender.
    pub answer: Answer,
    /// The waits that this event has ended with [`Answer::Granted`] or [`Answer::Full`], in order of arrival.
    /// Excludes the waits that it has cancelled.
    pub woken: Vec<(WaitId, Answer)>,
}
