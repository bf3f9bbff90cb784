//! Reading data.

use crate::OpenId;
use crate::operation::prelude::*;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::FileId;

/// Needs `open` to allow reading, or without one the right to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The file.
    pub file: FileId,
    /// The open it goes through.
    pub open: Option<OpenId>,
    /// The first byte.
    pub offset: u64,
    /// Most bytes to read, at most [`types::limits::IO_BYTES_MAX`].
    pub length: u32,
}

/// What was read; holes are zeros.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadReply {
    /// The bytes; fewer than asked only at the end of the file.
    pub data: Bytes,
    /// Whether the file ends with them.
    pub end: bool,
}

operation! {
    it: Read -> ReadReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects::NONE,
    holders: Holders::None,
    event: Some(Event::read("read", Subject::File(it.file)).reading(types::right::READ_DATA).io(it.open.is_none())),
    heads_only: false,
    token: TokenRule::Any(Names::open_file(&mut it.file, &mut it.open)),
}
