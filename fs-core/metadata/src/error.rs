//! The errors of a shard, and whether the command may have taken effect.

use crate::transaction::TxId;
use drive::log::LogError;
use map::MapError;
use serde::{Deserialize, Serialize};

/// Why a command was not applied. This depends only on the command and the store, so all replicas agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// It would change more than [`types::limits::COMMAND_KEYS_MAX`] keys.
    #[error("the command changes too many keys")]
    TooManyKeys,
    /// It would write a key that the store cannot hold: empty, or over 65,534 bytes.
    #[error("the command writes a key that the metadata store cannot hold")]
    BadKey,
    /// It needs slots of other shards.
    #[error("the command needs slots of other shards")]
    Elsewhere,
    /// It needs a key that a transaction has locked.
    #[error("the command needs keys locked by transaction {0}")]
    Locked(TxId),
    /// It does not decode, and was not logged; or it is a transaction record that contradicts itself.
    #[error("the command cannot be read")]
    Unreadable,
    /// It needs this cluster version, which the shard has not reached. It was not logged.
    #[error("the command needs cluster version {0}")]
    NeedsVersion(u32),
}

/// A shard did not do what it was asked.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MetadataError {
    /// The command, or what it reads and writes in several shards, is over
    /// [`types::limits::COMMAND_BYTES_MAX`] or [`types::limits::COMMAND_KEYS_MAX`]; nothing happened.
    #[error("a command of {0} bytes is too large")]
    TooLarge(usize),
    /// The command was refused; nothing changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The shard has stopped, for the reason given. A command that was on its way may or may not
    /// take effect when the shard is opened again.
    #[error("the shard has stopped: {0}")]
    Stopped(String),
    /// The shard was closed.
    #[error("the shard is closed")]
    Closed,
    /// Nothing happened: other transactions kept the command's keys locked for too long.
    #[error("the command needs keys locked by other transactions")]
    Busy,
    /// It is not known whether the command has taken effect, or will.
    #[error("the command's outcome is unknown: {0}")]
    InDoubt(String),
    /// The configuration makes no sense.
    #[error("shard configuration: {0}")]
    Config(String),
    /// Log and store do not belong together, or a record is corrupt. Nothing was changed.
    #[error("the shard is damaged: {0}")]
    Damaged(String),
    /// The log or the metadata store holds something that this release cannot interpret. Nothing was skipped.
    #[error("{0}; run the release that wrote this data, or a later one")]
    Incompatible(String),
    /// Too few log replicas can be read.
    #[error("{found} of the log's replicas can be read, {needed} are needed")]
    TooFewHomes {
        /// How many can be read.
        found: usize,
        /// How many are needed.
        needed: usize,
    },
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The store failed.
    #[error(transparent)]
    Map(#[from] MapError),
}

pub(crate) fn stopped(why: impl std::fmt::Display) -> MetadataError {
    MetadataError::Stopped(why.to_string())
}
