//! Reserving, freeing and zeroing.

use crate::OpenId;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileId};

/// What to do with the range (fallocate(2)).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum AllocateHow {
    /// Reserve space, and extend the file over the range.
    Reserve,
    /// Reserve space and leave the size.
    ReserveKeepSize,
    /// Free it: it reads as zeros, the size stays.
    Punch,
    /// It reads as zeros, and the file extends over it.
    Zero,
    /// It reads as zeros, the size stays.
    ZeroKeepSize,
}

/// Needs `open` to allow writing, or without one the right to write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Allocate {
    /// The file.
    pub file: FileId,
    /// The open it goes through.
    pub open: Option<OpenId>,
    /// Which bytes; not empty.
    pub range: ByteRange,
    /// What to do with them.
    pub how: AllocateHow,
}

operation! {
    it: Allocate -> (),
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.file),
    effects: {
        let reserves = matches!(it.how, AllocateHow::Reserve | AllocateHow::ReserveKeepSize);
        Effects::on_content(it.file, it.open, if reserves { Overwrite::None } else { Overwrite::Of(it.range) })
    },
    holders: Holders::None,
    event: Some(Event::change("allocate", Subject::File(it.file)).io(false).fills_file()),
    heads_only: false,
    token: TokenRule::Writable(Names::open_file(&mut it.file, &mut it.open)),
}
