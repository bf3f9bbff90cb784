//! Reading attributes.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{Attr, FileId};

/// Needs no right.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetAttr {
    /// The inode.
    pub file: FileId,
}

/// What it says of itself, with all acknowledged writes in it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetAttrReply {
    /// The attributes.
    pub attr: Attr,
    /// The lease on them, counted from the request. A change within it first sends [`crate::HeadCallback::Invalidate`].
    pub trust: Duration,
}

impl GetAttrReply {
    /// They may be trusted for no time.
    #[must_use]
    pub fn untrusted(attr: Attr) -> GetAttrReply {
        GetAttrReply { attr, trust: Duration::ZERO }
    }
}

operation! {
    it: GetAttr -> GetAttrReply,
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
