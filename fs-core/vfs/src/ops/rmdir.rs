//! Removing an empty directory.

use crate::RemoveReply;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{FileId, Name};

/// As [`crate::Unlink`], for a directory without entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rmdir {
    /// The parent.
    pub dir: FileId,
    /// The name to remove.
    pub name: Name,
}

operation! {
    it: Rmdir -> RemoveReply,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects {
        moves: true,
        ..Effects::on([Target::Directory(it.dir), Target::Entry(it.dir, it.name.clone())])
    },
    holders: Holders::None,
    event: Some(Event::change("remove", Subject::Entry(it.dir, it.name))),
    heads_only: false,
    token: TokenRule::Writable(Names::dir(&mut it.dir)),
}
