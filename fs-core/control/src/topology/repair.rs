//! Changes of the topology after failures: replacing nodes, drives and voters.
//!
//! No change makes a temporary loss permanent: a drive is given up only while every stripe group keeps enough
//! reachable chunks without it, and a voter only while a majority of the others is current.
//!
//! The drives of a node that is replaced only leave the cluster map. They keep their ids, so they are never formatted
//! again: if the node returns, they are spares that still have their chunks.

use super::drive_replicas::{FIRST_VOTER, IntactReplicas};
use super::groups::ObservedGroups;
use super::{
    GENERATION_STEP, Layout, Topology, TopologyError, Voter, drive_number, node_of_drive, node_of_voter,
};
use placement::{CellState, ClusterMap, DriveSpace, DriveState, FILL_PERCENT, RebuildLimits};
use std::collections::{BTreeMap, BTreeSet};
use types::DriveId;

/// Whether failure domains with drives of these `sizes` hold `stored` bytes of stripes of `width` chunks, besides the
/// reserve for clients. A domain takes one chunk of each stripe at most.
pub fn can_hold(sizes: impl IntoIterator<Item = Vec<u64>>, stored: u64, width: u64) -> bool {
    let share = stored.div_ceil(width.max(1));
    let room = |domain: Vec<u64>| domain.into_iter().map(|size| DriveSpace::empty(size).room()).sum::<u64>();
    sizes.into_iter().map(|domain| room(domain).min(share)).sum::<u64>() >= stored
}

/// How much of a node's data the other drives must have space for, if the node is to be replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fit {
    All,
    /// At least one cell. Otherwise the node is waited for, which costs less if it returns.
    Part,
}

/// What the owner knows of the nodes at one moment.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Nodes that answer.
    pub up: BTreeSet<u32>,
    /// Those of them that have restarted and may lack chunks.
    pub unchecked: BTreeSet<u32>,
    /// Nodes that have not answered for so long that they are to be replaced.
    pub overdue: BTreeSet<u32>,
    /// Working drives of nodes that answer.
    pub serving: BTreeSet<DriveId>,
    /// Their sizes in bytes.
    pub sizes: BTreeMap<DriveId, u64>,
    /// The bytes of their chunks.
    pub used: BTreeMap<DriveId, u64>,
    /// Those of them that can hold a voter.
    pub voter_drives: BTreeSet<DriveId>,
    /// Voters that their nodes cannot run.
    pub failed_voters: BTreeSet<u64>,
    /// Voters that are members of all shards, and have caught up.
    pub current_voters: BTreeSet<u64>,
    /// The drive replicas of voter 1.
    pub intact_replicas: IntactReplicas,
    /// A census has found every live stripe readable from the working drives, whatever their rows lack.
    pub is_all_readable: bool,
    /// The shard groups, if they have voters of their own. `current_voters` are then those of group 0.
    pub groups: ObservedGroups,
}

impl Observed {
    /// The largest number of incomplete, unreachable or unchecked cells in any row. Parity that a former table lacks
    /// counts as such cells.
    pub fn worst_damage(&self, map: &ClusterMap) -> usize {
        let margin = map
            .margin(|drive| self.serving.contains(&drive) && !self.unchecked.contains(&node_of_drive(drive)));
        map.scheme.parity().saturating_add_signed(-margin)
    }

    /// A drive that gains cells from `before` to `after` and lacks the space for them, unless enough of them `fit`.
    fn overfilled(&self, before: &ClusterMap, after: &ClusterMap, fit: Fit) -> Option<DriveId> {
        let count = |map: &ClusterMap, counts: fn(CellState) -> bool| {
            let mut cells = BTreeMap::<DriveId, u64>::new();
            for cell in map.groups.iter().flat_map(|row| &row.cells).filter(|cell| counts(cell.state)) {
                *cells.entry(cell.drive).or_default() += 1;
            }
            cells
        };
        // The median, since a drive may also hold strays, or a part of its filling cells.
        let complete = count(before, |state| state == CellState::Serving);
        let mut per_cell: Vec<u64> =
            complete.iter().filter_map(|(drive, cells)| Some(self.used.get(drive)? / cells)).collect();
        per_cell.sort_unstable();
        let cell_bytes = *per_cell.get(per_cell.len() / 2)?;
        let [had, has] = [before, after].map(|map| count(map, |state| state != CellState::Lost));
        let limits = RebuildLimits::new(after);
        let holds = |drive: DriveId, cells: u64| {
            let space = DriveSpace::empty(self.sizes.get(&drive).copied().unwrap_or(0));
            cells.saturating_mul(cell_bytes) <= limits.room(drive, space, 0)
        };
        let earlier = |drive: DriveId| had.get(&drive).copied().unwrap_or(0);
        let gaining: Vec<(DriveId, u64)> =
            has.into_iter().filter(|&(drive, cells)| earlier(drive) < cells).collect();
        if fit == Fit::Part && gaining.iter().any(|&(drive, _)| holds(drive, earlier(drive) + 1)) {
            return None;
        }
        gaining.into_iter().find(|&(drive, cells)| !holds(drive, cells)).map(|(drive, _)| drive)
    }

    /// How many more voters may fail; `None` if too few are current.
    pub fn voters_to_spare(&self, voters: &[Voter]) -> Option<usize> {
        let current = voters.iter().filter(|voter| self.current_voters.contains(&voter.id)).count();
        current.checked_sub(voters.len() / 2 + 1)
    }
}

impl Topology {
    /// Replaces overdue nodes where others can take their chunks, gives lost cells to working drives, and
    /// moves voters that cannot run.
    pub fn repair(&mut self, observed: &Observed) {
        self.follow_labels();
        for &id in &observed.overdue {
            if let Ok(replaced) = self.replace_nodes(&[id], observed, Fit::Part) {
                *self = replaced;
            }
        }
        self.place_lost_cells(observed);
        self.repair_drive_replicas(observed);
        match self.groups {
            Some(_) => self.place_voters(observed),
            None => self.move_voters(observed),
        }
    }

    /// The topology in which other drives have all cells of `nodes`, or the reason why they cannot rebuild them all.
    pub fn without_nodes(&self, nodes: &[u32], observed: &Observed) -> Result<Topology, TopologyError> {
        self.replace_nodes(nodes, observed, Fit::All)
    }

    fn replace_nodes(&self, nodes: &[u32], observed: &Observed, fit: Fit) -> Result<Topology, TopologyError> {
        let drives = self.members().filter(|node| nodes.contains(&node.id)).flat_map(|node| &node.drives);
        let in_use: Vec<DriveId> = drives.copied().filter(|drive| self.is_in_use(*drive)).collect();
        let mut next = self.clone();
        if in_use.is_empty() {
            return Ok(next);
        }
        next.give_up(&in_use, observed, "it")?;
        if next.place_lost_cells(observed) > 0 {
            return Err(TopologyError::Conflict("no other failure domain can take its chunks".to_owned()));
        }
        if let (Some(before), Some(after)) = (&self.layout, &mut next.layout) {
            if let Some(drive) = observed.overfilled(&before.map, &after.map, fit) {
                return Err(TopologyError::Conflict(format!(
                    "its chunks would fill drive {} to over {FILL_PERCENT} %, and the rest is reserved for clients; delete files or add drives",
                    drive_number(drive)
                )));
            }
            debug_assert!(!in_use.iter().any(|it| after.map.has_cells(*it)), "a replaced drive has cells");
            // A drive that was being drained stays failed.
            after.map.drives.retain(|it| !in_use.contains(&it.id) || self.is(it.id, DriveState::Draining));
        }
        Ok(next)
    }

    /// Removes a node that is down or drained, for good.
    pub fn remove_node(&mut self, id: u32, observed: &Observed) -> Result<(), TopologyError> {
        let drives = self.drives_of(id)?;
        let is_drained = drives.is_empty() && !self.has_voter(id);
        if observed.up.contains(&id) && !is_drained {
            return Err(TopologyError::Conflict(format!(
                "node {id} is up; run `plexus node drain {id}` first, and wait until it has no drives left"
            )));
        }
        if !is_drained {
            self.give_up(&drives, observed, &format!("node {id}"))?;
        }
        self.nodes.iter_mut().filter(|node| node.id == id).for_each(|node| node.removed = true);
        Ok(())
    }

    /// Takes the drive with this number out of service for good.
    pub fn fail_drive(&mut self, number: u32, observed: &Observed) -> Result<(), TopologyError> {
        let drive = self.drive_numbered(number)?;
        if self.has_failed(drive) {
            return Err(TopologyError::Conflict(format!(
                "drive {number} is out of service already; `plexus drive replace {number}` puts an empty one in its place"
            )));
        }
        self.give_up(&[drive], observed, &format!("drive {number}"))
    }

    /// Has the node format an empty drive in the bay of one that is failed or missing.
    pub fn replace_drive(&mut self, number: u32, observed: &Observed) -> Result<(), TopologyError> {
        let drive = self.drive_numbered(number)?;
        let node = node_of_drive(drive);
        if !observed.up.contains(&node) {
            return Err(TopologyError::Conflict(format!("node {node}, which has drive {number}, is down")));
        }
        if !self.has_failed(drive) {
            if observed.serving.contains(&drive) {
                return Err(TopologyError::Conflict(format!(
                    "drive {number} is in service; `plexus drive fail {number}` takes it out first"
                )));
            }
            self.give_up(&[drive], observed, &format!("drive {number}"))?;
        }
        self.renew(drive)
    }

    /// The drive that is now in the bay with this number.
    pub fn drive_numbered(&self, number: u32) -> Result<DriveId, TopologyError> {
        let mut drives = self.members().flat_map(|node| node.drives.iter().copied());
        let found =
            drives.find(|drive| drive_number(*drive) == number && !self.is(*drive, DriveState::Removed));
        found.ok_or_else(|| TopologyError::NotFound(format!("drive {number}")))
    }

    fn is_in_use(&self, drive: DriveId) -> bool {
        let info = self.layout.as_ref().and_then(|layout| layout.map.drive(drive));
        info.is_some_and(|info| info.state.is_in_service())
    }

    /// Marks drives as failed, unless data or metadata would be lost without `what`.
    fn give_up(&mut self, drives: &[DriveId], observed: &Observed, what: &str) -> Result<(), TopologyError> {
        let infos: Vec<_> = drives.iter().map(|drive| self.drive_info(*drive)).collect();
        let first_runs = self.needed_drive_replicas().map(|replicas| replicas.can_spare(drives, observed));
        let Some(Layout { map, voters, .. }) = &mut self.layout else { return Ok(()) };
        for info in infos {
            if map.drive(info.id).is_none() {
                map.add_drive(info)?;
            }
            map.fail_drive(info.id)?;
        }
        let lose =
            |why: String| Err(TopologyError::Conflict(format!("without {what} data would be lost: {why}")));
        let (damage, parity) = (observed.worst_damage(map), map.scheme.parity());
        let is_unneeded = observed.is_all_readable
            && observed.unchecked.is_empty()
            && !drives.iter().any(|drive| observed.serving.contains(drive));
        if damage > parity && !is_unneeded {
            return lose(format!(
                "some stripes would lack {damage} chunks and parity covers {parity}; wait until the other drives are back or rebuilt, or delete any files that `plexus fsck` lists as lost"
            ));
        }
        if let Some(group) = self.groups.as_ref().and_then(|layout| layout.needing(drives, observed)) {
            return lose(format!("shard group {group} would have no majority of its metadata replicas"));
        }
        let stays = |voter: &&Voter| {
            observed.current_voters.contains(&voter.id)
                && first_runs.filter(|_| voter.id == FIRST_VOTER).unwrap_or(!drives.contains(&voter.drive))
        };
        let (left, needed) = (voters.iter().filter(stays).count(), voters.len() / 2 + 1);
        if left < needed {
            return lose(format!("{left} metadata replicas would be left and {needed} are needed"));
        }
        Ok(())
    }

    /// Gives the bay of `drive` the id of its next drive.
    fn renew(&mut self, drive: DriveId) -> Result<(), TopologyError> {
        let exhausted = || TopologyError::Conflict(format!("drive {} has no ids left", drive_number(drive)));
        let next = DriveId(drive.0.checked_add(GENERATION_STEP).ok_or_else(exhausted)?);
        let bays = self.nodes.iter_mut().flat_map(|node| &mut node.drives);
        bays.filter(|bay| **bay == drive).for_each(|bay| *bay = next);
        Ok(())
    }

    /// Gives lost cells to working drives, spares included. Returns the number of cells that stay lost.
    fn place_lost_cells(&mut self, observed: &Observed) -> usize {
        let Some(layout) = &self.layout else { return 0 };
        let cells =
            |map: &ClusterMap| map.groups.iter().flat_map(|group| group.cells.clone()).collect::<Vec<_>>();
        if cells(&layout.map).iter().all(|cell| cell.state != CellState::Lost) {
            return 0;
        }
        let all = self.members().flat_map(|node| node.drives.iter().copied());
        let spares =
            all.filter(|drive| layout.map.drive(*drive).is_none()).map(|drive| self.drive_info(drive));
        let mut drives: Vec<_> = layout.map.drives.iter().copied().chain(spares).collect();
        drives.sort_by_key(|drive| drive.id);
        // The planner chooses among the drives that are up, so hide the unreachable ones from it.
        let mut trial = ClusterMap { drives: drives.clone(), ..layout.map.clone() };
        let unreachable = trial.drives.iter_mut().filter(|drive| !observed.serving.contains(&drive.id));
        unreachable.for_each(|drive| drive.state = DriveState::Failed);
        let left = trial.replace_lost();
        // A spare without cells stays out of the map, where it would count as capacity.
        let used: BTreeSet<DriveId> = cells(&trial).iter().map(|cell| cell.drive).collect();
        drives.retain(|drive| used.contains(&drive.id) || layout.map.drive(drive.id).is_some());
        if let Some(layout) = &mut self.layout {
            layout.map = ClusterMap { drives, ..trial };
        }
        left
    }

    pub(super) fn can_stay(&self, voter: Voter, observed: &Observed) -> bool {
        let node = self.members().find(|node| node.id == node_of_voter(voter.id));
        node.is_some_and(|node| node.drives.contains(&voter.drive) && !observed.overdue.contains(&node.id))
            && !self.has_failed(voter.drive)
            && !observed.failed_voters.contains(&voter.id)
    }

    fn move_voters(&mut self, observed: &Observed) {
        let Some(mut layout) = self.layout.clone() else { return };
        for at in 0..layout.voters.len() {
            let voter = layout.voters[at];
            if self.can_stay(voter, observed) {
                continue;
            }
            let others = layout.voters.iter().filter(|other| other.id != voter.id);
            let taken: Vec<_> = others.map(|other| self.domain(node_of_voter(other.id))).collect();
            // A retiring voter that is back stays, even if some shard groups have dropped it. A new voter on its node
            // would erase it, and the other groups may need its vote.
            let is_back = |old: &Voter| {
                let node = node_of_voter(old.id);
                observed.up.contains(&node)
                    && self.voter_of(node) == Some(*old)
                    && self.can_stay(*old, observed)
                    && !taken.contains(&self.domain(node))
            };
            if let Some(old) = layout.retiring.iter().position(is_back) {
                layout.voters[at] = layout.retiring.remove(old);
                // A node runs the last of its retiring voters, and has erased the others.
                layout.retiring.push(voter);
                continue;
            }
            let free = self.members().filter(|node| !taken.contains(&self.domain(node.id)));
            let mut drives = free.flat_map(|node| node.drives.iter().copied());
            let Some(drive) = drives.find(|drive| {
                observed.voter_drives.contains(drive)
                    && !self.has_failed(*drive)
                    && !self.is(*drive, DriveState::Draining)
            }) else {
                continue;
            };
            layout.replacements += 1;
            let id = (u64::from(layout.replacements) << 32) | u64::from(node_of_drive(drive));
            debug_assert!(!taken.contains(&self.domain(node_of_voter(id))), "a new voter shares its rack");
            debug_assert!(layout.voters.iter().all(|old| old.id < id), "voter ids must rise");
            layout.voters[at] = Voter { id, drive };
            layout.retiring.push(voter);
        }
        self.layout = Some(layout);
    }
}
