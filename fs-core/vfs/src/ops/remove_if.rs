//! Removing a name only while it leads to a known inode.

use crate::RemoveReply;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{FileId, Name};

/// As [`crate::Unlink`] or [`crate::Rmdir`], whichever fits `file`. Fails with [`types::FsError::NotFound`] if
/// the name leads elsewhere; the comparison and the removal are one atomic step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoveIf {
    /// The directory.
    pub dir: FileId,
    /// The name to remove.
    pub name: Name,
    /// The inode that the name must lead to.
    pub file: FileId,
}

impl RemoveIf {
    /// A supplementary group with which the S3 head bypasses the recycle bin. It is no valid group ID. A field would
    /// change the request's bytes, which nodes of different releases exchange.
    pub const FOR_GOOD: u32 = u32::MAX;
}

operation! {
    it: RemoveIf -> RemoveReply,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::on([Target::Directory(it.dir), Target::Entry(it.dir, it.name.clone())]),
    holders: Holders::None,
    event: Some(Event::change("remove", Subject::Entry(it.dir, it.name))),
    heads_only: true,
    token: TokenRule::Refused,
}
