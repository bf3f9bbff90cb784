//! Making a symbolic link.

use crate::CreateReply;
use crate::operation::prelude::*;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{FileId, Name, SetAttr};

/// As [`crate::Mkdir`]; the mode is 0777 always.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Symlink {
    /// The parent.
    pub dir: FileId,
    /// The new name.
    pub name: Name,
    /// Where it points, 1 to 4,095 bytes without NUL.
    pub target: Bytes,
    /// Further attributes to give it at once.
    pub set: SetAttr,
}

operation! {
    it: Symlink -> CreateReply,
    read_only: false,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::on([Target::Directory(it.dir), Target::New(it.dir, it.name.clone())])
        .within(it.dir),
    holders: Holders::None,
    event: Some(Event::change("symlink", Subject::Entry(it.dir, it.name)).with(it.target.escape_ascii())),
    heads_only: false,
    token: TokenRule::Writable(Names::dir(&mut it.dir)),
}
