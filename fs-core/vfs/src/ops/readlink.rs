//! Reading a symbolic link.

use crate::operation::prelude::*;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::FileId;

/// Needs no right.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadLink {
    /// The symbolic link.
    pub file: FileId,
}

/// Where it points.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadLinkReply {
    /// The target as it was given.
    pub target: Bytes,
}

operation! {
    it: ReadLink -> ReadLinkReply,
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
