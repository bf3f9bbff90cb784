//! The machine of a single node, for one run. The node's small files are real; its chunks, logs and stores are in memory.

use crate::whole::bugs::{Bug, Forgetful};
use crate::whole::drive::{Drive, Way};
use data::ChunkPeer;
use drive::headroom::Headroom;
use drive::log::{DriveLog, LogError, LogOptions};
use drive::map::{DriveMap, MapOpenError, MapOptions};
use drive::{Devices, DriveDirectory};
use env::block::SharedBlockFile;
use env::sim::SimClock;
use env::{BlockError, Random, SeededRandom, Workers};
use fabric::Address;
use futures_util::future::BoxFuture;
use metadata::{
    MetadataError, ReplicaSet, ReplicaSetConfig, Shard, ShardConfig, ShardOptions, ShardSet, ShardSetConfig,
};
use node::platform::{Listener, Platform};
use node::shards::{ShardHandle, Shards};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// Small, so that a shard that is in the way of others is told so.
const LOG: LogOptions = LogOptions { file_bytes: 16 << 10, purge_bytes: 32 << 10 };

pub(crate) struct Machine {
    /// By the number of the bay.
    pub(crate) drives: Arc<Mutex<Vec<Drive>>>,
    pub(crate) random: Arc<SeededRandom>,
    pub(crate) clock: Arc<SimClock>,
    pub(crate) shards: ShardOptions,
    pub(crate) bug: Option<Bug>,
}

impl Machine {
    /// The drive in the directory `drive-N`.
    fn drive(&self, bay: &Path) -> Drive {
        let number = bay.to_str().unwrap().rsplit('-').next().unwrap();
        self.drives.lock()[number.parse::<usize>().unwrap()].clone()
    }

    fn state_machine(&self, shipped: Arc<dyn map::Machine>) -> Arc<dyn map::Machine> {
        if self.bug == Some(Bug::Replay) { Arc::new(Forgetful) } else { shipped }
    }
}

impl Devices for Machine {
    fn open(&self, path: PathBuf, _: Option<u64>) -> Result<SharedBlockFile, BlockError> {
        Ok(self.drive(path.parent().unwrap()).chunks.file())
    }
}

impl Platform for Machine {
    fn devices(&self) -> &dyn Devices {
        self
    }

    fn open_log(&self, drive: &DriveDirectory, _: LogOptions) -> Result<DriveLog, LogError> {
        // The node takes a log without files for damaged.
        fs::write(drive.path().join("log/simulated.raftlog"), "").unwrap();
        self.drive(drive.path()).log.open(LOG, &self.workers())
    }

    fn open_store(&self, drive: &DriveDirectory, _: &MapOptions) -> Result<DriveMap, MapOpenError> {
        self.drive(drive.path()).maps.open()
    }

    fn open_shard(
        &self,
        mut config: ShardConfig,
        is_joint: bool,
    ) -> BoxFuture<'static, Result<Shard, MetadataError>> {
        config.machine = self.state_machine(config.machine);
        (config.options, config.together, config.workers) = (self.shards, Arc::default(), self.workers());
        let bug = self.bug;
        Box::pin(async move {
            match bug {
                _ if is_joint => Shard::open_joint(config).await,
                Some(Bug::Quorum) => metadata::sim::open_acknowledging_early(config).await,
                _ => Shard::open(config).await,
            }
        })
    }

    fn open_shard_set(
        &self,
        mut config: ShardSetConfig<ShardHandle>,
        random: Arc<dyn Random>,
    ) -> BoxFuture<'static, Result<Shards, MetadataError>> {
        config.machine = self.state_machine(config.machine);
        config.clock = self.clock.clone();
        let bug = self.bug;
        Box::pin(async move {
            match bug {
                Some(Bug::TwoPhase) => metadata::sim::open_without_asking(config, &*random).await,
                _ => ShardSet::open(config, &*random).await,
            }
        })
    }

    fn route_to_drive(&self, peer: Arc<dyn ChunkPeer>) -> Arc<dyn ChunkPeer> {
        Arc::new(Way { peer, random: self.random.clone() })
    }

    fn has_threads(&self) -> bool {
        false
    }

    fn workers(&self) -> Workers {
        env::sim::workers(self.random.clone())
    }

    fn headroom(&self, _: Headroom) -> Option<Headroom> {
        None
    }

    fn open_voter(&self, _: ReplicaSetConfig) -> BoxFuture<'static, Result<ReplicaSet, MetadataError>> {
        unreachable!("a single node has no voter")
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        unreachable!("a single node has no cluster port")
    }

    fn route(&self, _: Address) -> Address {
        unreachable!("a single node has no peers")
    }
}
