//! Access times.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::FileId;

/// Sets a file's access time to the present, and nothing else: its change time and change attribute stay.
/// Needs the right to read or execute it, and [`types::Feature::AccessTimes`]. A directory needs
/// [`types::Feature::DirectoryAccessTimes`], and keeps an access time that is less than a second old.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NoteRead {
    /// The file.
    pub file: FileId,
}

operation! {
    it: NoteRead -> (),
    read_only: false,
    cancellation: Allowed,
    retry: NotRecorded,
    route: Route::File(it.file),
    // Clients that only read the file keep their delegations and leases.
    effects: Effects { need: Need::Look, ..Effects::on([Target::File(it.file)]) },
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Writable(Names::file(&mut it.file)),
}
