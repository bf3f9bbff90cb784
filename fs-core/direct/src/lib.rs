//! Direct I/O: clients read and write stripes on the drives of all nodes, under grants that an owner signs.
//!
//! - `grant`: the terms of a grant, and the key that signs grants and receipts.
//! - `service`: each node's chunk service, which checks the grant of every request.
//! - `client`: erasure coding, checksums and reconstruction at the client.
//!
//! The owner's side is in the `server` crate. docs/internals/direct.md gives the reasons.

#![forbid(unsafe_code)]

mod client;
mod grant;
pub mod metrics;
mod service;
pub mod wire;

pub use client::{DirectClient, DirectError, Nodes};
pub use data::Parts;
pub use grant::{GrantKey, Permission, Target, Terms};
pub use service::{Host, serve};

use std::time::Duration;

/// Shorter reads go through the owner, which saves them a round trip and may have them cached.
pub const READ_BYTES_MIN: u32 = 128 << 10;
/// Shorter writes go through the owner, which packs them into full stripes.
pub const WRITE_BYTES_MIN: usize = 512 << 10;
/// The longest write of one grant. It fits one command even as stripes with a single data chunk.
pub const WRITE_BYTES_MAX: usize = 16 << 20;
/// How long the drives honour a grant.
pub const GRANT_LIFETIME: Duration = Duration::from_secs(10);
