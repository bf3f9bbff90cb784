//! The applied map of the shards of one drive: an LSM behind [`map::OrderedMap`].
//!
//! What is not in a table yet is in memory alone, without a journal: a crash takes it, and it is applied again from the log.
//! [`ShardMap::persist`] is the only promise: what was committed before it is in tables, synced.

mod cell;
mod cells;
mod compaction;
mod dead;
mod fence;
#[cfg(test)]
mod hangs;
#[cfg(test)]
mod large_tables;
mod no_space;
mod open;
mod recent;
mod resident;
mod salvage;
mod scrub;
mod sealed;
mod sealing;
mod shard;
pub mod sim;
mod tables;
#[cfg(test)]
mod tests;
mod tree;
mod verify;
mod workers;

pub use open::DriveMap;
pub use salvage::{DOUBT_KEY, DamagedStore, SALVAGED_MARK, damaged_stores, keys_in_doubt};
pub use scrub::StoreTable;
pub use sealing::unencrypted_stores;
pub use shard::{MARK_KEY, MapSnapshot, ShardMap};
pub use tables::COPIES;

/// Budgets of a drive's map.
#[derive(Clone, Copy, Debug)]
pub struct MapOptions {
    /// Bytes of the block cache that all shards of the drive share.
    pub cache_bytes: u64,
    /// Bytes that one shard gathers in memory before they go to a table.
    pub memtable_bytes: u64,
    /// Files kept open.
    pub open_files: usize,
}

impl Default for MapOptions {
    fn default() -> MapOptions {
        MapOptions { cache_bytes: 64 << 20, memtable_bytes: 8 << 20, open_files: 512 }
    }
}

/// Damage that a read or a compaction has found in one shard's store.
#[derive(Clone, Debug)]
pub struct StoreDamage {
    /// The shard.
    pub shard: types::ShardId,
    /// The store's directory, and what is wrong.
    pub reason: String,
    /// Whether the damaged store has been deleted since.
    pub is_deleted: bool,
}

/// The drive's map could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum MapOpenError {
    /// Another process has it.
    #[error("the metadata store in {0} is in use by another process")]
    InUse(std::path::PathBuf),
    /// The directory holds a format that this version does not know.
    #[error("the metadata store has format {0:?}, which this release does not support")]
    UnknownFormat(String),
    /// The folder cannot be read or written.
    #[error("the metadata store in {path}: {source}")]
    Io {
        /// Where.
        path: std::path::PathBuf,
        /// What the system says.
        source: std::io::Error,
    },
    /// A file is not as it was written.
    #[error("the metadata store is damaged: {path}: {reason}")]
    Damaged {
        /// The file, or the directory of its tree.
        path: std::path::PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The engine refused.
    #[error("metadata store engine: {0}")]
    Engine(String),
}
