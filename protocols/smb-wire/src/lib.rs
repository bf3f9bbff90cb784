//! The SMB 2 and 3 wire format (MS-SMB2) and its information classes (MS-FSCC), as a server needs them.
//!
//! Requests are decoded and replies encoded. Decoders check every offset and count against the message,
//! allocate in proportion to its size, and fail with the [`Status`] that the client is to get.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "fields and constants have the names that MS-SMB2 and MS-FSCC give them")]

pub mod apple;
pub mod chain;
pub mod continuity;
pub mod directory;
pub mod fields;
pub mod file_info;
pub mod flags;
pub mod fs_info;
pub mod fsctl;
pub mod header;
pub mod negotiate;
pub mod reply;
pub mod request;
pub mod security;
pub mod set_info;
mod status;
pub mod symlink;
mod time;

pub use header::Header;
pub use request::Request;
pub use status::{SmbResult, Status};
pub use time::FileTime;
