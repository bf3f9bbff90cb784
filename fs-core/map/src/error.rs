//! The errors of reading a map.

use types::{ShardId, Slot};

/// Held by a transaction that is not decided yet, or not yet finished where it is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locked {
    /// The shard that holds the key.
    pub shard: ShardId,
    /// The transaction, as its host numbers them.
    pub holder: u128,
}

/// Why a map gave no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MapError {
    /// The map could not be read, or has a record of an unknown version. Fatal to the machine that runs on it,
    /// never an answer to a client.
    #[error("metadata store: {0}")]
    Broken(String),
    /// The map was read, but a record cannot be decoded or contradicts another. Only work that needs the record fails.
    #[error("inconsistent metadata: {0}")]
    Inconsistent(String),
    /// The map cannot be read now.
    #[error("{0}")]
    Away(String),
    /// The map is remote, and the key is not fetched yet. The miss is recorded: fetch, and repeat the query.
    #[error("it has to be fetched")]
    Absent,
    /// Keys of this slot are in another map.
    #[error("slot {} is not here", .0.0)]
    Elsewhere(Slot),
    /// The value may be about to change: ask again when the holder has finished.
    #[error("a key of shard {} is locked by transaction {:x}", .0.shard.0, .0.holder)]
    Locked(Locked),
}
