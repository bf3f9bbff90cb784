//! Making unstable writes durable.

use crate::Verifier;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileId};

/// An error here, or a changed verifier, tells of unstable writes that were lost.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// The file.
    pub file: FileId,
    /// The bytes that matter.
    pub range: ByteRange,
}

/// Everything acknowledged before in the range is durable, with all attributes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommitReply {
    /// For comparison with that of the writes.
    pub verifier: Verifier,
}

operation! {
    it: Commit -> CommitReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Any(Names::file(&mut it.file)),
}
