//! What a node needs from its machine: storage engines, threads and the network. A simulation replaces them, and
//! runs everything above them as it ships.

use crate::shards::{ShardHandle, Shards};
use data::ChunkPeer;
use drive::headroom::Headroom;
use drive::log::{DriveLog, LogError, LogOptions};
use drive::map::{DriveMap, MapOpenError, MapOptions};
use drive::{Devices, DriveDirectory};
use env::{Engine, Random, Workers};
use fabric::{Address, Port};
use futures_util::future::BoxFuture;
use metadata::{MetadataError, ReplicaSet, ReplicaSetConfig, Shard, ShardConfig, ShardSetConfig};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// A bound cluster port. Given the node's services, it accepts connections for ever.
pub type Listener = Box<dyn FnOnce(Port) -> BoxFuture<'static, ()> + Send>;

/// The machine that a node runs on.
pub trait Platform: Send + Sync {
    /// Opens the files that hold chunks.
    fn devices(&self) -> &dyn Devices;
    /// Opens a drive's log. Blocks on the disk.
    fn open_log(&self, drive: &DriveDirectory, options: LogOptions) -> Result<DriveLog, LogError>;
    /// Opens a drive's metadata store. Blocks on the disk.
    fn open_store(&self, drive: &DriveDirectory, options: &MapOptions) -> Result<DriveMap, MapOpenError>;
    /// The space to reserve for a log and a store; `None` if they are on no file system.
    fn headroom(&self, wanted: Headroom) -> Option<Headroom>;
    /// Opens a voter, whose leases follow this machine's clock.
    fn open_voter(&self, config: ReplicaSetConfig) -> BoxFuture<'static, Result<ReplicaSet, MetadataError>>;
    /// Runs the shards and the work that blocks.
    fn workers(&self) -> Workers;
    /// Binds the cluster port.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>>;
    /// The way from this machine to a cluster port.
    fn route(&self, address: Address) -> Address;
    /// The way to the chunks of a local drive.
    fn route_to_drive(&self, peer: Arc<dyn ChunkPeer>) -> Arc<dyn ChunkPeer> {
        peer
    }
    /// Opens a single node's shard, with [`Shard::open_joint`] if `is_joint`.
    fn open_shard(
        &self,
        config: ShardConfig,
        is_joint: bool,
    ) -> BoxFuture<'static, Result<Shard, MetadataError>> {
        if is_joint { Box::pin(Shard::open_joint(config)) } else { Box::pin(Shard::open(config)) }
    }
    /// Starts the transactions across a single node's shards.
    fn open_shard_set(
        &self,
        config: ShardSetConfig<ShardHandle>,
        random: Arc<dyn Random>,
    ) -> BoxFuture<'static, Result<Shards, MetadataError>> {
        Box::pin(async move { Shards::open(config, &*random).await })
    }
    /// Whether other tasks go on while one blocks its thread.
    fn has_threads(&self) -> bool {
        true
    }
}

/// A real machine.
pub struct SystemPlatform;

impl Platform for SystemPlatform {
    fn devices(&self) -> &dyn Devices {
        &Engine::Auto
    }

    fn open_log(&self, drive: &DriveDirectory, options: LogOptions) -> Result<DriveLog, LogError> {
        drive.open_log(options)
    }

    fn open_store(&self, drive: &DriveDirectory, options: &MapOptions) -> Result<DriveMap, MapOpenError> {
        drive.open_map(options)
    }

    fn headroom(&self, wanted: Headroom) -> Option<Headroom> {
        Some(wanted)
    }

    fn open_voter(&self, config: ReplicaSetConfig) -> BoxFuture<'static, Result<ReplicaSet, MetadataError>> {
        Box::pin(ReplicaSet::open(config))
    }

    fn workers(&self) -> Workers {
        Workers::default()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        Box::pin(async move {
            let socket = TcpListener::bind(address).await?;
            let listener: Listener =
                Box::new(|port| Box::pin(async move { port.serve(socket, std::future::pending()).await }));
            Ok(listener)
        })
    }

    fn route(&self, address: Address) -> Address {
        address
    }
}
