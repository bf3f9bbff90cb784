//! Named streams: further runs of data that belong to a file or directory, and are deleted with it.
//!
//! Each stream is a hidden regular file that only the superuser can open; the head decides on access by the
//! permissions of the stream's file. To the requests on handles a stream is the entry `name` of that file: a handle
//! opens it by such an [`crate::EntryPath`], [`crate::NameHandle`] renames it, and [`crate::RemoveIf`] removes it.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{Attr, FileId, Name};

/// Creates an empty stream; needs the right to write `file`. Fails with [`types::FsError::Exists`] if the name exists
/// in any case, and with [`types::FsError::QuotaExceeded`] if the file has too many streams.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateStream {
    /// The file or directory.
    pub file: FileId,
    /// The new stream's name.
    pub name: Name,
}

/// Lists streams in the order of their names. Needs no right.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListStreams {
    /// The file or directory.
    pub file: FileId,
    /// List only the stream of this name, ignoring case.
    pub only: Option<Name>,
}

/// A stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamedStream {
    /// The name as it is stored.
    pub name: Name,
    /// Its hidden file.
    pub attr: Attr,
}

operation! {
    it: CreateStream -> NamedStream,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects::on([Target::File(it.file)]),
    holders: Holders::None,
    event: Some(Event::change("create_stream", Subject::File(it.file)).with(it.name)),
    heads_only: true,
    token: TokenRule::Refused,
}

operation! {
    it: ListStreams -> Vec<NamedStream>,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: true,
    token: TokenRule::Refused,
}
