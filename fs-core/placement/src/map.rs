//! The map itself: drives and groups under an epoch, and the changes it can go through.

use crate::group::{Cell, CellState, Group};
use crate::location::{Location, Rules};
use crate::planner::{self, PlanError};
use crate::scheme::{Scheme, SchemeError};
use crate::table::Table;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::DriveId;

/// Drives of one map, at most.
const DRIVES_MAX: usize = 65_536;

/// What can fail at once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct DomainId(pub u32);

/// What the cluster thinks of a drive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DriveState {
    /// In use.
    Up,
    /// Gone for good: never used again under this id.
    Failed,
    /// In use until its cells have moved to other drives.
    Draining,
    /// It was drained, or had failed, and its bay is given up.
    Removed,
}

impl DriveState {
    /// Whether the drive is read and written.
    #[must_use]
    pub fn is_in_service(self) -> bool {
        matches!(self, DriveState::Up | DriveState::Draining)
    }
}

/// A drive of the map.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct DriveInfo {
    /// Its id, never reused.
    pub id: DriveId,
    /// What no two cells of a row share: its rack, or its node while that is entering a rack.
    pub domain: DomainId,
    /// Its share of the chunks relative to the others: MiB of its size, say. Above zero.
    pub weight: u32,
    /// Its state.
    pub state: DriveState,
}

/// The only thing placement needs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterMap {
    /// Grows with every change.
    pub epoch: u64,
    /// The cluster.
    pub cluster: [u8; 16],
    /// How new stripes are protected.
    pub scheme: Scheme,
    /// All drives, by id.
    pub drives: Vec<DriveInfo>,
    /// The rows of all tables, in order. [`ClusterMap::row`] finds that of a stripe.
    pub groups: Vec<Group>,
    /// Empty in the format of cluster version 1, where each group is one row. The documents that hold a map store
    /// this beside it.
    #[serde(skip)]
    pub tables: Vec<Table>,
    /// The drives, spares included, that are in a zone or in another rack than their `domain`. A topology derives
    /// this from its labels.
    #[serde(skip)]
    pub locations: BTreeMap<DriveId, Location>,
}

/// Why a map cannot be, or cannot change so.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MapError {
    /// The scheme does not fit.
    #[error(transparent)]
    Scheme(#[from] SchemeError),
    /// No layout.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The map contradicts itself.
    #[error("bad cluster map: {0}")]
    Bad(String),
    /// No such drive.
    #[error("no drive {0} in the cluster map")]
    NoDrive(u32),
    /// The id is taken.
    #[error("drive {0} is already in the cluster map")]
    DriveExists(u32),
    /// The change does not fit the drives or the data; the text says why.
    #[error("{0}")]
    Refused(String),
}

impl ClusterMap {
    /// Plans a new cluster.
    ///
    /// # Errors
    /// `Scheme` when the drives' domains do not carry the scheme (says what fits), `Bad` for
    /// doubled ids or weights of zero.
    pub fn create(cluster: [u8; 16], scheme: Scheme, drives: Vec<DriveInfo>) -> Result<ClusterMap, MapError> {
        ClusterMap::create_in_zones(cluster, scheme, drives, BTreeMap::new())
    }

    /// [`ClusterMap::create`] for drives with `locations`.
    ///
    /// # Errors
    /// As [`ClusterMap::create`].
    pub fn create_in_zones(
        cluster: [u8; 16],
        scheme: Scheme,
        mut drives: Vec<DriveInfo>,
        locations: BTreeMap<DriveId, Location>,
    ) -> Result<ClusterMap, MapError> {
        drives.sort_by_key(|drive| drive.id);
        check_drives(&drives)?;
        let domains: BTreeSet<DomainId> = up(&drives).map(|drive| drive.domain).collect();
        scheme.check_drives(domains.len())?;
        let mut map = ClusterMap {
            epoch: 1,
            cluster,
            scheme,
            drives,
            groups: Vec::new(),
            tables: Vec::new(),
            locations,
        };
        map.groups = planner::plan(&map, scheme)?;
        Ok(map)
    }

    /// Checks a map that came from outside.
    ///
    /// # Errors
    /// `Bad`, in words.
    pub fn validate(&self) -> Result<(), MapError> {
        let bad = |why: String| Err(MapError::Bad(why));
        check_drives(&self.drives)?;
        self.check_tables()?;
        let by_id: BTreeMap<DriveId, &DriveInfo> = self.drives.iter().map(|d| (d.id, d)).collect();
        for (n, (table, group)) in self.rows().enumerate() {
            if group.cells.len() != table.scheme.width() {
                return bad(format!("group {n} has {} cells", group.cells.len()));
            }
            let mut domains = BTreeSet::new();
            for cell in &group.cells {
                let Some(drive) = by_id.get(&cell.drive) else {
                    return bad(format!("group {n} names drive {}", cell.drive.0));
                };
                // A lost cell has no chunks any more, so its old domain may serve another cell.
                if cell.state != CellState::Lost && !domains.insert(table.domain_of(drive)) {
                    return bad(format!("group {n} has domain {} twice", drive.domain.0));
                }
                if cell.state != CellState::Lost && !drive.state.is_in_service() {
                    return bad(format!("group {n} uses the failed drive {}", drive.id.0));
                }
                if cell.epoch > self.epoch {
                    return bad(format!("group {n} is newer than the cluster map"));
                }
            }
        }
        Ok(())
    }

    /// A drive of the map.
    #[must_use]
    pub fn drive(&self, id: DriveId) -> Option<&DriveInfo> {
        self.drives.binary_search_by_key(&id, |drive| drive.id).ok().map(|at| &self.drives[at])
    }

    /// A new drive; nothing moves to it until cells are replaced.
    ///
    /// # Errors
    /// `DriveExists`, `Bad`.
    pub fn add_drive(&mut self, drive: DriveInfo) -> Result<(), MapError> {
        if self.drive(drive.id).is_some() {
            return Err(MapError::DriveExists(drive.id.0));
        }
        let mut drives = self.drives.clone();
        drives.push(drive);
        drives.sort_by_key(|drive| drive.id);
        check_drives(&drives)?;
        self.drives = drives;
        self.epoch += 1;
        Ok(())
    }

    /// A drive is gone for good: its cells are lost, until [`ClusterMap::replace_lost`] finds others.
    ///
    /// # Errors
    /// `NoDrive`.
    pub fn fail_drive(&mut self, id: DriveId) -> Result<(), MapError> {
        let Ok(at) = self.drives.binary_search_by_key(&id, |drive| drive.id) else {
            return Err(MapError::NoDrive(id.0));
        };
        self.epoch += 1;
        self.drives[at].state = DriveState::Failed;
        for cell in self.groups.iter_mut().flat_map(|group| &mut group.cells) {
            if cell.drive == id && cell.state != CellState::Lost {
                *cell = Cell { state: CellState::Lost, epoch: self.epoch, ..*cell };
            }
        }
        Ok(())
    }

    /// Gives lost cells to other drives, which then fill; only those cells change. The number of
    /// cells that stay lost for want of a domain comes back.
    pub fn replace_lost(&mut self) -> usize {
        let epoch = self.epoch + 1;
        let (mut changed, mut left) = (0, 0);
        for (table, rows) in self.spans().collect::<Vec<_>>() {
            let rules = Rules::new(self, table.scheme, table.per_drive);
            let replaced = planner::replace_lost(&self.drives, &rules, &mut self.groups[rows], epoch);
            (changed, left) = (changed + replaced.0, left + replaced.1);
        }
        if changed > 0 {
            self.epoch = epoch;
        }
        left
    }

    /// Has a filling cell rebuilt on another drive, if that takes cells and its rack is free in the row. Returns
    /// whether it did. The chunks on the former drive stay, as strays. It needs cluster version 2.
    pub fn redirect(&mut self, row: usize, index: usize, to: DriveId) -> bool {
        let Some((table, group)) = self.rows().nth(row) else { return false };
        let rack = |id: DriveId| match table.per_drive {
            true => Some(DomainId(id.0)),
            false => self.drive(id).map(|drive| self.location(drive).rack),
        };
        let allows = |(at, cell): (usize, &Cell)| match at == index {
            true => cell.state == CellState::Filling && cell.drive != to,
            false => cell.state == CellState::Lost || rack(cell.drive) != rack(to),
        };
        if !self.is(to, DriveState::Up)
            || index >= group.cells.len()
            || !group.cells.iter().enumerate().all(allows)
        {
            return false;
        }
        self.list_tables();
        self.epoch += 1;
        self.groups[row].cells[index] = Cell { drive: to, state: CellState::Filling, epoch: self.epoch };
        true
    }

    /// A filling cell has all its chunks now. Whether there was such a cell under that epoch.
    pub fn filled(&mut self, row: usize, index: usize, epoch: u64) -> bool {
        let cell = self.groups.get_mut(row).and_then(|g| g.cells.get_mut(index));
        match cell {
            Some(cell) if cell.state == CellState::Filling && cell.epoch == epoch => {
                self.epoch += 1;
                *cell = Cell { state: CellState::Serving, epoch: self.epoch, ..*cell };
                true
            }
            _ => false,
        }
    }
}

pub(crate) fn up(drives: &[DriveInfo]) -> impl Iterator<Item = &DriveInfo> {
    drives.iter().filter(|drive| drive.state == DriveState::Up)
}

fn check_drives(drives: &[DriveInfo]) -> Result<(), MapError> {
    if drives.is_empty() || drives.len() > DRIVES_MAX {
        return Err(MapError::Bad(format!("{} drives", drives.len())));
    }
    for pair in drives.windows(2) {
        if pair[0].id >= pair[1].id {
            return Err(MapError::Bad(format!("drive {} twice or out of order", pair[1].id.0)));
        }
    }
    match drives.iter().find(|drive| drive.weight == 0) {
        Some(drive) => Err(MapError::Bad(format!("drive {} has no weight", drive.id.0))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
