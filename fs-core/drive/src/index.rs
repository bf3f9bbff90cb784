//! Which chunks are on the drive and where: ordered by group, stripe, index.

mod packed;
mod paged;
mod record;
mod scratch;
#[cfg(test)]
mod tests;

use crate::chunk::ChunkInfo;
use packed::PackedIndex;

pub(crate) use paged::{PagedIndex, Paging};

/// A chunk and the unit of its header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Located {
    pub(crate) info: ChunkInfo,
    pub(crate) unit: u64,
}

impl Located {
    /// Units it takes: header and data.
    pub(crate) fn units(&self) -> u64 {
        u64::from(self.info.blocks) + 1
    }
}
