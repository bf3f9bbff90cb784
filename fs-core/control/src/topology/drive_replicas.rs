//! The metadata replicas that voter 1 of a former single node keeps on its drives, until other voters are current.
//!
//! A replica moves only while the shards can be opened from those that stay. The voter's own drive is one with an
//! intact log and store; these two remain when the others are released.

use super::repair::Observed;
use super::{Topology, Voter};
use crate::cluster_map::ReplicaPlacement;
use placement::DriveState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::DriveId;

/// The voter of a single node, which is node 1.
pub const FIRST_VOTER: u64 = 1;
/// The epoch of a mirror's log replica that has missed entries. It is never opened.
pub const STALE: u64 = u64::MAX;
/// The epoch that the voter gives the one log that remains.
pub const REMAINING: u64 = u64::MAX - 1;
const MIRRORED_LOGS: usize = 2;

/// Where voter 1 has its logs and stores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DriveReplicas {
    /// 2P + 1 logs, or the two of a mirror.
    pub logs: Vec<ReplicaPlacement>,
    /// P + 1 stores.
    pub stores: Vec<ReplicaPlacement>,
    /// Other voters have been current, so only the voter's own drive is needed. Nothing here changes afterwards.
    pub is_released: bool,
}

/// The drives whose replica, as the topology places it, is complete in all shards. Only node 1 knows of any.
#[derive(Clone, Debug, Default)]
pub struct IntactReplicas {
    /// Of the log.
    pub logs: BTreeSet<DriveId>,
    /// Of the store.
    pub stores: BTreeSet<DriveId>,
}

impl IntactReplicas {
    fn without(&self, is_gone: impl Fn(DriveId) -> bool) -> IntactReplicas {
        let mut left = self.clone();
        left.logs.retain(|drive| !is_gone(*drive));
        left.stores.retain(|drive| !is_gone(*drive));
        left
    }
}

impl DriveReplicas {
    /// The drives with a log or a store.
    pub fn drives(&self) -> BTreeSet<DriveId> {
        self.logs.iter().chain(&self.stores).map(|placement| placement.drive).collect()
    }

    fn log_quorum(&self) -> usize {
        if self.logs.len() == MIRRORED_LOGS { 1 } else { self.logs.len() / 2 + 1 }
    }

    /// Whether the voter can run without `drives`.
    pub(super) fn can_spare(&self, drives: &[DriveId], observed: &Observed) -> bool {
        let left = observed.intact_replicas.without(|drive| drives.contains(&drive));
        !self.drives().iter().any(|drive| drives.contains(drive))
            || (left.logs.len() >= self.log_quorum() && !left.logs.is_disjoint(&left.stores))
    }
}

impl Topology {
    /// The replicas of `voter`, if it has or had several.
    pub fn drive_replicas(&self, voter: Voter) -> Option<&DriveReplicas> {
        self.adopted.as_ref()?.replicas.as_ref().filter(|_| voter.id == FIRST_VOTER)
    }

    /// Those of voter 1, while the metadata depend on them.
    pub(super) fn needed_drive_replicas(&self) -> Option<&DriveReplicas> {
        self.drive_replicas(self.voter_of(1)?).filter(|replicas| !replicas.is_released)
    }

    /// Releases the replicas, or moves those on drives that have failed or are leaving.
    pub(super) fn repair_drive_replicas(&mut self, observed: &Observed) {
        let (Some(old), Some(voter)) = (self.needed_drive_replicas().cloned(), self.voter_of(1)) else {
            return;
        };
        let intact = observed.intact_replicas.without(|drive| self.has_failed(drive));
        let mut usable = self.drives_of(1).unwrap_or_default();
        usable.retain(|drive| observed.voter_drives.contains(drive) && self.is(*drive, DriveState::Up));
        let (Some(layout), Some(adopted)) = (&mut self.layout, &mut self.adopted) else { return };

        let complete = intact.logs.intersection(&intact.stores).copied();
        let own = complete.max_by_key(|drive| (usable.contains(drive), *drive == voter.drive));
        for first in layout.voters.iter_mut().chain(&mut layout.retiring).filter(|it| it.id == FIRST_VOTER) {
            first.drive = own.unwrap_or(first.drive);
        }
        let others: BTreeSet<u64> =
            layout.voters.iter().map(|it| it.id).filter(|id| *id != FIRST_VOTER).collect();
        let mut new = old.clone();
        // It may need a snapshot, which it can take only after the release.
        let is_behind = !observed.current_voters.contains(&FIRST_VOTER)
            && observed.voters_to_spare(&layout.voters).is_some();
        if is_behind || (!others.is_empty() && others.is_subset(&observed.current_voters)) {
            new.is_released = true;
        } else if intact.logs.len() >= old.log_quorum() && !intact.stores.is_empty() {
            if new.logs.len() == MIRRORED_LOGS {
                let is_out = |drive: &DriveId| !intact.logs.contains(drive) && !usable.contains(drive);
                new.logs.iter_mut().filter(|log| is_out(&log.drive)).for_each(|log| log.since = STALE);
            }
            let since = layout.map.epoch + 1;
            reassign(&mut new.logs, (intact.logs, old.log_quorum()), &usable, own, since);
            usable.sort_by_key(|drive| new.logs.iter().all(|log| log.drive != *drive));
            reassign(&mut new.stores, (intact.stores, 1), &usable, own, since);
            layout.map.epoch += u64::from(new != old);
        }
        adopted.replicas = Some(new);
    }
}

/// Moves replicas to `usable` drives as long as `needed` intact ones stay. The one on the voter's `own` drive stays.
fn reassign(
    placements: &mut [ReplicaPlacement],
    (mut intact, needed): (BTreeSet<DriveId>, usize),
    usable: &[DriveId],
    own: Option<DriveId>,
    since: u64,
) {
    for at in 0..placements.len() {
        let old = placements[at];
        let stays = (usable.contains(&old.drive) && old.since != STALE) || own == Some(old.drive);
        let is_free = |drive: &&DriveId| placements.iter().all(|it| it.drive != **drive || *it == old);
        let free = usable.iter().find(is_free).copied();
        if let Some(drive) = free
            && !stays
            && intact.iter().filter(|other| **other != old.drive).count() >= needed
        {
            intact.remove(&old.drive);
            placements[at] = ReplicaPlacement { drive, since };
        }
    }
}
