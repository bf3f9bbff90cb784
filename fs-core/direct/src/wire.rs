//! The messages of the chunk service. Chunk data are the payload.

use drive::DriveError;
use fabric::{Limits, Query};
use serde::{Deserialize, Serialize};
use types::limits::CHUNK_BYTES_MAX;
use vfs::{ChunkReceipt, StripeGrant};

/// The service's name and version.
pub const SERVICE: &str = "direct/1";

/// A request to a node.
#[derive(Debug, Serialize, Deserialize)]
pub enum ChunkCall {
    /// Asks whether the cluster offers direct I/O.
    IsOffered,
    /// Reads blocks of a chunk.
    Read {
        /// The stripe.
        grant: StripeGrant,
        /// The chunk.
        index: u8,
        /// The first block.
        first: u16,
        /// The number of blocks.
        count: u16,
    },
    /// Creates a chunk.
    Write {
        /// The stripe.
        grant: StripeGrant,
        /// The chunk.
        index: u8,
        /// The checksum of each block.
        crcs: Vec<u32>,
    },
}

impl Query for ChunkCall {}

/// A node's reply.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChunkReply {
    /// To [`ChunkCall::IsOffered`].
    Offered(bool),
    /// The stored checksums of the blocks that were read.
    Blocks(Vec<u32>),
    /// The chunk is durable.
    Written(ChunkReceipt),
    /// The grant does not allow the request.
    Refused(Refusal),
    /// The drive's error.
    Failed(DriveError),
}

/// Why a grant does not allow a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// No node of this cluster has signed it.
    #[error("the grant's signature is wrong")]
    Signature,
    /// Its time is over.
    #[error("the grant has expired")]
    Expired,
    /// It is for another operation, chunk or length.
    #[error("the request is outside the grant")]
    Scope,
    /// Its chunk has been sent before.
    #[error("the grant has been used")]
    Used,
}

/// The limits of the service.
#[must_use]
pub fn limits() -> Limits {
    Limits {
        meta_bytes: 8 << 10,
        payload_bytes: CHUNK_BYTES_MAX as u32,
        in_flight: 32,
        waiting: 0,
        connections: 1024,
    }
}
