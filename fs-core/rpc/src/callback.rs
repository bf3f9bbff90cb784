//! Callbacks from the server to a mount, and the lease times that both ends rely on.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{ByteRange, DelegationId, FileId, Leased};

/// How long a mount may trust, from when it has asked.
pub const LEASE_TTL: Duration = Duration::from_secs(1);
/// How long something lasts at most, from when it was asked for.
pub const EXTENDED_LEASE_TTL: Duration = Duration::from_secs(30);

/// The order in which things were written and forgotten, in one life of the daemon.
pub type WriteSeq = u64;

/// Counts how often others have gone on without somebody.
pub type FenceEpoch = u64;

/// What is about to change, and the lease that ends with saying so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Invalidation {
    pub what: Leased,
    pub lease: u64,
}

/// What a mount has to hear.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Callback {
    /// Something that it trusts is about to change.
    Changes(Invalidation),
    /// Somebody looks at a file that it writes behind: it is to send what it has, and to say when that is done.
    Send { file: FileId, question: u64 },
    /// Somebody is about to change such a file: it is to send what it has, and writes nothing behind any more.
    GiveBack { file: FileId, id: DelegationId },
    /// Somebody is about to replace these bytes: what it has written of them before this turn is not to be written again, whatever happens.
    /// To be answered at once, whatever else is under way.
    Forget { file: FileId, range: ByteRange, before: WriteSeq, question: u64 },
    /// Others have gone on without something that it had: it is to send all that it has and have it made durable, and to say then that it has nothing of
    /// before this.
    Passed { passing: FenceEpoch },
}
