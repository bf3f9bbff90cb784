//! Makes this node's drives and its voter match the topology.
//!
//! A drive is formatted once for each id that the topology gives its bay, and a voter's log is created once for
//! each voter id. The node records both, so that a lost drive or log is reported and never silently replaced by
//! an empty one.

pub(super) mod drive_replicas;
pub(super) mod standalone;

use super::raft_links::RaftLinks;
use super::wire::DriveReport;
use super::{ClusterNode, NodeError, groups};
use crate::bays::{Bay, DriveSettings, FailedDrive, OpenDrive, applied_bytes};
use crate::drives::{APPLIED_COMMANDS_MAX, DriveManager, DriveSet, OPTIONS, out_of_service};
use cluster::SlotTable;
use control::cluster_map::ReplicaPlacement;
use control::node_directory::{NodeDirectory, NodeState};
use control::snapshot::{CONTROL_SHARD, ControlMachine};
use control::topology::drive_replicas::{DriveReplicas, FIRST_VOTER};
use control::topology::{Layout, Topology, Voter, drive_number};
use crypto::cluster_key;
use drive::DriveIdentity;
use drive::headroom::Headroom;
use env::{SpawnOn, Workers};
use fabric::Registration;
use futures_util::FutureExt;
use futures_util::future::join_all;
use map::Machine;
use metadata::{MetadataError, PersistBudget, ReplicaSetConfig, ShardConfig};
use namespace::Namespace;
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
    failed_voter: Mutex<Option<u64>>,
    /// The drives to which a copy of the node's state is being written.
    copying: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// Held through every change.
    running: AsyncMutex<Running>,
}

#[derive(Default)]
struct Running {
    voter: Option<Voter>,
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
        *self.failed_voter.lock()
    }

    pub(super) fn reports(&self) -> Vec<DriveReport> {
        let report = |bay: &Bay| DriveReport {
            id: bay.drive,
            path: bay.path.display().to_string(),
            size: bay.size,
            stat: bay.open.as_ref().map(|open| open.chunks.stat()).map_err(Clone::clone),
            can_vote: bay.is_healthy(),
            damage: bay.damage.clone(),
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
        let replicas = node.replicas.borrow().clone();
        let stopped = async {
            match replicas {
                Some(replicas) => replicas.stopped().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = topology.changed() => {}
            () = groups::until_regrouped(&node, generation) => {}
            error = stopped => node.give_up_voter(&error).await,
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
        let is_placed =
            |voter: &Voter| record.drives.contains(&voter.drive) && !topology.has_failed(voter.drive);
        let voter = topology.voter_of(self.id).filter(is_placed);
        let is_replaced = running.voter.map(|it| it.id) != voter.map(|it| it.id);
        let is_outdated = !is_replaced && drive_replicas::are_outdated(self, &topology);
        if is_outdated {
            // Reopening needs this, so the voter stays on its present replicas while it fails.
            self.save(|_| {}).await?;
        }
        if (is_replaced || is_outdated)
            && let Err(error) = self.close_voter(&mut running).await
        {
            tracing::warn!(%error, "the replaced metadata replica did not close cleanly");
        }
        // A voter with several replicas may have got another drive as its own.
        running.voter = running.voter.and(voter);
        let mut results = Vec::new();
        for (number, &drive) in (0..).zip(&record.drives) {
            results.push(self.converge_bay(&mut running, &topology, number, drive).await);
        }
        if let (Some(voter), Some(layout)) = (voter, &topology.layout)
            && running.voter.is_none()
            && !self.awaits_cluster_key()
            && self.local.failed_voter() != Some(voter.id)
        {
            results.push(self.open_voter(&mut running, voter, &topology, layout).await);
        }
        results.push(self.save(|_| {}).await);
        let (grouping, replicas) = (groups::saved_grouping(self).await, self.replicas.borrow().clone());
        results.extend(replicas.map(|replicas| replicas.regroup(grouping).map_err(NodeError::from)));
        let gravest = results.into_iter().filter_map(Result::err).min_by_key(NodeError::is_of_one_drive);
        gravest.map_or(Ok(()), Err)
    }

    /// Whether the cluster is encrypted and this node has yet to get the key. It puts no metadata on its drives then.
    pub fn awaits_cluster_key(&self) -> bool {
        cluster_key::get().is_none()
            && self.snapshot.read().documents.contains_key(cluster_key::ENVELOPE_FILE)
    }

    /// Call when the cluster key has been installed: opens a voter that waited, and encrypts the file `node`.
    pub async fn cluster_key_installed(self: &Arc<Self>) -> Result<(), NodeError> {
        self.converge_working_drives().await
    }

    /// [`Bay::locate`] on one of this node's drives.
    pub fn locate_chunk(&self, id: DriveId, key: drive::ChunkKey) -> Option<(String, u64)> {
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

    /// The headroom of the voter's drives. The other drives hold no metadata.
    pub(super) fn voter_headroom(&self) -> BTreeMap<DriveId, Headroom> {
        if let Some(manager) = &*self.local.manager.read() {
            return manager.current().headrooms();
        }
        let mut drives =
            self.local.drive_replicas.lock().as_ref().map(DriveReplicas::drives).unwrap_or_default();
        drives.extend(self.topology().voter_of(self.id).map(|voter| voter.drive));
        let bays = self.local.bays.read();
        let of_voter = bays.values().filter(|bay| drives.contains(&bay.drive) && bay.is_healthy());
        of_voter
            .filter_map(|bay| Some((bay.drive, self.settings.platform.headroom(bay.headroom())?)))
            .collect()
    }

    pub(super) async fn close_local(&self) -> Result<(), MetadataError> {
        let mut running = self.local.running.lock().await;
        running.is_closed = true;
        let closed = self.close_voter(&mut running).await;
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
        let is_removed = topology.is(drive, cluster::DriveState::Removed);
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
            settings.activate(settings.inspect(number, drive, false).await?, false).await?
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

    /// A voter that cannot be opened is reported to the owner, which replaces it.
    async fn open_voter(
        self: &Arc<Self>,
        running: &mut Running,
        voter: Voter,
        topology: &Topology,
        layout: &Layout,
    ) -> Result<(), NodeError> {
        let fresh = self.state.lock().await.voter != Some(voter.id);
        let links = Arc::new(RaftLinks::new(self.clone()));
        let all = topology.drive_replicas(voter);
        let usable = all.map(|all| drive_replicas::usable(self, topology, all));
        let placed = usable.clone().unwrap_or_else(|| only_replica(topology, voter));
        let log_count = all.map_or(1, |all| all.logs.len());
        let mut shards = self
            .shard_configs(voter, &placed, log_count, &layout.slots)
            .ok_or_else(|| drive_replicas::out_of_service(voter));
        if all.is_some() {
            // No later start may count the replicas that the voter stops writing now.
            self.save(|_| {}).await?;
        }
        if let (true, Ok(configs)) = (placed.is_released, &mut shards) {
            let kept = drive_replicas::keep_own(self, voter, &placed, configs).await;
            shards = kept.and(shards);
        }
        let opened = match shards {
            Ok(shards) => {
                let (founders, transport) = (layout.founders.clone(), links.clone());
                let grouping = groups::saved_grouping(self).await;
                super::recovery::force_voter(self, &shards).await?;
                self.settings
                    .platform
                    .open_voter(ReplicaSetConfig { shards, fresh, founders, grouping, transport })
                    .await
            }
            Err(error) => Err(error),
        };
        let replicas = match opened {
            Ok(replicas) => replicas,
            // A newer release wrote it. A replacement would erase it, and stop at the same entry.
            Err(error @ MetadataError::Incompatible(_)) => return Err(error.into()),
            Err(error) => {
                self.report_failed_voter(voter, fresh, &error);
                return Ok(());
            }
        };
        if fresh && let Err(error) = self.save(|state| state.voter = Some(voter.id)).await {
            // It has not spoken to any other voter, so it may be created again.
            let _ = replicas.close().await;
            return Err(error);
        }
        links.enable();
        running.voter = Some(voter);
        *self.local.drive_replicas.lock() = usable.filter(|usable| !usable.is_released);
        self.replicas.send_replace(Some(replicas));
        Ok(())
    }

    fn shard_configs(
        &self,
        voter: Voter,
        placed: &DriveReplicas,
        log_count: usize,
        slots: &SlotTable,
    ) -> Option<Vec<ShardConfig>> {
        let drives = placed.drives();
        let bytes = self
            .local
            .bays
            .read()
            .values()
            .filter(|bay| drives.contains(&bay.drive))
            .map(|bay| applied_bytes(&bay.headroom()))
            .min()?;
        let together = Arc::new(PersistBudget::new(APPLIED_COMMANDS_MAX, bytes));
        let config = |id: ShardId, machine: Arc<dyn Machine>, slots: Arc<SlotTable>| {
            let logs =
                placed.logs.iter().filter_map(|at| self.local.drive(at.drive)?.log_replica(id, at.since));
            let stores =
                placed.stores.iter().filter_map(|at| self.local.drive(at.drive)?.store_replica(at.since));
            Some(ShardConfig {
                id,
                voter: voter.id,
                machine,
                slots,
                homes: Some(logs.collect::<Vec<_>>()).filter(|logs| !logs.is_empty())?,
                home_count: log_count,
                maps: Some(stores.collect::<Vec<_>>()).filter(|stores| !stores.is_empty())?,
                options: OPTIONS,
                together: together.clone(),
                workers: self.settings.platform.workers(),
            })
        };
        let slots = Arc::new(slots.clone());
        let metadata = slots.shards().into_iter().map(|id| config(id, Arc::new(Namespace), slots.clone()));
        let control =
            config(CONTROL_SHARD, Arc::new(ControlMachine), Arc::new(SlotTable::single(CONTROL_SHARD)));
        metadata.chain([control]).collect()
    }

    async fn close_voter(&self, running: &mut Running) -> Result<(), MetadataError> {
        running.voter = None;
        *self.local.drive_replicas.lock() = None;
        let replicas = self.replicas.borrow().clone();
        // It must still get messages while it hands over its leadership.
        let closed = match replicas {
            Some(replicas) => {
                let hung = |_| Err(MetadataError::Stopped("its drive does not answer".to_owned()));
                timeout(2 * DRIVE_TIMEOUT, replicas.close()).await.unwrap_or_else(hung)
            }
            None => Ok(()),
        };
        self.replicas.send_replace(None);
        closed
    }

    /// Closes the voter and opens it again.
    pub(super) async fn reopen_voter(self: &Arc<Self>) -> Result<(), NodeError> {
        let closed = self.close_voter(&mut *self.local.running.lock().await).await;
        self.converge_working_drives().await?;
        Ok(closed?)
    }

    async fn give_up_voter(&self, error: &MetadataError) {
        let mut running = self.local.running.lock().await;
        // It may have been reopened meanwhile.
        let has_stopped =
            self.replicas.borrow().as_ref().is_some_and(|it| it.stopped().now_or_never().is_some());
        let Some(voter) = running.voter.filter(|_| has_stopped) else { return };
        // The reason for this error is the one that is reported.
        let _ = self.close_voter(&mut running).await;
        self.report_failed_voter(voter, true, error);
    }

    /// `blames_drive`: the drive gets no other voter until the daemon restarts.
    fn report_failed_voter(&self, voter: Voter, blames_drive: bool, error: &MetadataError) {
        let drive = drive_number(voter.drive);
        tracing::error!(drive, %error, "this node's metadata replica has failed; the owner will replace it");
        if blames_drive && let Some(open) = self.local.drive(voter.drive) {
            open.mark_log_failed();
        }
        *self.local.failed_voter.lock() = Some(voter.id);
    }
}

/// The log and the store of a voter that has always had one of each.
fn only_replica(topology: &Topology, voter: Voter) -> DriveReplicas {
    let adopted = topology.adopted.as_ref().filter(|_| voter.id == FIRST_VOTER);
    let epochs = adopted.map_or([voter.id; 2], |it| [it.log_since, it.store_since]);
    let [logs, stores] = epochs.map(|since| vec![ReplicaPlacement { drive: voter.drive, since }]);
    DriveReplicas { logs, stores, is_released: false }
}
