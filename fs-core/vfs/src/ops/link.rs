//! Another name for an inode.

use crate::DirChange;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{Attr, FileId, Name};

/// Needs the right to write and search `dir`; directories cannot be linked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Link {
    /// The inode.
    pub file: FileId,
    /// The directory of the new name.
    pub dir: FileId,
    /// The new name.
    pub name: Name,
}

/// What became of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkReply {
    /// The inode.
    pub attr: Attr,
    /// The directory's change.
    pub dir: DirChange,
}

operation! {
    it: Link -> LinkReply,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::on([
        Target::File(it.file),
        Target::Directory(it.dir),
        Target::New(it.dir, it.name.clone()),
    ]),
    holders: Holders::None,
    event: Some(Event::change("link", Subject::File(it.file)).to(Subject::Entry(it.dir, it.name))),
    heads_only: false,
    token: TokenRule::Writable(Names { dirs: [Some(&mut it.dir), None], ..Names::file(&mut it.file) }),
}
