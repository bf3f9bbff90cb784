//! Direct I/O in a cluster: the client moves the bytes to or from the drives, and the owner only decides.
//!
//! Heads do not use these requests. The client library turns large reads and writes into them.

use crate::WriteReply;
use crate::operation::prelude::*;
use crate::{OpenId, ReadReply};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileId};

/// The owner's signed permission to read or to write one stripe. Its body is opaque at this interface.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StripeGrant {
    /// The terms.
    pub body: Bytes,
    /// Their signature.
    pub mac: [u8; 32],
}

/// A node's signed confirmation that one chunk of a granted stripe is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChunkReceipt {
    /// How long the drive took, in microseconds. The owner places later stripes around slow drives.
    pub took_us: u32,
    /// The signature.
    pub mac: [u8; 32],
}

/// A [`crate::Read`] that may be answered with the places of the bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadLayout {
    /// The file.
    pub file: FileId,
    /// The open it goes through.
    pub open: Option<OpenId>,
    /// The first byte.
    pub offset: u64,
    /// Most bytes to read, at most [`types::limits::IO_BYTES_MAX`].
    pub length: u32,
    /// Grant only stripes all of whose bytes are in this file. The owner sets it for mounts with a token.
    pub unshared_only: bool,
}

/// The bytes, or where they are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReadLayoutReply {
    /// The range is not eligible, and the owner has read it.
    Data(ReadReply),
    /// The client is to read the range.
    Layout(Layout),
}

/// Where the bytes of a read are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// The number of bytes; fewer than asked only at the end of the file.
    pub length: u32,
    /// Whether the file ends with them.
    pub end: bool,
    /// In order. Bytes that no run covers are zeros.
    pub runs: Vec<LayoutRun>,
}

/// Consecutive bytes of a read that are in one stripe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LayoutRun {
    /// The position of the first byte in the read.
    pub position: u32,
    /// Its position in the stripe.
    pub at: u32,
    /// The number of bytes.
    pub length: u32,
    /// The stripe.
    pub grant: StripeGrant,
}

/// Asks for new stripes for a write. It needs the rights of a [`crate::Write`], and changes no file.
///
/// [`types::FsError::NotSupported`] means that the bytes have to go through the owner.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GrantWrite {
    /// The file.
    pub file: FileId,
    /// The open it goes through.
    pub open: Option<OpenId>,
    /// The bytes to write.
    pub range: ByteRange,
}

/// The stripes of one write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GrantWriteReply {
    /// Names the grant in [`WriteDirect`]. Never reused.
    pub id: u64,
    /// They take the bytes in this order.
    pub stripes: Vec<StripeGrant>,
}

/// Makes the stripes of a grant part of the file, durably. The rights are checked again.
///
/// [`types::FsError::NotSupported`] means that the grant has ended or was used.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteDirect {
    /// The file of the grant.
    pub file: FileId,
    /// The open it goes through.
    pub open: Option<OpenId>,
    /// The range of the grant.
    pub range: ByteRange,
    /// [`GrantWriteReply::id`].
    pub id: u64,
    /// One for each chunk, by stripe and index.
    pub receipts: Vec<ChunkReceipt>,
}

operation! {
    it: ReadLayout -> ReadLayoutReply,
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

operation! {
    it: GrantWrite -> GrantWriteReply,
    // A grant that is not used expires.
    read_only: true,
    cancellation: Allowed,
    retry: NotRecorded,
    route: Route::File(it.file),
    effects: Effects::NONE,
    holders: Holders::None,
    event: Some(Event::read("write", Subject::File(it.file)).io(it.open.is_none()).fills_file()),
    heads_only: false,
    token: TokenRule::Writable(Names::open_file(&mut it.file, &mut it.open)),
}

operation! {
    it: WriteDirect -> WriteReply,
    read_only: false,
    cancellation: Ignored,
    retry: NotRecorded,
    route: Route::File(it.file),
    effects: Effects::on_content(it.file, it.open, Overwrite::Of(it.range)),
    holders: Holders::None,
    event: Some(Event::change("write", Subject::File(it.file)).io(it.open.is_none()).fills_file()),
    heads_only: false,
    token: TokenRule::Writable(Names::open_file(&mut it.file, &mut it.open)),
}
