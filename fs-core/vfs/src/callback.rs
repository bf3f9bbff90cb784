//! Callbacks from the file system to a head, which receives them through [`crate::Vfs::subscribe`].

use crate::{AskHolder, BoxFuture};
use std::time::Duration;
use types::{ByteRange, FileId, Leased};

/// What a head can give up on request. It is granted nothing of a kind that it has not subscribed to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subscription {
    /// Cache leases on attributes and names, which end with [`HeadCallback::Invalidate`].
    CacheLeases,
    /// Delegations to the head's clients, which bring [`HeadCallback::Delegation`]. At most one head of a file
    /// system subscribes to them.
    Delegations {
        /// How long a client has to return a recalled delegation, before it is revoked.
        recall_timeout: Duration,
    },
}

/// A callback to a head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadCallback {
    /// An item under a cache lease is about to change. The change waits until the head has answered, whatever
    /// the answer is, or the lease has expired.
    Invalidate(Leased),
    /// A recall of a delegation, a question about it, or the notice that it is revoked.
    Delegation(AskHolder),
    /// [`crate::Vfs::sole_use`] of a file with locks is ending. The head writes back the pages that programs have
    /// changed through mappings, before another client can lock the file.
    WriteBack(FileId),
    /// Another client has changed these bytes of a file that the head has open for reading, and waits for the answer.
    /// The file may have grown to the end of the range. If the range has no end, any size is possible.
    ///
    /// The answer `false` says that the head caches nothing of the file, and needs no such callback until it reads or
    /// opens the file again.
    Changed(FileId, ByteRange),
    /// The head may have missed [`HeadCallback::Changed`] for a file that it has open for reading.
    Revalidate(FileId),
}

/// Handles a head's callbacks. Its result is the head's answer.
pub type CallbackHandler = Box<dyn Fn(HeadCallback) -> BoxFuture<'static, bool> + Send + Sync>;
