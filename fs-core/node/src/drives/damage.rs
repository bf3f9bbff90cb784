//! Damaged metadata replicas: whether those found at start can be repaired, and the repair of those found later.

use super::{DriveChangeError, DriveFault, DriveManager, DriveSet};
use crate::bays::{Bay, BayError, Inspected};
use crate::cluster_node::DriveReport;
use crate::shards;
use control::cluster_map::{ClusterLayout, ReplicaPlacement};
use control::topology::drive_number;
use metadata::{LogReplica, ReplicaStatus, StoreReplica};
use std::collections::BTreeSet;
use types::ShardId;

/// Stores rebuilt in place on one drive in one run. After that the replica moves to another drive.
const REBUILDS_MAX: usize = 16;

/// Refuses damage unless every shard can be opened from the other replicas. Blocks on the disks.
pub(super) fn check_repairable(layout: &ClusterLayout, bays: &[&Inspected]) -> Result<(), BayError> {
    let mut damage = Vec::new();
    for bay in bays {
        damage
            .extend(bay.damage().iter().map(|reason| format!("drive {}: {reason}", drive_number(bay.drive))));
    }
    let bay = |placement: &ReplicaPlacement| bays.iter().find(|bay| bay.drive == placement.drive);
    let is_recoverable = |shard: ShardId| {
        let logs = layout.log_replicas.iter().filter_map(|at| bay(at)?.log_replica(shard, at.since));
        let stores = layout.store_replicas.iter().filter_map(|at| bay(at)?.store_replica(at.since));
        let (logs, stores): (Vec<LogReplica>, Vec<StoreReplica>) = (logs.collect(), stores.collect());
        metadata::is_recoverable(shard, layout.log_replicas.len(), &logs, &stores)
    };
    if damage.is_empty() || layout.slots.shards().into_iter().all(is_recoverable) {
        return Ok(());
    }
    if bays.iter().any(|bay| bay.has_damaged_log()) {
        return Err(BayError::LostRecords(damage.join("; ")));
    }
    Err(BayError::Unrepairable(damage.join("; ")))
}

impl DriveSet {
    /// Records the store replicas that lack a shard which another has. The shards refill them.
    pub(super) fn note_missing_stores(&mut self) {
        let placed = self.layout.store_replicas.clone();
        let shards_of = |bay: &Bay| {
            let open = bay.open.as_ref().ok().filter(|_| placed.iter().any(|at| at.drive == bay.drive))?;
            Some(open.map.shards())
        };
        let mut all: BTreeSet<ShardId> = self.bays.iter().filter_map(shards_of).flatten().collect();
        // An interrupted `cluster create` leaves it on some drives.
        all.remove(&control::snapshot::CONTROL_SHARD);
        for bay in self.bays.iter_mut().filter(|bay| bay.damage.is_empty()) {
            let Some(own) = shards_of(bay) else { continue };
            let Some(missing) = all.iter().find(|shard| !own.contains(shard)) else { continue };
            let error =
                format!("{}: the store of shard {} is missing", bay.path.join("map").display(), missing.0);
            tracing::error!(bay = bay.number, drive = bay.drive.0, %error, "refilling a damaged replica from other drives");
            bay.damage.push(error);
        }
    }

    /// Whether a drive other than `bay` has a complete store of the shard in which no damage was found.
    fn has_other_store(&self, bay: &Bay, shard: ShardId, status: &ReplicaStatus) -> bool {
        self.layout.store_replicas.iter().filter(|placement| placement.drive != bay.drive).any(|placement| {
            let Some(open) = self.placed_drive(placement).filter(|open| open.has_store()) else {
                return false;
            };
            open.is_store_whole(placement.since, std::slice::from_ref(status))
                && !open.map.damage().iter().any(|damage| damage.shard == shard && !damage.is_deleted)
        })
    }
}

impl DriveManager {
    /// Damaged replicas that were found in this run, and drives that are not in use, with the reason.
    pub fn faults(&self) -> Vec<DriveFault> {
        let current = self.current();
        let is_redundant =
            self.metadata_failures_left().is_some_and(|left| left >= current.layout.map.scheme.parity());
        let mut faults = Vec::new();
        for bay in &current.bays {
            let drive = u32::from(bay.number);
            let fault = |reason: &String, repaired| DriveFault {
                drive,
                reason: reason.clone(),
                repaired,
                in_use: false,
            };
            faults.extend(bay.damage.iter().map(|reason| fault(reason, is_redundant && bay.is_healthy())));
            let has_moved = current.layout.store_replicas.iter().all(|at| at.drive != bay.drive);
            for damage in bay.store_damage() {
                let is_replaced = damage.is_deleted || has_moved;
                let state = if is_replaced { "" } else { DriveReport::IN_USE };
                let reason = format!("{}{state}", damage.reason);
                faults
                    .push(DriveFault { in_use: !is_replaced, ..fault(&reason, is_redundant && is_replaced) });
            }
            faults.extend(current.hang_fault(bay.drive).map(|reason| fault(&reason, false)));
            faults.extend(bay.open.as_ref().err().map(|reason| fault(reason, false)));
        }
        faults
    }

    /// Deletes each store in which a read has found damage, if another drive has an intact one, and reopens its
    /// shard, which refills it. `all` is the status of each shard. Returns whether any shard was reopened.
    pub(super) async fn rebuild_damaged_stores(
        &self,
        all: &[ReplicaStatus],
    ) -> Result<bool, DriveChangeError> {
        let current = self.current();
        let ids: Vec<ShardId> = self.shards.members().map(|(id, _)| id).collect();
        let mut deleted = BTreeSet::new();
        for placement in &current.layout.store_replicas {
            let (Some(bay), Some(open)) = (current.bay(placement.drive), current.placed_drive(placement))
            else {
                continue;
            };
            let found = open.map.damage();
            if !open.has_store() || open.map.has_failed() || found.len() > REBUILDS_MAX {
                continue;
            }
            for (&shard, status) in ids.iter().zip(all) {
                let is_damaged = found.iter().any(|damage| damage.shard == shard && !damage.is_deleted);
                if !is_damaged || deleted.contains(&shard) || !current.has_other_store(bay, shard, status) {
                    continue;
                }
                tracing::warn!(bay = bay.number, shard = shard.0, "rebuilding a damaged metadata store");
                let map = open.map.clone();
                match self.settings.platform.workers().blocking(move || map.keep_only(shard, None)).await {
                    Ok(Ok(())) => drop(deleted.insert(shard)),
                    _ => open.mark_store_failed(),
                }
            }
        }
        if deleted.is_empty() {
            return Ok(false);
        }
        let mut configs = current.shard_configs().map_err(DriveChangeError::Shard)?;
        configs.retain(|config| deleted.contains(&config.id));
        shards::reopen(&self.shards, configs).await.map_err(DriveChangeError::Shard)?;
        Ok(true)
    }
}
