//! The configuration of a shard: its log replicas, its store replicas and its budgets.

use crate::MetadataError;
use crate::host::Hosting;
use drive::log::ShardLog;
use drive::map::DriveMap;
use env::Workers;
use map::Machine;
use placement::SlotTable;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use types::ShardId;

/// The log replicas of a mirror. Every entry goes to both, or to the one that is left, so either is enough to open the
/// shard. The caller must give one that has dropped out a new incarnation, so that it is refilled before it counts.
pub const MIRRORED_LOGS: usize = 2;

/// How many of `count` log replicas are needed to open a shard.
#[must_use]
pub fn log_quorum(count: usize) -> usize {
    if count == MIRRORED_LOGS { 1 } else { count / 2 + 1 }
}

/// One drive's replica of the voter's log.
#[derive(Clone)]
pub struct LogReplica {
    /// The shard's log on the drive.
    pub log: ShardLog,
    /// Identifies this use of the drive. A wiped drive needs a new incarnation, or its empty log would count
    /// towards a quorum.
    pub incarnation: u128,
}

/// One drive's replica of the shard's store.
#[derive(Clone)]
pub struct StoreReplica {
    /// The stores of all shards on the drive.
    pub map: DriveMap,
    /// Identifies this use of the drive. A store that was written under another incarnation is rebuilt.
    pub incarnation: u128,
}

/// Counts the commands that are applied, and not yet durable in the stores.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    commands: AtomicU64,
    bytes: AtomicU64,
}

impl Applied {
    pub(crate) fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, commands: u64, bytes: u64) {
        self.commands.fetch_add(commands, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn settle(&self, commands: u64, bytes: u64) {
        self.commands.fetch_sub(commands, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Limits the unsynced commands of all shards together, which take memory and log space. Once it is spent,
/// the shards over their own limit sync their stores. One busy shard may use all of it, so short-lived values
/// never reach a table.
#[derive(Debug, Default)]
pub struct PersistBudget {
    commands_max: u64,
    bytes_max: u64,
    pub(crate) applied: Applied,
}

impl PersistBudget {
    /// For so many commands, and bytes of commands.
    #[must_use]
    pub fn new(commands_max: u64, bytes_max: u64) -> PersistBudget {
        PersistBudget { commands_max, bytes_max, applied: Applied::default() }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.applied.commands() >= self.commands_max || self.applied.bytes() >= self.bytes_max
    }
}

/// Budgets of a shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardOptions {
    /// Once [`ShardConfig::together`] is spent, the store is synced and the log purged after this many
    /// commands. This roughly bounds the replay after a power loss.
    pub persist_commands: u64,
    /// Bytes of commands after which the same is done.
    pub persist_bytes: u64,
    /// Bytes of commands that wait or are in flight; more wait outside.
    pub queue_bytes: u32,
    /// Bytes copied in one step while a store replica is filled. New changes wait for the step.
    pub fill_bytes: usize,
}

impl Default for ShardOptions {
    fn default() -> ShardOptions {
        ShardOptions {
            persist_commands: 16_384,
            persist_bytes: 16 << 20,
            queue_bytes: 8 << 20,
            fill_bytes: 256 << 10,
        }
    }
}

/// What a shard is opened with.
#[derive(Clone)]
pub struct ShardConfig {
    /// Which shard.
    pub id: ShardId,
    /// The voter: this shard in this process. Never reused for another, not even after the loss of its log
    /// replicas; never 0.
    pub voter: u64,
    /// What the commands mean.
    pub machine: Arc<dyn Machine>,
    /// Which shard holds which slot; never another table for the same log. A split stores the slots in the shard.
    pub slots: Arc<SlotTable>,
    /// The reachable log replicas, each on its own drive.
    pub log_replicas: Vec<LogReplica>,
    /// How many log replicas the shard has, 2P + 1 or [`MIRRORED_LOGS`], the missing ones included.
    pub log_count: usize,
    /// The reachable store replicas, each on its own drive: P + 1 if none is missing. The most advanced one
    /// becomes the primary.
    pub stores: Vec<StoreReplica>,
    /// Budgets.
    pub options: ShardOptions,
    /// The budget that it shares with other shards. By default it has only its own limits.
    pub together: Arc<PersistBudget>,
    /// Provides its threads.
    pub workers: Workers,
}

impl ShardConfig {
    pub(crate) fn hosting(&self) -> Hosting {
        Hosting { shard: self.id, slots: self.slots.clone(), machine: self.machine.clone() }
    }

    pub(crate) fn check_log_count(&self) -> Result<(), MetadataError> {
        let (here, count) = (self.log_replicas.len(), self.log_count);
        if (count.is_multiple_of(2) && count != MIRRORED_LOGS) || here > count {
            return Err(MetadataError::Config(format!(
                "{here} of {count} log replicas, which is not 2P + 1"
            )));
        }
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<(), MetadataError> {
        if self.voter == 0 {
            return Err(MetadataError::Config("voter 0".to_owned()));
        }
        if !self.slots.shards().contains(&self.id) {
            return Err(MetadataError::Config(format!("shard {} holds no slots", self.id.0)));
        }
        if self.stores.is_empty() {
            return Err(MetadataError::Config("no drive has a metadata store replica".to_owned()));
        }
        let doubled =
            |n: usize| self.stores[..n].iter().any(|it| it.incarnation == self.stores[n].incarnation);
        if (0..self.stores.len()).any(doubled) {
            return Err(MetadataError::Config("two metadata store replicas for one placement".to_owned()));
        }
        if self.log_replicas.iter().any(|replica| replica.log.shard() != self.id) {
            return Err(MetadataError::Config("a log replica of another shard".to_owned()));
        }
        if (self.options.queue_bytes as usize) < types::limits::COMMAND_BYTES_MAX {
            return Err(MetadataError::Config("a queue that is smaller than a command".to_owned()));
        }
        Ok(())
    }
}
