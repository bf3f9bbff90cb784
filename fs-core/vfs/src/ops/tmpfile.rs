//! `open(O_TMPFILE)`.

use crate::OpenReply;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{FileId, Mode};

/// Creates an empty regular file without a name, and opens it for reading and writing. [`crate::Link`] can give it its
/// first name; otherwise it goes with its last close. Needs the right to add a file to `dir`, and
/// [`types::Feature::UnnamedFiles`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tmpfile {
    /// The directory that it inherits from.
    pub dir: FileId,
    /// Permission bits, after the umask.
    pub mode: Mode,
    /// The bits that count instead if `dir` has a default ACL.
    pub mode_before_umask: Mode,
    /// Its owner, if that is not the caller. Only root may name one.
    pub uid: Option<u32>,
}

operation! {
    it: Tmpfile -> OpenReply,
    read_only: false,
    cancellation: Ignored,
    retry: NotRecorded,
    route: Route::File(it.dir),
    effects: Effects::NONE,
    holders: Holders::Caller,
    event: Some(Event::change("create_unnamed", Subject::File(it.dir))),
    heads_only: false,
    token: TokenRule::Writable(Names::dir(&mut it.dir)),
}
