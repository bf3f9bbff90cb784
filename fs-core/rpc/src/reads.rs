//! Batches of independent reads; see [`crate::wire::Call::Reads`].

use serde::{Deserialize, Serialize};
use types::FileId;
use vfs::{Lookup, Read, ReadLink, Request};

/// The most requests in one call.
pub const REQUESTS_MAX: usize = 512;
/// The largest sum of [`ReadRequest::payload_bytes`] in one call.
pub const PAYLOAD_BYTES_MAX: u32 = 4 << 20;
/// The most supplementary groups of the caller. The owner copies them for each request.
pub const GROUPS_MAX: usize = 1024;

/// A request that can be part of a batch.
#[derive(Clone, Serialize, Deserialize)]
pub enum ReadRequest {
    /// Finds an entry of a directory.
    Lookup(Lookup),
    /// Reads a symbolic link.
    ReadLink(ReadLink),
    /// Reads data, without an open.
    Read(Read),
}

impl ReadRequest {
    /// The inode whose owner serves the request.
    #[must_use]
    pub fn file(&self) -> FileId {
        match self {
            ReadRequest::Lookup(it) => it.dir,
            ReadRequest::ReadLink(it) => it.file,
            ReadRequest::Read(it) => it.file,
        }
    }

    /// The most payload that its reply has. That of a lookup names an owner.
    #[must_use]
    pub fn payload_bytes(&self) -> u64 {
        if let ReadRequest::Read(read) = self { read.length.into() } else { 1 }
    }
}

impl From<ReadRequest> for Request {
    fn from(request: ReadRequest) -> Request {
        match request {
            ReadRequest::Lookup(it) => it.into(),
            ReadRequest::ReadLink(it) => it.into(),
            ReadRequest::Read(it) => it.into(),
        }
    }
}
