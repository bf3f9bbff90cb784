//! Callbacks from the server to a mount, and the lease times that both ends rely on.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{ByteRange, DelegationId, FileId, Leased};
use vfs::ClientId;

/// How long a mount may use a cache lease, counted from when it sent the request.
pub const LEASE_TTL: Duration = Duration::from_secs(1);
/// The longest that an extended lease lasts, counted from when the mount sent the request.
pub const EXTENDED_LEASE_TTL: Duration = Duration::from_secs(30);

/// The lease under which a mount opens a file for reading by itself. It reports those opens before it acknowledges its
/// invalidation. A regular file has no entries, so the key of a missing one is free for this.
#[must_use]
pub fn open_lease(file: FileId) -> Leased {
    Leased::Missing(file, 0)
}

/// Whether a file is of the kind that can come with its lookup.
#[must_use]
pub fn is_small_file(attr: &types::Attr) -> bool {
    attr.kind == types::FileKind::File && attr.size <= 64 << 10 && attr.links == 1 && attr.file.fs.is_live()
}

/// A sequence number that orders writes and [`Callback::Discard`] callbacks within one run of the daemon.
pub type WriteSeq = u64;

/// Counts how often a mount was fenced: the daemon let other clients proceed without waiting for it.
pub type FenceEpoch = u64;

/// Notice of a coming change, which ends a cache lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Invalidation {
    /// The cached item that is about to change.
    pub what: Leased,
    /// The number of the lease that ends.
    pub lease: u64,
}

/// A message from the daemon to a mount.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Callback {
    /// An item that the mount caches under a lease is about to change.
    Invalidate(Invalidation),
    /// Another client is reading a write-behind file: the mount must flush it, then acknowledge.
    Flush {
        /// The file to flush.
        file: FileId,
        /// The number to acknowledge with [`crate::wire::Call::Done`].
        question: u64,
    },
    /// Another client is about to change a write-behind file: the mount must flush it and stop buffering.
    Recall {
        /// The recalled file.
        file: FileId,
        /// The delegation to return.
        id: DelegationId,
    },
    /// Another client is about to overwrite a range: the mount must never replay its earlier writes to it.
    /// The mount must acknowledge at once, whatever else is in progress.
    Discard {
        /// The file about to be overwritten.
        file: FileId,
        /// The bytes about to be overwritten.
        range: ByteRange,
        /// Applies to writes with a lower sequence number than this.
        before: WriteSeq,
        /// The number to acknowledge with [`crate::wire::Call::Done`].
        question: u64,
    },
    /// The mount was fenced: other clients proceeded without some of its state. It must flush and commit all
    /// its writes, then report that nothing from before the fence remains.
    Fenced {
        /// The epoch to report with [`crate::wire::Call::CaughtUp`].
        passing: FenceEpoch,
    },
    /// A client of this head session has come back through another one. This session must drop its state.
    Moved {
        /// The client.
        client: ClientId,
    },
    /// Concerns a delegation that this head session has taken with [`crate::wire::Call::Delegation`].
    Holder {
        /// The holder.
        client: ClientId,
        /// The delegated file.
        file: FileId,
        /// The delegation.
        id: DelegationId,
        /// What the session must do.
        what: HolderCallback,
    },
    /// Another client has changed a file that the mount has open for reading. Sent only after
    /// [`crate::wire::Call::CachesPages`].
    Changed {
        /// The file.
        file: FileId,
        /// The changed bytes. The file may have grown to their end. A range without an end leaves the size open.
        range: ByteRange,
        /// The number to acknowledge with [`crate::wire::Call::Refreshed`].
        question: u64,
    },
}

/// What a head session must do about a delegation of one of its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HolderCallback {
    /// Have the holder return it.
    Recall,
    /// Ask the holder whether it has written, and answer under this number.
    IsUnchanged(u64),
    /// Notify the holder that it has lost it.
    Revoked,
}
