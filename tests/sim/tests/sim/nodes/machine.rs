//! A simulated machine. A node's small files are real. Its chunks, logs and stores are in memory, and real files in
//! their places hold their numbers, so that the node's own code erases and renames them.

use crate::failover::sessions::streams::{Interface, Streams};
use bytes::Bytes;
use drive::headroom::Headroom;
use drive::log::sim::SimLog;
use drive::log::{DriveLog, LogError, LogOptions};
use drive::map::sim::SimMaps;
use drive::map::{DriveMap, MapOpenError, MapOptions};
use drive::{Devices, DriveDirectory};
use env::block::SharedBlockFile;
use env::sim::SimDisk;
use env::{BlockError, Random, SeededRandom, SystemClock, Workers};
use fabric::Address;
use futures_util::future::BoxFuture;
use map::{MapError, OrderedMapMut};
use metadata::{MetadataError, ReplicaSet, ReplicaSetConfig};
use node::platform::{Listener, Platform};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use tokio::runtime::Handle;

pub(crate) struct Machine {
    id: u32,
    pub(crate) path: PathBuf,
    pub(crate) random: Arc<SeededRandom>,
    streams: Arc<Mutex<Streams>>,
    disks: Mutex<Vec<SimDisk>>,
    logs: Mutex<Vec<SimLog>>,
    stores: Mutex<Vec<SimMaps>>,
    /// The store that was opened last.
    pub(crate) store: Mutex<Option<DriveMap>>,
    pub(crate) applied: Applied,
}

/// While it is set: the commands that a node's voters have applied.
pub(crate) type Applied = Arc<Mutex<Option<Vec<Bytes>>>>;

struct Recording(Arc<dyn map::Machine>, Applied);

impl map::Machine for Recording {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        self.1.lock().iter_mut().for_each(|applied| applied.push(command.clone()));
        self.0.apply(map, command)
    }

    fn is_counted(&self, key: &[u8]) -> bool {
        self.0.is_counted(key)
    }

    fn is_shared(&self, key: &[u8]) -> bool {
        self.0.is_shared(key)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        self.0.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        self.0.newest_version()
    }
}

impl Machine {
    pub(crate) fn new(id: u32, seed: u64, streams: Arc<Mutex<Streams>>) -> Machine {
        let (path, random) = (PathBuf::from(format!("node-{id}")), Arc::new(SeededRandom::new(seed)));
        fs::create_dir(&path).unwrap();
        let (disks, logs, stores, store, applied) = Default::default();
        Machine { id, path, random, streams, disks, logs, stores, store, applied }
    }

    pub(crate) fn drive(&self) -> PathBuf {
        self.path.join("drive-0")
    }

    pub(crate) fn cut_power(&self) {
        self.streams.lock().listeners.remove(&self.id.into());
        for disk in self.disks.lock().iter() {
            disk.cut_power();
            disk.power_on();
        }
        self.logs.lock().iter().for_each(|log| log.cut_power(self.random.below(2) == 0));
        *self.store.lock() = None;
        self.stores.lock().iter().for_each(SimMaps::cut_power);
        // A node lives as long as its process, and keeps its locks.
        for directory in [self.path.clone(), self.drive()] {
            let _ = fs::remove_file(directory.join("lock"));
        }
    }
}

/// The item whose number is in `file`, or a new one if there is no such file.
fn find_or_create<T: Clone>(all: &Mutex<Vec<T>>, file: &Path, create: impl FnOnce() -> T) -> T {
    let mut all = all.lock();
    if !file.exists() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, all.len().to_string()).unwrap();
        all.push(create());
    }
    all[fs::read_to_string(file).unwrap().parse::<usize>().unwrap()].clone()
}

impl Devices for Machine {
    fn open(&self, path: PathBuf, create: Option<u64>) -> Result<SharedBlockFile, BlockError> {
        Ok(find_or_create(&self.disks, &path, || SimDisk::new(self.random.next(), create.unwrap())).file())
    }
}

impl Platform for Machine {
    fn devices(&self) -> &dyn Devices {
        self
    }

    fn open_log(&self, drive: &DriveDirectory, options: LogOptions) -> Result<DriveLog, LogError> {
        let file = drive.path().join("log/number.raftlog");
        find_or_create(&self.logs, &file, || SimLog::new(self.random.clone())).open(options, &self.workers())
    }

    fn open_store(&self, drive: &DriveDirectory, _: &MapOptions) -> Result<DriveMap, MapOpenError> {
        find_or_create(&self.stores, &drive.path().join("map/number"), || SimMaps::new(self.random.clone()))
            .open()
            .inspect(|store| *self.store.lock() = Some(store.clone()))
    }

    fn headroom(&self, _: Headroom) -> Option<Headroom> {
        None
    }

    fn open_voter(
        &self,
        mut config: ReplicaSetConfig,
    ) -> BoxFuture<'static, Result<ReplicaSet, MetadataError>> {
        for shard in &mut config.shards {
            shard.machine = Arc::new(Recording(shard.machine.clone(), self.applied.clone()));
        }
        Box::pin(metadata::sim::open_replica_set(config, Arc::new(SystemClock::new()), None))
    }

    fn workers(&self) -> Workers {
        env::sim::workers(self.random.clone())
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        let (id, streams) = (self.id, self.streams.clone());
        let listener: Listener = Box::new(move |port| {
            streams.lock().listeners.insert(id.into(), (Handle::current(), port));
            Box::pin(std::future::pending())
        });
        Box::pin(async { Ok(listener) })
    }

    fn route(&self, address: Address) -> Address {
        let Address::Node { node, .. } = address else { panic!("no route to {address:?}") };
        let network = Arc::new(Interface { machine: self.id.into(), streams: self.streams.clone() });
        Address::Supplied { node, network }
    }
}
