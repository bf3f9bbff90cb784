//! What a shard is made of.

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

/// A drive that keeps the voter's log.
#[derive(Clone)]
pub struct LogReplica {
    /// The shard's log on the drive.
    pub log: ShardLog,
    /// Which life of the drive's home this is: a drive that was wiped and comes back must come
    /// with another one, else its empty log would count.
    pub incarnation: u128,
}

/// A drive that keeps a copy of the map.
#[derive(Clone)]
pub struct StoreReplica {
    /// The drive's maps.
    pub map: DriveMap,
    /// Which life of the seat this is: a copy that was made for another one is not taken.
    pub incarnation: u128,
}

/// What was applied and is not durable in maps.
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

/// What shards may have applied, all together, before those with more than their share make their maps durable: until then it is in
/// memory and in logs. One that is at work alone has all of it, so that what is soon replaced never comes to a table.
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
    /// Commands after which the map is made durable and the log purged, once [`ShardConfig::together`] is spent: what is applied again
    /// after a power cut is at most about that.
    pub persist_commands: u64,
    /// Bytes of commands after which the same is done.
    pub persist_bytes: u64,
    /// Bytes of commands that wait or are in flight; more wait outside.
    pub queue_bytes: u32,
    /// Bytes that go to a copy of the map at once while it is filled; the changes of the meantime wait as long.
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
pub struct ShardConfig {
    /// Which shard.
    pub id: ShardId,
    /// The voter: this shard in this process. Never reused for another, not even after the loss
    /// of its homes; never 0.
    pub voter: u64,
    /// What the commands mean.
    pub machine: Arc<dyn Machine>,
    /// Which shard holds which slot; never another table for the same log. A split stores the slots in the shard.
    pub slots: Arc<SlotTable>,
    /// The homes of the log that can be reached, each on another drive.
    pub log_replicas: Vec<LogReplica>,
    /// How many homes the shard has, 2P + 1 or [`MIRRORED_LOGS`], the missing ones included.
    pub log_count: usize,
    /// The copies of the map that can be reached, each on another drive, P + 1 when nothing is away.
    /// The one that is most advanced is read from.
    pub stores: Vec<StoreReplica>,
    /// Budgets.
    pub options: ShardOptions,
    /// What it may have applied together with other shards; nothing more than its own share by default.
    pub together: Arc<PersistBudget>,
    /// Who runs it.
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
        let doubled = |n: usize| {
            self.stores[..n].iter().any(|replica| replica.incarnation == self.stores[n].incarnation)
        };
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
