//! Finding an entry by name, ignoring case.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{Attr, FileId, Name};

/// Finds the entry with exactly this name, else one that differs from it only in case (see
/// [`Name::eq_ignore_case`]). Among several such entries the choice is arbitrary, but stable while the
/// directory does not change. Needs the right to search `dir`. Symbolic links are not followed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LookupFolded {
    /// The directory.
    pub dir: FileId,
    /// The name, in any case.
    pub name: Name,
}

/// The entry that was found.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LookupFoldedReply {
    /// The name as it is stored.
    pub name: Name,
    /// The inode, with its identity in [`Attr::file`].
    pub attr: Attr,
}

operation! {
    it: LookupFolded -> LookupFoldedReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::NONE,
    holders: Holders::None,
    event: Some(Event::read("lookup", Subject::Entry(it.dir, it.name)).opening()),
    heads_only: false,
    token: TokenRule::Refused,
}
