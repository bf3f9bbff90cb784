//! This node's current drives, and the operations that fail or replace one.
//!
//! Every change has the same order: the cluster map becomes durable, the data plane adopts it, then the
//! shards move to their new replicas. After a crash, the next start resumes from the stored cluster map.

mod damage;
mod loss;
mod metadata_moves;
mod resize;
mod start;
#[cfg(test)]
mod tests;
mod watchdog;
mod withdrawal;

pub(crate) use watchdog::Watchdog;

use crate::bays::{Bay, BayError, DriveSettings, FailedDrive, OpenDrive, applied_bytes, next_generation};
use crate::lost_stripes::LostStripes;
use crate::shards::{self, Shards};
use control::cluster_map::{self, ClusterLayout, weight};
use control::data_directory::DataDirectoryError;
use control::topology::drive_number;
use control::topology::outage::Erasure;
use data::{ChunkPeer, DataError, StripeStore};
use drive::headroom::Headroom;
use drive::{DriveError, DriveRequest, Writer};
use futures_util::future::{TryFutureExt, join_all};
use metadata::{LogReplica, PersistBudget, ReplicaStatus, ShardConfig, ShardOptions, StoreReplica};
use namespace::Namespace;
use parking_lot::RwLock;
use placement::{CellState, DomainId, DriveInfo, DriveState, MapError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::{Mutex as AsyncMutex, Notify};
use types::{DriveId, ShardId};
use withdrawal::{Withdrawal, Withdrawals};

/// The number of applied commands that all shards together keep in memory and in their logs.
pub(crate) const APPLIED_COMMANDS_MAX: u64 = 1 << 16;

/// The budgets of each shard, sized for many shards on one node.
pub(crate) const OPTIONS: ShardOptions = ShardOptions {
    persist_commands: 4096,
    persist_bytes: 4 << 20,
    queue_bytes: 2 << 20,
    fill_bytes: 256 << 10,
};

/// A snapshot of the drives and the cluster layout.
#[derive(Clone)]
pub struct DriveSet {
    /// The cluster map and replica placement.
    pub layout: ClusterLayout,
    /// All bays, ordered by number.
    pub bays: Vec<Bay>,
    persist_budget: Arc<PersistBudget>,
    /// Shared by all snapshots.
    withdrawals: Arc<Withdrawals>,
}

/// Owns this node's drives and serializes changes to them.
pub struct DriveManager {
    settings: DriveSettings,
    writer: Writer,
    store: StripeStore,
    shards: Shards,
    current: RwLock<Arc<DriveSet>>,
    /// Held through every change.
    changing: AsyncMutex<()>,
    changed: Notify,
    /// Set under `changing` when the drives are closed or handed over. The layout is final then.
    is_retired: AtomicBool,
    /// The epoch with which a mirror's log replica was invalidated in this run.
    invalidated: AtomicU64,
    lost_stripes: RwLock<LostStripes>,
}

/// A damaged replica found in this run, or the reason why a drive is not in use.
pub struct DriveFault {
    /// The bay's number.
    pub drive: u32,
    /// The error message.
    pub reason: String,
    /// The replica has been refilled from other drives.
    pub repaired: bool,
    /// The fault is damage in a metadata store that is still in use.
    pub in_use: bool,
}

/// Why the drives were not changed.
#[derive(Debug, thiserror::Error)]
pub enum DriveChangeError {
    /// No bay has this number.
    #[error("there is no drive {0}")]
    NoSuchDrive(u32),
    /// The drive is already out of service.
    #[error("drive {0} is out of service already; `plexus drive replace {0}` puts an empty one in its place")]
    AlreadyFailed(u32),
    /// The drive to replace is still in service.
    #[error("drive {0} is in service; `plexus drive fail {0}` takes it out first")]
    InService(u32),
    /// Too little redundancy would be left.
    #[error("without drive {0} data would be lost: {1}")]
    WouldLoseData(u32, String),
    /// The change does not fit the node's state; the text says why.
    #[error("{0}")]
    Refused(String),
    /// The bay has no drive ids left.
    #[error("the bay of drive {0} has no drive ids left")]
    IdsExhausted(u32),
    /// The bay cannot be cleared, or the new drive cannot be created.
    #[error(transparent)]
    Bay(#[from] BayError),
    /// The cluster map cannot be saved.
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    /// The new cluster map is invalid.
    #[error(transparent)]
    Map(#[from] MapError),
    /// The stripe store refused the new cluster map.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The new drive cannot be fenced.
    #[error("the new drive does not answer: {0}")]
    NewDrive(#[from] DriveError),
    /// The shards cannot be reopened on the new placement.
    #[error("the shards could not be reopened on their new replicas; restart plexusd: {0}")]
    Shard(String),
}

impl DriveSet {
    /// The headrooms of the drives that are open and fully working.
    pub fn headrooms(&self) -> BTreeMap<DriveId, Headroom> {
        self.bays.iter().filter(|bay| bay.is_healthy()).map(|bay| (bay.drive, bay.headroom())).collect()
    }

    /// Opens all bays concurrently. Until the data directory is `complete`, absent drives are created.
    #[env::boxed]
    pub async fn open(
        layout: ClusterLayout,
        settings: &DriveSettings,
        complete: bool,
    ) -> Result<DriveSet, BayError> {
        let found = (0..layout.bays()).filter_map(|number| Some((number, layout.drive_in(number)?)));
        let (removed, found): (Vec<_>, Vec<_>) =
            found.partition(|(_, info)| info.state == DriveState::Removed);
        join_all(removed.into_iter().map(|(number, info)| settings.erase(number, info.id))).await;
        let (failed, up): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|(_, info)| info.state == DriveState::Failed);
        let inspecting = up.into_iter().map(|(number, info)| {
            let fresh = !complete && !settings.path(number).join("identity").exists();
            settings.inspect(number, info.id, fresh).map_ok(move |inspected| (inspected, fresh))
        });
        let inspected = join_all(inspecting).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        damage::check_repairable(&layout, &inspected.iter().map(|(bay, _)| bay).collect::<Vec<_>>())?;
        let opening = inspected.into_iter().map(|(bay, fresh)| settings.activate(bay, fresh));
        let mut opened = join_all(opening).await.into_iter().collect::<Result<Vec<Bay>, _>>()?;
        opened.extend(failed.into_iter().map(|(number, info)| out_of_service(settings, number, info.id)));
        opened.sort_by_key(|bay| bay.number);
        let in_use = opened.iter().filter(|bay| bay.open.is_ok());
        let bytes = in_use.map(|bay| applied_bytes(&bay.headroom())).min().unwrap_or_default();
        let persist_budget = Arc::new(PersistBudget::new(APPLIED_COMMANDS_MAX, bytes));
        let mut set = DriveSet { layout, bays: opened, persist_budget, withdrawals: Arc::default() };
        if complete {
            set.note_missing_stores();
        }
        Ok(set)
    }

    /// Fences earlier epochs of `writer` on all drives. A drive that cannot record the fence is not used.
    #[env::boxed]
    pub async fn fence(&mut self, writer: Writer) -> Result<(), DriveError> {
        for bay in &mut self.bays {
            let Ok(open) = &bay.open else { continue };
            match open.peer.call(DriveRequest::Fence { writer }).await {
                Ok(_) => {}
                Err(error @ DriveError::Fenced { .. }) => return Err(error),
                Err(error) => {
                    tracing::error!(bay = bay.number, drive = bay.drive.0, %error, "drive not opened");
                    open.close().await;
                    bay.open = Err(error.to_string());
                }
            }
        }
        Ok(())
    }

    /// Closes all drives.
    pub(crate) async fn close(&self) {
        for bay in &self.bays {
            if let Ok(open) = &bay.open {
                open.close().await;
            }
        }
        join_all(self.bays.iter().map(Bay::close_failed)).await;
    }

    /// A peer for every drive that is open or failed.
    pub fn peers(&self) -> BTreeMap<DriveId, Arc<dyn ChunkPeer>> {
        self.bays.iter().filter_map(|bay| Some((bay.drive, bay.peer()?))).collect()
    }

    /// The drives in service that hold a metadata store replica, with their headrooms.
    pub fn store_drives(&self) -> impl Iterator<Item = (Arc<OpenDrive>, Headroom)> {
        let store_replicas = self.layout.store_replicas.iter();
        store_replicas.filter_map(|placement| {
            Some((self.placed_drive(placement)?.clone(), self.bay(placement.drive)?.headroom()))
        })
    }

    /// The bay whose newest drive is `drive`.
    pub fn bay(&self, drive: DriveId) -> Option<&Bay> {
        self.bays.iter().find(|bay| bay.drive == drive)
    }

    /// The drive of a placement, if it is in service and not withdrawn.
    fn placed_drive(&self, placement: &cluster_map::ReplicaPlacement) -> Option<&Arc<OpenDrive>> {
        self.bay(placement.drive).filter(|bay| self.takes_metadata(bay))?.open.as_ref().ok()
    }

    /// Whether a drive takes reads and writes.
    pub fn serves(&self, drive: DriveId) -> bool {
        self.bay(drive).is_some_and(Bay::serves)
    }

    /// The largest number of incomplete or unavailable cells in any row. Parity that a former table lacks counts as
    /// such cells.
    pub fn worst_damage(&self) -> usize {
        let map = &self.layout.map;
        map.scheme.parity().saturating_add_signed(-map.margin(|drive| self.serves(drive)))
    }

    /// The usable replicas of a shard's log.
    fn log_replicas(&self, shard: ShardId) -> Vec<LogReplica> {
        let replica = |placement: &cluster_map::ReplicaPlacement| {
            self.placed_drive(placement)?.log_replica(shard, placement.since)
        };
        self.layout.log_replicas.iter().filter_map(replica).collect()
    }

    /// The usable metadata store replicas, which all shards share.
    fn store_replicas(&self) -> Vec<StoreReplica> {
        let map = |placement: &cluster_map::ReplicaPlacement| {
            self.placed_drive(placement)?.store_replica(placement.since)
        };
        self.layout.store_replicas.iter().filter_map(map).collect()
    }

    /// The incarnations of the log and store replicas. The shards must be reopened when they change.
    fn incarnations(&self) -> (Vec<u128>, Vec<u128>) {
        // All shards use the same drives.
        let logs = self.layout.slots.shards().first().map_or(Vec::new(), |shard| self.log_replicas(*shard));
        let log_replicas = logs.iter().map(|replica| replica.incarnation).collect();
        (log_replicas, self.store_replicas().iter().map(|map| map.incarnation).collect())
    }

    /// Marks the log replicas that any of the `shards` has dropped as failed.
    fn mark_dropped_logs(&self, shards: &[ReplicaStatus]) {
        for at in &self.layout.log_replicas {
            _ = self.placed_drive(at).map(|open| open.survey_log(at.since, shards));
        }
    }

    /// Reassigns replicas from unusable drives, but only if all `shards` can be opened from the replicas that
    /// stay: the old contents of a moved replica never count again. Returns whether any placement changed.
    fn reassign_replicas(&mut self, shards: &[ReplicaStatus]) -> bool {
        let open = |bay: &Bay| {
            Some((bay.drive, bay.open.as_ref().ok().filter(|_| self.takes_metadata(bay))?.clone()))
        };
        let open: BTreeMap<DriveId, Arc<OpenDrive>> = self.bays.iter().filter_map(open).collect();
        let log = |id| open.get(&id).is_some_and(|drive| drive.has_log());
        let map = |id| open.get(&id).is_some_and(|drive| drive.has_store());
        let before = self.layout.clone();
        if !self.layout.reassign_replicas(log, map) {
            return false;
        }
        debug_assert!(self.layout.map.epoch > before.map.epoch, "a moved replica must not count as intact");
        let (log_replicas, store_replicas) = self.intact_replicas(shards);
        let is_enough = log_replicas >= self.log_quorum() && store_replicas > 0;
        if !is_enough {
            tracing::error!(
                log_replicas,
                store_replicas,
                "too few intact metadata replicas are left to replace the failed ones; repair their drives and restart plexusd"
            );
            self.layout = before;
        }
        is_enough
    }

    /// The fewest usable and intact log replicas, and store replicas, that any shard has.
    fn intact_replicas(&self, shards: &[ReplicaStatus]) -> (usize, usize) {
        let (log_replicas, store_replicas) = self.incarnations();
        let left = |mut shard: ReplicaStatus| {
            shard.log_replicas.retain(|replica| log_replicas.contains(&replica.incarnation));
            shard.stores.retain(|map| store_replicas.contains(&map.incarnation));
            (shard.homes_in(), shard.maps_whole())
        };
        shards.iter().cloned().map(left).reduce(|a, b| (a.0.min(b.0), a.1.min(b.1))).unwrap_or_default()
    }

    /// The number of log replicas that must take part.
    fn log_quorum(&self) -> usize {
        metadata::log_quorum(self.layout.log_replicas.len())
    }

    /// Whether a drive has cells that are being filled.
    pub fn is_filling(&self, drive: DriveId) -> bool {
        let cells = self.layout.map.groups.iter().flat_map(|group| &group.cells);
        cells.into_iter().any(|cell| cell.drive == drive && cell.state == CellState::Filling)
    }

    /// The configuration of each shard, with its usable log and store replicas.
    pub(crate) fn shard_configs(&self) -> Result<Vec<ShardConfig>, String> {
        let store_replicas = self.store_replicas();
        if store_replicas.is_empty() {
            let bays: Vec<String> = self
                .layout
                .store_replicas
                .iter()
                .map(|placement| drive_number(placement.drive).to_string())
                .collect();
            return Err(format!(
                "none of the drives that hold the metadata store ({}) can be used; mount them, and if the files `cluster` \
                 and `cluster-map` of the data directory were lost, restore those",
                bays.join(", ")
            ));
        }
        let slots = Arc::new(self.layout.slots.clone());
        let config = |id: ShardId| ShardConfig {
            id,
            voter: 1,
            machine: Arc::new(Namespace),
            slots: slots.clone(),
            log_replicas: self.log_replicas(id),
            log_count: self.layout.log_replicas.len(),
            stores: store_replicas.clone(),
            options: OPTIONS,
            together: self.persist_budget.clone(),
            workers: env::Workers::default(),
        };
        Ok(slots.shards().into_iter().map(config).collect())
    }
}

pub(crate) fn out_of_service(settings: &DriveSettings, number: u16, drive: DriveId) -> Bay {
    let open = Err("out of service".to_owned());
    let failed = Some(FailedDrive::new(settings, number, drive));
    Bay { number, drive, path: settings.path(number), size: 0, open, damage: Vec::new(), failed }
}

impl DriveManager {
    /// The current drives and cluster layout.
    pub fn current(&self) -> Arc<DriveSet> {
        self.current.read().clone()
    }

    /// The metadata shards on these drives.
    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    /// The stripe store on these drives.
    pub fn store(&self) -> &StripeStore {
        &self.store
    }

    /// Waits for the next change of drives.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// How many more drive failures the metadata survives; `None` if it cannot be read or changed now.
    pub fn metadata_failures_left(&self) -> Option<usize> {
        let needed = self.current().log_quorum();
        let left = |status: ReplicaStatus| {
            let logs = status.homes_in().checked_sub(needed)?;
            Some(logs.min(status.maps_whole().checked_sub(1)?))
        };
        let left: Option<Vec<usize>> = shards::replica_status(&self.shards)?.into_iter().map(left).collect();
        left?.into_iter().min()
    }

    /// Takes a drive out of service permanently. Its chunks move to the other drives if there are enough of
    /// them.
    #[env::boxed]
    pub async fn fail(&self, number: u32) -> Result<(), DriveChangeError> {
        self.fail_after_census(number, false).await
    }

    /// [`Self::fail`]. If every live stripe `is_readable` now, a missing drive is not needed, whatever its rows lack.
    #[env::boxed]
    pub async fn fail_after_census(&self, number: u32, is_readable: bool) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        self.fail_one(number, true, is_readable).await
    }

    /// Puts an empty drive into the bay of one that is failed or missing. See [`Self::fail_after_census`].
    #[env::boxed]
    pub async fn replace(&self, number: u32, is_readable: bool) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        let current = self.current();
        let bay = find(&current, number)?;
        let failed = |id: DriveId| {
            let info = self.current().layout.map.drive(id).copied();
            info.is_none_or(|info| info.state == DriveState::Failed)
        };
        if !failed(bay.drive) {
            if bay.serves() {
                return Err(DriveChangeError::InService(number));
            }
            self.fail_one(number, false, is_readable).await?;
        }
        let info = *current.layout.map.drive(bay.drive).ok_or(DriveChangeError::NoSuchDrive(number))?;
        let bay = bay.number;
        // It may refer to the old drive, which would keep the bay locked.
        drop(current);
        let id = next_generation(info.id).ok_or(DriveChangeError::IdsExhausted(number))?;
        self.check_erasable(info.id, Erasure::Replace).await?;
        find(&self.current(), number)?.close_failed().await;
        debug_assert!(failed(info.id), "a drive is erased only after the stored map has it as failed");
        self.settings.check_unused(bay, id).await?;
        self.settings.clear(bay, failed).await?;
        let share = info.weight;
        let bytes =
            if share == weight(self.settings.bytes) { self.settings.bytes } else { u64::from(share) << 20 };
        let fresh = DriveSettings { bytes, ..self.settings.clone() }.create(bay, id).await?;
        if let Ok(open) = &fresh.open {
            open.peer.call(DriveRequest::Fence { writer: self.writer }).await?;
        }
        let mut next = DriveSet::clone(&self.current());
        next.layout.map.add_drive(DriveInfo {
            id,
            domain: DomainId(number),
            weight: share,
            state: DriveState::Up,
        })?;
        set_bay(&mut next, fresh);
        let left = next.layout.map.replace_lost();
        tracing::info!(bay = number, drive = id.0, cells_without_drive = left, "drive replaced");
        self.install(next).await
    }

    async fn fail_one(
        &self,
        number: u32,
        move_chunks: bool,
        is_readable: bool,
    ) -> Result<(), DriveChangeError> {
        let current = self.current();
        let bay = find(&current, number)?;
        let mut next = DriveSet::clone(&current);
        let map = &mut next.layout.map;
        if map.drive(bay.drive).is_none_or(|drive| drive.state == DriveState::Failed) {
            return Err(DriveChangeError::AlreadyFailed(number));
        }
        map.fail_drive(bay.drive)?;
        set_bay(&mut next, out_of_service(&self.settings, bay.number, bay.drive));
        self.check_removable(&next, bay, is_readable && !bay.serves())?;
        if move_chunks {
            let left = next.layout.map.replace_lost();
            tracing::info!(bay = number, cells_without_drive = left, "drive out of service");
        }
        let was = bay.open.clone();
        self.install(next).await?;
        if let Ok(open) = was {
            // A drive that hangs must not hold up other changes, or its own rebuild.
            let closing = env::spawn(async move { open.close().await });
            if tokio::time::timeout(std::time::Duration::from_secs(15), closing).await.is_err() {
                tracing::warn!(bay = number, "the drive does not close; going on without it");
            }
        }
        Ok(())
    }

    /// Refuses a change that would make a temporary loss permanent.
    fn check_removable(&self, next: &DriveSet, bay: &Bay, is_unneeded: bool) -> Result<(), DriveChangeError> {
        let number = u32::from(bay.number);
        let lose = |why: String| Err(DriveChangeError::WouldLoseData(number, why));
        let parity = next.layout.map.scheme.parity();
        let damage = next.worst_damage();
        if damage > parity && !is_unneeded {
            return lose(format!(
                "some stripes would lack {damage} chunks and parity covers {parity}; wait until the other drives are back or rebuilt, or delete any files that `plexus fsck` lists as lost"
            ));
        }
        let mut placements = next.layout.log_replicas.iter().chain(&next.layout.store_replicas);
        let (log_replicas, store_replicas) = match shards::replica_status(&self.shards) {
            Some(all) => next.intact_replicas(&all),
            None if placements.all(|placement| placement.drive != bay.drive) => return Ok(()),
            None => {
                return lose(
                    "it may hold the only intact replica of some metadata; restart plexusd first".to_owned(),
                );
            }
        };
        let needed = next.log_quorum();
        if log_replicas < needed {
            return lose(format!(
                "{log_replicas} metadata log replicas would be left and {needed} are needed"
            ));
        }
        if store_replicas == 0 {
            return lose(
                "it holds the only intact metadata store; wait until the others are rebuilt".to_owned(),
            );
        }
        Ok(())
    }

    /// Rebuilds damaged stores in place.
    /// Moves replicas that a shard has dropped, or whose drives are absent, to usable drives. Then deletes
    /// the store replicas that are no longer assigned.
    #[env::boxed]
    pub async fn move_failed_replicas(&self) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        let current = self.current();
        let Some(all) = shards::replica_status(&self.shards) else { return Ok(()) };
        if self.rebuild_damaged_stores(&all).await? {
            return Ok(());
        }
        current.mark_dropped_logs(&all);
        // Only now: a damaged store that is marked as failed is no longer rebuilt in place.
        for at in &current.layout.store_replicas {
            _ = current.placed_drive(at).map(|open| open.survey_store(at.since, &all));
        }
        let mut next = DriveSet::clone(&current);
        if next.reassign_replicas(&all) {
            tracing::warn!(log_replicas = ?next.layout.log_replicas, store_replicas = ?next.layout.store_replicas, "moving metadata replicas");
            self.install(next).await?;
        }
        self.isolate_mirror_half().await?;
        self.drop_unassigned_stores().await;
        Ok(())
    }

    async fn drop_unassigned_stores(&self) {
        let current = self.current();
        for bay in &current.bays {
            let is_assigned =
                current.layout.store_replicas.iter().any(|placement| placement.drive == bay.drive);
            let Ok(open) = &bay.open else { continue };
            if is_assigned || !open.has_store() || current.withdrawal(bay.drive) == Some(Withdrawal::Hung) {
                continue;
            }
            let (map, shards) = (open.map.clone(), current.layout.slots.shards());
            let drop_all = move || shards.into_iter().try_for_each(|shard| map.keep_only(shard, None));
            let dropped = self.settings.platform.workers().blocking(drop_all).await;
            if let Ok(Err(error)) = dropped {
                tracing::warn!(bay = bay.number, %error, "an unassigned metadata store replica could not be deleted");
            }
        }
    }

    fn check_in_charge(&self) -> Result<(), DriveChangeError> {
        let why = "this node is stopping, or creating its cluster; try again";
        if self.is_retired.load(Ordering::Relaxed) {
            Err(DriveChangeError::Refused(why.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Makes `next` current: in the data directory, then in the data plane, then in the shards.
    async fn install(&self, next: DriveSet) -> Result<(), DriveChangeError> {
        self.install_and_reopen(next, false).await
    }

    /// [`Self::install`]. Unless `must_reopen`, the shards are reopened only if their usable replicas change.
    async fn install_and_reopen(
        &self,
        mut next: DriveSet,
        must_reopen: bool,
    ) -> Result<(), DriveChangeError> {
        self.check_in_charge()?;
        let before = self.current();
        // A moved replica can be filled only while the shards are running.
        if let Some(all) = shards::replica_status(&self.shards) {
            next.reassign_replicas(&all);
        }
        let layout = &next.layout;
        debug_assert!(self.changing.try_lock().is_err(), "changes of the drives are serialized");
        debug_assert!(layout.map.epoch >= before.layout.map.epoch, "the map's epoch never falls");
        for all in [&layout.log_replicas, &layout.store_replicas] {
            debug_assert!(all.iter().all(|at| at.since <= layout.map.epoch), "a replica's epoch is used up");
            let drives = || all.iter().map(|at| at.drive).collect::<BTreeSet<_>>();
            debug_assert_eq!(drives().len(), all.len(), "replicas are on distinct drives");
        }
        layout.map.validate()?;
        cluster_map::save(&self.settings.data_dir, &next.layout)?;
        self.store.update(next.layout.map.clone(), next.peers())?;
        let moves = must_reopen || before.incarnations() != next.incarnations();
        let configs = if moves { Some(next.shard_configs().map_err(DriveChangeError::Shard)?) } else { None };
        *self.current.write() = Arc::new(next);
        // The notification is stored if the only listener is busy.
        self.changed.notify_one();
        if let Some(configs) = configs {
            shards::reopen(&self.shards, configs).await.map_err(DriveChangeError::Shard)?;
        }
        Ok(())
    }

    /// Closes the shards, then the drives.
    #[env::boxed]
    pub async fn close(&self) -> Result<(), metadata::MetadataError> {
        let (drives, closed) = self.retire().await;
        drives.close().await;
        closed
    }

    /// Closes the shards, and gives up the drives, which stay open.
    pub(crate) async fn retire(&self) -> (DriveSet, Result<(), metadata::MetadataError>) {
        let _guard = self.changing.lock().await;
        self.is_retired.store(true, Ordering::Relaxed);
        let closed = shards::close(&self.shards).await;
        let drives = DriveSet::clone(&self.current());
        *self.current.write() = Arc::new(DriveSet { bays: Vec::new(), ..drives.clone() });
        (drives, closed)
    }
}

fn find(current: &DriveSet, number: u32) -> Result<&Bay, DriveChangeError> {
    let found = current.bays.iter().find(|bay| u32::from(bay.number) == number);
    found.ok_or(DriveChangeError::NoSuchDrive(number))
}

fn set_bay(current: &mut DriveSet, bay: Bay) {
    if let Some(at) = current.bays.iter_mut().find(|at| at.number == bay.number) {
        *at = bay;
    }
}
