//! Asking how far a change has got whose reply was lost.

use crate::Verifier;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::FileId;

/// Asks about the write, allocation or reflink that has the context's request ID. Send it with [`crate::Ctx::again`].
/// Fails with [`types::FsError::NotDone`] if nothing of that change has been applied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueryProgress {
    /// The changed file.
    pub file: FileId,
}

/// What earlier attempts have applied. All of it is durable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProgressReply {
    /// The offset that the change has reached, or `u64::MAX` if it is complete.
    pub reached: u64,
    /// For comparison with that of a later commit.
    pub verifier: Verifier,
}

// The client does not resend what has been applied, so the query recalls leases in place of the change.
operation! {
    it: QueryProgress -> ProgressReply,
    read_only: false,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects::on_content(it.file, None, Overwrite::None),
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Writable(Names::file(&mut it.file)),
}
