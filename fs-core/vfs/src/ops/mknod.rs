//! Making a node without opening it.

use crate::CreateReply;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{Device, FileId, Mode, Name, SetAttr};

/// What to make.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeKind {
    /// A regular file.
    File,
    /// A FIFO.
    Fifo,
    /// A socket.
    Socket,
    /// A character device; only the superuser.
    CharDevice(Device),
    /// A block device; only the superuser.
    BlockDevice(Device),
}

/// As [`crate::Mkdir`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mknod {
    /// The parent.
    pub dir: FileId,
    /// The new name.
    pub name: Name,
    /// What to make.
    pub kind: NodeKind,
    /// Permission bits, after the umask.
    pub mode: Mode,
    /// Further attributes to give it at once.
    pub set: SetAttr,
}

operation! {
    it: Mknod -> CreateReply,
    read_only: false,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::on([Target::Directory(it.dir), Target::New(it.dir, it.name.clone())])
        .within(it.dir),
    holders: Holders::None,
    event: Some(Event::change("create", Subject::Entry(it.dir, it.name))),
    heads_only: false,
    token: TokenRule::Writable(Names::dir(&mut it.dir)),
}
