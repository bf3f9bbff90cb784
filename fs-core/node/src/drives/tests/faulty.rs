//! A real machine whose metadata stores are in memory, and whose drives a test can break.

use crate::bays::OpenDrive;
use crate::platform::{Listener, Platform, SystemPlatform};
use drive::headroom::Headroom;
use drive::log::{DriveLog, LogError, LogOptions};
use drive::map::sim::SimMaps;
use drive::map::{DriveMap, MapOpenError, MapOptions};
use drive::{Devices, DriveDirectory};
use env::{SeededRandom, Workers};
use fabric::Address;
use futures_util::future::BoxFuture;
use metadata::{MetadataError, ReplicaSet, ReplicaSetConfig, Shard, ShardConfig};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A drive to close, and the number of shards that get their joint configuration first.
type Countdown = Option<(usize, Arc<OpenDrive>)>;

#[derive(Default)]
pub(crate) struct FaultyPlatform {
    stores: Mutex<BTreeMap<PathBuf, SimMaps>>,
    pub(crate) close_in_move: Arc<Mutex<Countdown>>,
}

impl FaultyPlatform {
    /// The metadata stores of the drive in `directory`.
    pub(crate) fn stores(&self, directory: &Path) -> SimMaps {
        let new = || SimMaps::new(Arc::new(SeededRandom::new(1)));
        self.stores.lock().entry(directory.to_owned()).or_insert_with(new).clone()
    }
}

/// Counts `opened` shards, and closes the drive if it is due.
async fn count(countdown: &Mutex<Countdown>, opened: usize) {
    let due = countdown.lock().take_if(|(left, _)| {
        *left -= opened;
        *left == 0
    });
    if let Some((_, drive)) = due {
        drive.close().await;
    }
}

impl Platform for FaultyPlatform {
    fn devices(&self) -> &dyn Devices {
        SystemPlatform.devices()
    }

    fn open_log(&self, drive: &DriveDirectory, options: LogOptions) -> Result<DriveLog, LogError> {
        SystemPlatform.open_log(drive, options)
    }

    fn open_store(&self, drive: &DriveDirectory, _: &MapOptions) -> Result<DriveMap, MapOpenError> {
        self.stores(drive.path()).open()
    }

    fn headroom(&self, _: Headroom) -> Option<Headroom> {
        None
    }

    fn open_voter(&self, config: ReplicaSetConfig) -> BoxFuture<'static, Result<ReplicaSet, MetadataError>> {
        SystemPlatform.open_voter(config)
    }

    fn workers(&self) -> Workers {
        SystemPlatform.workers()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        SystemPlatform.listen(address)
    }

    fn route(&self, address: Address) -> Address {
        address
    }

    fn open_shard(
        &self,
        config: ShardConfig,
        is_joint: bool,
    ) -> BoxFuture<'static, Result<Shard, MetadataError>> {
        if !is_joint {
            return SystemPlatform.open_shard(config, false);
        }
        let countdown = self.close_in_move.clone();
        Box::pin(async move {
            count(&countdown, 0).await;
            let opened = Shard::open_joint(config).await;
            count(&countdown, 1).await;
            opened
        })
    }
}
