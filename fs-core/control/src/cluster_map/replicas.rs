//! Where a single node's metadata replicas belong after a change of its drives or its protection.

use super::{ClusterLayout, ReplicaPlacement};
use placement::DriveState;
use types::DriveId;

impl ClusterLayout {
    /// The log replicas and store replicas that the protection asks for, on drives that stay and are `healthy`; `None`
    /// if there are too few such drives. Replicas stay where they are if they can. New ones get the next epoch.
    pub fn replica_goal(
        &self,
        healthy: impl Fn(DriveId) -> bool,
    ) -> Option<(Vec<ReplicaPlacement>, Vec<ReplicaPlacement>)> {
        let parity = self.map.scheme.parity();
        let bays = (0..self.bays()).filter_map(|bay| self.drive_in(bay));
        // A failed drive is expected to be replaced.
        let staying: Vec<_> =
            bays.filter(|it| matches!(it.state, DriveState::Up | DriveState::Failed)).collect();
        let takers = staying.iter().filter(|drive| drive.state == DriveState::Up && healthy(drive.id));
        let mut takers: Vec<DriveId> = takers.map(|drive| drive.id).collect();
        let goal = |now: &[ReplicaPlacement], takers: &[DriveId], count: usize| {
            let kept = now.iter().filter(|placement| takers.contains(&placement.drive)).copied();
            let free = takers.iter().filter(|drive| now.iter().all(|placement| placement.drive != **drive));
            let new = free.map(|&drive| ReplicaPlacement { drive, since: self.map.epoch + 1 });
            Some(kept.chain(new).take(count).collect::<Vec<_>>()).filter(|goal| goal.len() == count)
        };
        // Two, in a mirror of two drives.
        let logs = goal(&self.log_replicas, &takers, (2 * parity + 1).min(staying.len().max(parity + 1)))?;
        takers.sort_by_key(|drive| logs.iter().all(|log| log.drive != *drive));
        let stores = goal(&self.store_replicas, &takers, parity + 1)?;
        Some((logs, stores))
    }

    /// Whether a drive is assigned a log replica or a store replica.
    pub fn has_metadata(&self, drive: DriveId) -> bool {
        self.log_replicas.iter().chain(&self.store_replicas).any(|placement| placement.drive == drive)
    }
}
