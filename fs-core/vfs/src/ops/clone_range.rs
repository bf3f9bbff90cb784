//! Sharing data between files.

use crate::OpenId;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::ByteRange;
use types::FileId;

/// Replaces bytes of `to` by those of `from`, which both share from then on; in steps where there are many. Any byte may
/// be the first and the last: where a protocol wants whole blocks, its head does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CloneRange {
    /// The source; needs the right to read.
    pub from: FileId,
    /// The open of the source.
    pub from_open: Option<OpenId>,
    /// First byte of the source.
    pub from_offset: u64,
    /// The destination; needs the right to write.
    pub to: FileId,
    /// The open of the destination.
    pub to_open: Option<OpenId>,
    /// First byte of the destination.
    pub to_offset: u64,
    /// Number of bytes; 0 is all to the end of the source.
    pub length: u64,
}

impl CloneRange {
    /// All of one file into the beginning of another, without opens.
    #[must_use]
    pub fn whole(from: FileId, to: FileId) -> CloneRange {
        CloneRange { from, from_open: None, from_offset: 0, to, to_open: None, to_offset: 0, length: 0 }
    }
}

operation! {
    it: CloneRange -> (),
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.to),
    effects: Effects::on_content(it.to, it.to_open, match it.length {
        0 => Overwrite::from_offset(it.to_offset),
        length => Overwrite::Of(ByteRange::new(it.to_offset, length)),
    }),
    holders: Holders::None,
    event: Some(Event::change("clone", Subject::File(it.from)).to(Subject::File(it.to)).io(false).fills_file()),
    heads_only: false,
    token: TokenRule::Writable(Names {
        files: [Some(&mut it.from), Some(&mut it.to)],
        opens: [it.from_open.as_mut(), it.to_open.as_mut()],
        ..Names::default()
    }),
}
