//! Planned moves of a single node's metadata replicas, and the special case of a mirror.
//!
//! A new store replica is filled beside the old ones, which are dropped when it is complete. The log passes through a
//! joint configuration, in which every entry is on all old and new replicas; a crash finds either set complete.
//! Commands are paused meanwhile, because the failure of any one replica stops a joint configuration.

use super::{DriveChangeError, DriveManager, DriveSet, OPTIONS};
use crate::bays::Bay;
use crate::shards;
use control::cluster_map::{ReplicaPlacement, weight};
use control::snapshot::{CONTROL_SHARD, ControlMachine};
use control::topology::Adopted;
use control::topology::drive_replicas::DriveReplicas;
use metadata::{MIRRORED_LOGS, ReplicaStatus, Shard, ShardConfig};
use placement::SlotTable;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{DriveId, Feature};

/// `old`, followed by those of `new` that it lacks.
fn union(old: &[ReplicaPlacement], new: &[ReplicaPlacement]) -> Vec<ReplicaPlacement> {
    old.iter().chain(new.iter().filter(|placement| !old.contains(placement))).copied().collect()
}

impl DriveSet {
    /// Whether a store replica is complete in all shards.
    fn is_store_whole(&self, placement: &ReplicaPlacement, shards: &[ReplicaStatus]) -> bool {
        self.placed_drive(placement)
            .is_some_and(|open| open.has_store() && open.is_store_whole(placement.since, shards))
    }

    fn is_log_usable(&self, placement: &ReplicaPlacement) -> bool {
        self.placed_drive(placement).is_some_and(|open| open.has_log())
    }
}

impl DriveManager {
    /// Weighs the drives by their size, and takes the next steps towards the metadata replicas that the protection
    /// asks for, on drives that stay.
    #[env::boxed]
    pub async fn settle_replicas(&self) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        while Feature::LayoutChanges.is_in(self.shards.cluster_version()) && self.settle_once().await? {}
        Ok(())
    }

    /// Returns whether anything has changed.
    async fn settle_once(&self) -> Result<bool, DriveChangeError> {
        let current = self.current();
        let Some(status) = shards::replica_status(&self.shards) else { return Ok(false) };
        // A joint configuration cannot be opened with a log replica that has failed.
        current.mark_dropped_logs(&status);
        let mut next = DriveSet::clone(&current);
        for bay in current.bays.iter().filter(|bay| bay.serves()) {
            next.layout.map.set_weight(bay.drive, weight(bay.size));
        }
        let now = &current.layout;
        // Only a map with tables can have had a planned change.
        let is_healthy = |drive| current.bay(drive).is_some_and(Bay::is_healthy);
        let goal = now.replica_goal(|drive| is_healthy(drive) && current.withdrawal(drive).is_none());
        if let Some((logs, stores)) = goal.filter(|_| next.layout == *now && !now.map.tables.is_empty()) {
            if logs != now.log_replicas {
                self.move_logs(logs).await?;
                return Ok(true);
            }
            let joint = union(&now.store_replicas, &stores);
            let is_filled = stores.iter().all(|store| current.is_store_whole(store, &status));
            next.layout.store_replicas = if is_filled { stores } else { joint };
            next.layout.map.epoch += u64::from(next.layout.store_replicas != now.store_replicas);
        }
        if next.layout == *now {
            return Ok(false);
        }
        self.install(next).await?;
        Ok(true)
    }

    /// New replicas of `goal` have the epoch after the current one.
    async fn move_logs(&self, goal: Vec<ReplicaPlacement>) -> Result<(), DriveChangeError> {
        let old = self.current().layout.log_replicas.clone();
        // Uses up that epoch first: what an interrupted attempt has filled must not count in the next.
        let mut next = DriveSet::clone(&self.current());
        next.layout.map.epoch += 1;
        self.install(next).await?;
        let Some(_pause) = shards::pause(&self.shards).await else {
            return Err(DriveChangeError::Refused("metadata commands do not finish; will retry".to_owned()));
        };
        let mut next = DriveSet::clone(&self.current());
        if next.layout.log_replicas != old || !goal.iter().all(|log| next.is_log_usable(log)) {
            return Ok(());
        }
        tracing::info!(?goal, "moving the metadata log");
        next.layout.log_replicas = union(&old, &goal);
        if let Err(error) = self.reopen_joint(&next, old.len()).await {
            // Otherwise every poll would try the same drives again.
            let new = goal.iter().filter(|log| !old.contains(log));
            new.filter_map(|log| next.placed_drive(log)).for_each(|open| open.mark_log_failed());
            return Err(error);
        }
        next.layout.log_replicas = goal;
        // The joint configuration must end, also if the usable replicas are the same as before.
        self.install_and_reopen(next, true).await
    }

    /// Reopens the shards so that every entry is on all usable log replicas of `set`. After a failure they are back on
    /// the current replicas.
    async fn reopen_joint(&self, set: &DriveSet, old_count: usize) -> Result<(), DriveChangeError> {
        let mut joint = set.shard_configs().map_err(DriveChangeError::Shard)?;
        joint.iter_mut().for_each(|config| config.log_count = old_count);
        let configs = self.current().shard_configs().map_err(DriveChangeError::Shard)?;
        let Err(error) = shards::reopen_joint(&self.shards, configs, joint).await else { return Ok(()) };
        let configs = self.current().shard_configs().map_err(DriveChangeError::Shard)?;
        shards::reopen(&self.shards, configs).await.map_err(DriveChangeError::Shard)?;
        Err(DriveChangeError::Refused(format!("a metadata log replica cannot be filled: {error}")))
    }

    /// Records that one half of a mirror misses changes, so that it does not count until it has been refilled. From
    /// then on, stripes are written to the other half alone. The dropped log replicas must have been marked.
    pub(super) async fn isolate_mirror_half(&self) -> Result<(), DriveChangeError> {
        let current = self.current();
        let mut next = DriveSet::clone(&current);
        let (layout, mut invalidated, mut closing) = (&mut next.layout, None, None);
        if layout.log_replicas.len() == MIRRORED_LOGS
            && layout.log_replicas.iter().any(|log| current.is_log_usable(log))
            && let Some(log) = layout.log_replicas.iter_mut().find(|log| !current.is_log_usable(log))
            && log.since != self.invalidated.load(Ordering::Relaxed)
        {
            layout.map.epoch += 1;
            (log.since, invalidated) = (layout.map.epoch, Some(layout.map.epoch));
        }
        if layout.map.is_two_way_mirror()
            && current.bays.iter().any(|bay| bay.serves() && !current.is_filling(bay.drive))
            && let Some(bay) = next.bays.iter_mut().find(|bay| !bay.serves())
        {
            layout.map.mark_incomplete(bay.drive);
            if bay.open.is_ok() {
                closing = std::mem::replace(&mut bay.open, Err("it has failed".to_owned())).ok();
            }
        }
        if next.layout != current.layout || closing.is_some() {
            tracing::warn!("one drive of the mirror is out; continuing on the other");
            self.install(next).await?;
            invalidated.into_iter().for_each(|epoch| self.invalidated.store(epoch, Ordering::Relaxed));
        }
        // It may hang.
        closing.into_iter().for_each(|open| drop(env::spawn(async move { open.close().await })));
        Ok(())
    }

    /// A drive with a complete log and store, which can become the voter of a cluster's first node.
    pub fn voter_replica(&self) -> Result<(DriveId, Adopted), DriveChangeError> {
        let (current, status) = (self.current(), shards::replica_status(&self.shards));
        let layout = &current.layout;
        // A new cluster has the newest version, whatever the shards have now.
        let replicas = (layout.log_replicas.len() > 1).then(|| DriveReplicas {
            logs: layout.log_replicas.clone(),
            stores: layout.store_replicas.clone(),
            is_released: false,
        });
        let found = layout.store_replicas.iter().find_map(|store| {
            let log = layout.log_replicas.iter().find(|log| log.drive == store.drive)?;
            let is_whole = current.is_log_usable(log) && current.is_store_whole(store, status.as_ref()?);
            is_whole.then_some((
                store.drive,
                Adopted { log_since: log.since, store_since: store.since, replicas: replicas.clone() },
            ))
        });
        found.ok_or_else(|| {
            DriveChangeError::Refused(
                "no drive has complete metadata; wait until the node is healthy".to_owned(),
            )
        })
    }

    /// Prepares [`DriveManager::voter_replica`] for a cluster: its log gets every entry, and an empty control shard
    /// joins the others. No change of the drives is accepted afterwards.
    #[env::boxed]
    pub async fn hand_over(&self) -> Result<(DriveId, Adopted), DriveChangeError> {
        let _guard = self.changing.lock().await;
        self.is_retired.store(true, Ordering::Relaxed);
        let current = self.current();
        self.reopen_joint(&current, current.layout.log_replicas.len()).await?;
        let (drive, adopted) = self.voter_replica()?;
        let open = current.bay(drive).and_then(|bay| bay.open.as_ref().ok());
        let config = || ShardConfig {
            id: CONTROL_SHARD,
            voter: 1,
            machine: Arc::new(ControlMachine),
            slots: Arc::new(SlotTable::single(CONTROL_SHARD)),
            log_replicas: open
                .and_then(|open| open.log_replica(CONTROL_SHARD, adopted.log_since))
                .into_iter()
                .collect(),
            log_count: 1,
            stores: open.and_then(|open| open.store_replica(adopted.store_since)).into_iter().collect(),
            options: OPTIONS,
            together: Arc::default(),
            workers: env::Workers::default(),
        };
        let created = async {
            Shard::open(config()).await?.close().await?;
            if adopted.replicas.is_none() {
                return Ok(());
            }
            // Filling works even if a drive is missing, or has the shard from an interrupted attempt.
            let (log_replicas, stores) = (current.log_replicas(CONTROL_SHARD), current.store_replicas());
            Shard::open_joint(ShardConfig { log_replicas, stores, ..config() }).await?.close().await
        };
        created.await.map_err(|error| {
            DriveChangeError::Refused(format!("cannot create the control shard: {error}"))
        })?;
        Ok((drive, adopted))
    }
}
