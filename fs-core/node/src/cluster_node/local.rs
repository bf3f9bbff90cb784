//! Makes this node's drives and its voters match the topology.
//!
//! A drive is formatted once for each id that the topology gives its bay, and a voter's log is created once for
//! each voter id. The node records both, so that a lost drive or log is reported and never silently replaced by
//! an empty one.

pub(super) mod drive_replicas;
mod lost_records;
pub(super) mod standalone;
pub(super) mod store_scrub;
pub(super) mod voters;

use super::wire::DriveReport;
use super::{ClusterNode, NodeError, groups};
use crate::bays::{Bay, BayError, DriveSettings, FailedDrive, OpenDrive};
use crate::drives::{DriveManager, DriveSet, out_of_service};
use control::node_directory::{NodeDirectory, NodeState};
use control::topology::drive_replicas::DriveReplicas;
use control::topology::{Topology, drive_number};
use crypto::cluster_key;
use drive::DriveIdentity;
use drive::headroom::Headroom;
use env::{SpawnOn, Workers};
use fabric::Registration;
use futures_util::future::join_all;
use metadata::MetadataError;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use types::{DriveId, ShardId};

/// The pause before a failed format is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long the node waits for a drive that may hang, before it goes on without it.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// This node's drives and voter.
#[derive(Default)]
pub(super) struct Local {
    bays: RwLock<BTreeMap<u16, Bay>>,
    /// Has the drives in the place of `bays` while the node is standalone.
    manager: RwLock<Option<Arc<DriveManager>>>,
    /// The replicas that the voter runs on, if it has several.
    drive_replicas: Mutex<Option<DriveReplicas>>,
    /// The replicas that it should run and cannot: shard and voter.
    pub(super) failed: Mutex<BTreeSet<(ShardId, u64)>>,
    /// The damage for which a voter has had itself replaced.
    replaced_stores: Mutex<BTreeSet<String>>,
    /// The drives to which a copy of the node's state is being written.
    copying: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// Held through every change.
    running: AsyncMutex<Running>,
}

#[derive(Default)]
struct Running {
    voters: voters::State,
    services: BTreeMap<u16, Registration>,
    /// Moves the failed replicas of a standalone node.
    monitor: Option<JoinHandle<()>>,
    /// Its open drives, while they have no manager.
    unmanaged: Option<DriveSet>,
    is_closed: bool,
}

impl Local {
    /// The open drive with this id.
    pub(super) fn drive(&self, id: DriveId) -> Option<Arc<OpenDrive>> {
        self.bays.read().values().find(|bay| bay.drive == id)?.open.clone().ok()
    }

    /// The way to the chunks of the open or failed drive with this id.
    pub(super) fn peer(&self, id: DriveId) -> Option<Arc<dyn data::ChunkPeer>> {
        self.bays.read().values().find(|bay| bay.drive == id)?.peer()
    }

    /// Writes the node's state to every working drive. A drive that fails or hangs is only logged.
    pub(super) async fn copy_to_drives(&self, workers: &Workers, state: &NodeState) {
        let drives: Vec<PathBuf> =
            self.bays.read().values().filter(|bay| bay.serves()).map(|bay| bay.path.clone()).collect();
        join_all(drives.into_iter().map(|drive| self.copy_to_drive(workers, drive, state.clone()))).await;
    }

    async fn copy_to_drive(&self, workers: &Workers, drive: PathBuf, state: NodeState) {
        if !self.copying.lock().insert(drive.clone()) {
            return;
        }
        let (copying, path, (done, copied)) = (self.copying.clone(), drive.clone(), oneshot::channel());
        // A thread of its own: the runtime would wait for a hung one at its end.
        let started = workers.start("node-copy", async move {
            let result = NodeDirectory::copy_to_drive(&path, &state);
            copying.lock().remove(&path);
            drop(done.send(result));
        });
        let error = match timeout(DRIVE_TIMEOUT, copied).await {
            Ok(Ok(Ok(()))) => return,
            Ok(Ok(Err(error))) => error.to_string(),
            _ => "the drive does not answer".to_owned(),
        };
        if started.is_err() {
            self.copying.lock().remove(&drive);
        }
        tracing::warn!(drive = %drive.display(), %error, "this drive's copy of the node's state is out of date");
    }

    pub(super) fn failed_voter(&self) -> Option<u64> {
        self.failed.lock().first().map(|(_, voter)| *voter)
    }

    pub(super) fn reports(&self, topology: &Topology, node: u32) -> Vec<DriveReport> {
        let report = |bay: &Bay| DriveReport {
            id: bay.drive,
            path: bay.path.display().to_string(),
            size: bay.size,
            stat: bay.open.as_ref().map(|open| open.chunks.stat()).map_err(Clone::clone),
            can_vote: bay.is_healthy(),
            damage: self.damage_on(bay, topology, node),
            metadata_bytes: 0,
        };
        self.bays.read().values().map(report).collect()
    }
}

/// Follows the topology, until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let mut topology = node.watch_topology();
    loop {
        let generation = groups::generation(&node);
        let failed = node.converge().await.inspect_err(|error| {
            tracing::error!(%error, "this node's drives do not match the cluster's topology; will retry");
        });
        tokio::select! {
            biased;
            _ = topology.changed() => {}
            () = groups::until_regrouped(&node, generation) => {}
            () = voters::until_one_stops(&node) => voters::give_up_stopped(&node).await,
            () = drive_replicas::until_outdated(&node) => {}
            () = tokio::time::sleep(RETRY_PAUSE), if failed.is_err() => {}
        }
    }
}

impl ClusterNode {
    /// Closes what the topology no longer has, opens what it has, and saves it.
    pub(super) async fn converge(self: &Arc<Self>) -> Result<(), NodeError> {
        let mut running = self.local.running.lock().await;
        if self.is_standalone() {
            return Ok(());
        }
        for bay in running.unmanaged.take().map(|drives| drives.bays).unwrap_or_default() {
            match bay.failed {
                Some(failed) => failed.close().await,
                None => self.put_in_service(&mut running, bay),
            }
        }
        let topology = self.topology();
        let Some(record) = topology.node(self.id).filter(|_| !running.is_closed) else { return Ok(()) };
        let mut results = vec![voters::save_first(self, &topology).await];
        let goal = voters::Goal::read(self, &topology).await?;
        voters::close_outdated(self, &goal).await?;
        for (number, &drive) in (0..).zip(&record.drives) {
            match self.converge_bay(&mut running, &topology, number, drive).await {
                Err(error @ NodeError::Bay(BayError::LostRecords(_))) => return Err(error),
                result => results.push(result),
            }
        }
        if !self.awaits_cluster_key() {
            results.push(voters::open_missing(self, &mut running.voters, &goal).await);
        }
        results.push(self.save(|_| {}).await);
        voters::erase_unassigned(self, &mut running.voters, &goal).await;
        let gravest = results.into_iter().filter_map(Result::err).min_by_key(NodeError::is_of_one_drive);
        gravest.map_or(Ok(()), Err)
    }

    /// Whether the cluster is encrypted and this node has yet to get the key. It puts no metadata on its drives then.
    pub fn awaits_cluster_key(&self) -> bool {
        cluster_key::get().is_none()
            && self.snapshot.read().documents.contains_key(cluster_key::ENVELOPE_FILE)
    }

    /// Call when the cluster key has been installed: opens a voter that waited, and encrypts the file `node`.
    #[env::boxed]
    pub async fn cluster_key_installed(self: &Arc<Self>) -> Result<(), NodeError> {
        self.converge_working_drives().await
    }

    /// [`Bay::locate`] on one of this node's drives.
    pub fn locate_chunk(&self, id: DriveId, key: drive::ChunkKey) -> Option<(String, std::ops::Range<u64>)> {
        if let Some(manager) = &*self.local.manager.read() {
            return manager.current().bay(id)?.locate(key);
        }
        self.local.bays.read().values().find(|bay| bay.drive == id)?.locate(key)
    }

    /// Creates this node's next drive in the directory `path`, and adds it to the topology.
    pub(super) async fn create_drive(
        &self,
        path: &std::path::Path,
        size: Option<u64>,
    ) -> Result<DriveId, NodeError> {
        let mut running = self.local.running.lock().await;
        let (number, drive) = self.topology().next_drive(self.id)?;
        let bay = self.settings.add(number, drive, path, size).await?;
        let added = self.update_topology(|topology| {
            topology.add_drive(drive);
            Ok(())
        });
        if let Err(error) = added.await {
            // If the change takes effect after all, `converge` finds the drive.
            if let Ok(open) = bay.open {
                open.close().await;
            }
            return Err(error);
        }
        // Before it serves: a drive that holds chunks must never be formatted again.
        self.save(|state| state.formatted.extend([(number, drive)])).await?;
        self.put_in_service(&mut running, bay);
        Ok(drive)
    }

    /// The headroom of the voters' drives. The other drives hold no metadata.
    pub(super) fn voter_headroom(&self) -> BTreeMap<DriveId, Headroom> {
        if let Some(manager) = &*self.local.manager.read() {
            return manager.current().headrooms();
        }
        let mut drives =
            self.local.drive_replicas.lock().as_ref().map(DriveReplicas::drives).unwrap_or_default();
        drives.extend(self.topology().assignments(self.id).iter().map(|it| it.voter.drive));
        let bays = self.local.bays.read();
        let of_voter = bays.values().filter(|bay| drives.contains(&bay.drive) && bay.is_healthy());
        of_voter
            .filter_map(|bay| Some((bay.drive, self.settings.platform.headroom(bay.headroom())?)))
            .collect()
    }

    pub(super) async fn close_local(&self) -> Result<(), MetadataError> {
        let mut running = self.local.running.lock().await;
        running.is_closed = true;
        let closed = voters::close(self, |_| true).await;
        let closed = closed.and(standalone::stop(self, &mut running).await);
        if let Some(drives) = running.unmanaged.take() {
            drives.close().await;
        }
        let numbers: Vec<u16> = self.local.bays.read().keys().copied().collect();
        for number in numbers {
            self.close_bay(&mut running, number).await;
        }
        closed
    }

    async fn converge_bay(
        &self,
        running: &mut Running,
        topology: &Topology,
        number: u16,
        drive: DriveId,
    ) -> Result<(), NodeError> {
        let is_new = self.state.lock().await.formatted.get(&number) != Some(&drive);
        let known = self.local.bays.read().get(&number).map(|bay| (bay.drive, bay.failed.is_some()));
        let is_removed = topology.is(drive, placement::DriveState::Removed);
        if known == Some((drive, topology.has_failed(drive))) && !is_new && !is_removed {
            return Ok(());
        }
        self.close_bay(running, number).await;
        if is_removed {
            self.settings.erase(number, drive).await;
            return Ok(());
        }
        let unused = out_of_service(&self.settings, number, drive);
        if topology.has_failed(drive) {
            let failed = FailedDrive::new(&self.settings, number, drive);
            running
                .services
                .insert(number, data::register_drive(&self.port, drive, failed.clone(), &self.cluster()));
            self.local.bays.write().insert(number, Bay { failed: Some(failed), ..unused });
            return Ok(());
        }
        let (bay, result) = match self.open_bay(number, drive, is_new, topology.bytes_of(drive)).await {
            Ok(bay) => (bay, Ok(())),
            Err(error) => (Bay { open: Err(error.to_string()), failed: None, ..unused }, Err(error)),
        };
        self.put_in_service(running, bay);
        result
    }

    fn put_in_service(&self, running: &mut Running, bay: Bay) {
        let (number, drive, open) = (bay.number, bay.drive, bay.open.clone());
        self.local.bays.write().insert(number, bay);
        if let Ok(open) = open {
            running.services.insert(
                number,
                data::register_drive(&self.port, drive, open.chunks.clone(), &self.cluster()),
            );
        }
    }

    /// `bytes` is the size of a drive that has to be formatted.
    async fn open_bay(
        &self,
        number: u16,
        drive: DriveId,
        is_new: bool,
        bytes: u64,
    ) -> Result<Bay, NodeError> {
        let settings = &DriveSettings { bytes, ..self.settings.clone() };
        let found = DriveIdentity::read(&settings.path(number)).ok();
        let is_of =
            |cluster| found.as_ref().is_some_and(|found| found.cluster == drive::directory::hex(cluster));
        // A crash may have come between formatting the drive and recording that.
        let is_there = is_of(&settings.cluster) && found.as_ref().is_some_and(|found| found.drive == drive.0);
        let bay = if is_new && !is_there {
            let former = self.state.lock().await.former_cluster;
            if is_of(&former) {
                DriveSettings { cluster: former, ..settings.clone() }.clear(number, |_| true).await?;
            }
            settings.clear(number, |old| drive_number(old) == drive_number(drive) && old < drive).await?;
            settings.create(number, drive).await?
        } else {
            let inspected = settings.inspect(number, drive, false).await?;
            settings.activate(lost_records::resolve(self, inspected).await?, false).await?
        };
        if is_new {
            self.save(|state| state.formatted.extend([(number, drive)])).await?;
        }
        Ok(bay)
    }

    async fn close_bay(&self, running: &mut Running, number: u16) {
        running.services.remove(&number);
        let bay = self.local.bays.write().remove(&number);
        if let Some(bay) = &bay {
            bay.close_failed().await;
        }
        if let Some(Ok(open)) = bay.map(|bay| bay.open) {
            let settings = self.settings.clone();
            let closing = self.runtime.spawn_boxed(async move { settings.release(open).await });
            if timeout(DRIVE_TIMEOUT, closing).await.is_err() {
                tracing::warn!(bay = number, "the drive does not close; going on without it");
            }
        }
    }

    /// Closes the voters and opens them again.
    pub(super) async fn reopen_voter(self: &Arc<Self>) -> Result<(), NodeError> {
        let running = self.local.running.lock().await;
        let closed = voters::close(self, |_| true).await;
        drop(running);
        self.converge_working_drives().await?;
        Ok(closed?)
    }
}
