//! Planned changes of a cluster map: draining drives, and changing the protection.

use crate::table::{TABLES_MAX, Table};
use crate::{CellState, ClusterMap, DriveSpace, DriveState, MapError, Rebalance, Scheme, planner};
use std::collections::{BTreeMap, BTreeSet};
use types::DriveId;

impl ClusterMap {
    /// The number of failure domains with a drive that takes cells.
    #[must_use]
    pub fn domains_up(&self) -> usize {
        crate::map::up(&self.drives).map(|drive| self.location(drive).rack).collect::<BTreeSet<_>>().len()
    }

    /// Whether a drive has this state.
    #[must_use]
    pub fn is(&self, drive: DriveId, state: DriveState) -> bool {
        self.drive(drive).is_some_and(|drive| drive.state == state)
    }

    /// Whether any row names a drive.
    #[must_use]
    pub fn has_cells(&self, drive: DriveId) -> bool {
        self.groups.iter().flat_map(|row| &row.cells).any(|cell| cell.drive == drive)
    }

    /// Changes a drive's weight. Nothing moves until the map is rebalanced.
    pub fn set_weight(&mut self, id: DriveId, weight: u32) {
        if let Some(drive) = self.drives.iter_mut().find(|drive| drive.id == id && drive.weight != weight) {
            drive.weight = weight;
            self.epoch += 1;
        }
    }

    /// Begins to empty drives; one that has failed is removed at once. `stored` is the bytes on drives that the
    /// others must hold. The caller checks that enough domains are left for the metadata.
    ///
    /// # Errors
    /// `Refused` if the data would not fit. The map must be discarded then.
    pub fn drain(&mut self, drives: &[DriveId], stored: u64) -> Result<(), MapError> {
        if self.table().per_drive {
            return Err(MapError::Refused(
                "the data are not spread over the nodes yet; add nodes first".into(),
            ));
        }
        for &id in drives {
            let is_in_service = self.drive(id).ok_or(MapError::NoDrive(id.0))?.state.is_in_service();
            if !is_in_service && self.has_cells(id) {
                let why =
                    "no other drive can take the failed drive's place; replace it, or add a drive first";
                return Err(MapError::Refused(why.into()));
            }
            self.set_state(id, if is_in_service { DriveState::Draining } else { DriveState::Removed });
        }
        self.check_domains(self.scheme)?;
        self.check_room(stored)
    }

    /// Suggests no other scheme: those that fit fewer domains have less parity, or a D that the stored stripes rule out.
    fn check_domains(&self, scheme: Scheme) -> Result<(), MapError> {
        let (needed, up) = (scheme.domains_needed(), self.domains_up());
        scheme.check_drives(up).map_err(|_| {
            MapError::Refused(format!(
                "protection {scheme} needs {needed} failure domains, and there would be {up}; add a drive or node first"
            ))
        })
    }

    /// Keeps a draining drive after all.
    pub fn cancel_drain(&mut self, drive: DriveId) {
        if self.is(drive, DriveState::Draining) {
            self.set_state(drive, DriveState::Up);
        }
    }

    /// Removes the draining drives that have no cells left and no `metadata`, and returns them.
    pub fn finish_drains(&mut self, metadata: impl Fn(DriveId) -> bool) -> Vec<DriveId> {
        let draining = self.drives.iter().filter(|drive| drive.state == DriveState::Draining);
        let empty: Vec<DriveId> =
            draining.map(|drive| drive.id).filter(|id| !self.has_cells(*id) && !metadata(*id)).collect();
        empty.iter().for_each(|id| self.set_state(*id, DriveState::Removed));
        empty
    }

    /// Adds a table in which new stripes get `scheme`, and into which the old ones are re-encoded. `stored` is the
    /// bytes on drives that they take then. The caller checks that there are enough domains for the metadata.
    ///
    /// # Errors
    /// `Refused` if the data would not fit. The map must be discarded then.
    pub fn change_scheme(&mut self, scheme: Scheme, stored: u64) -> Result<(), MapError> {
        self.check_successor(scheme)?;
        self.check_domains(scheme)?;
        if self.tables.len() >= TABLES_MAX {
            return Err(MapError::Refused("earlier changes of the protection must finish first".into()));
        }
        self.list_tables();
        self.epoch += 1;
        let rows = planner::plan(self, scheme)?;
        // At most 4,096. Ids start over when they run out; `validate` refuses an overlap.
        let groups = rows.len() as u16;
        let next = u16::try_from(self.table().group_ids().end).ok();
        let first_group = next.filter(|next| next.checked_add(groups).is_some()).unwrap_or(0);
        self.tables.push(Table { first_group, groups, parts: 1, scheme, per_drive: false });
        self.groups.extend(rows);
        self.scheme = scheme;
        self.validate()?;
        self.check_room(stored)
    }

    /// Checks that this map's stripes can be re-encoded with `scheme`. A stripe keeps its length, up to D MiB, and a
    /// chunk holds at most 1 MiB.
    ///
    /// # Errors
    /// `Refused`.
    pub fn check_successor(&self, scheme: Scheme) -> Result<(), MapError> {
        let (old, data) = (self.scheme, self.scheme.data());
        if scheme.data() >= data {
            return Ok(());
        }
        Err(MapError::Refused(format!(
            "protection {old} cannot become {scheme}: stripes cannot be re-encoded with fewer than their {data} data chunks"
        )))
    }

    /// Forgets former tables. No chunk of their groups may be left.
    pub fn drop_tables(&mut self, empty: &[Table]) {
        for table in empty {
            let Some(at) = self.former_tables().iter().position(|former| former == table) else { continue };
            let Some((_, rows)) = self.spans().nth(at) else { continue };
            self.groups.drain(rows);
            self.tables.remove(at);
            debug_assert!(self.check_tables().is_ok(), "the rows do not match the tables");
            self.epoch += 1;
        }
    }

    /// Records that a drive misses writes, so that its chunks are rebuilt when it returns.
    pub fn mark_incomplete(&mut self, drive: DriveId) {
        let epoch = self.epoch + 1;
        for cell in self.groups.iter_mut().flat_map(|row| &mut row.cells) {
            if cell.drive == drive && cell.state == CellState::Serving {
                (cell.state, cell.epoch, self.epoch) = (CellState::Filling, epoch, epoch);
            }
        }
    }

    fn set_state(&mut self, id: DriveId, state: DriveState) {
        debug_assert!(state != DriveState::Removed || !self.has_cells(id), "a removed drive has cells");
        self.list_tables();
        self.drives.iter_mut().filter(|drive| drive.id == id).for_each(|drive| drive.state = state);
        self.epoch += 1;
    }

    /// [`ClusterMap::shares`] after `plan`.
    pub(crate) fn shares_after(&self, plan: Option<&Rebalance>) -> BTreeMap<DriveId, u64> {
        let mut goal = self.clone();
        if let Some(plan) = plan {
            goal.split(plan.parts);
            goal.apply_moves(&plan.moves);
        }
        goal.shares()
    }

    /// The bytes that a planned change may put on drives with these shares.
    pub(crate) fn room(&self, shares: &BTreeMap<DriveId, u64>) -> u128 {
        let cells = u128::from(shares.values().sum::<u64>());
        let room = |(id, share): (&DriveId, &u64)| {
            let bytes = u64::from(self.drive(*id).map_or(0, |drive| drive.weight)) << 20;
            u128::from(DriveSpace::empty(bytes).room()) * cells / u128::from(*share)
        };
        shares.iter().map(room).min().unwrap_or(0)
    }

    /// Checks that the current table, once it is balanced, holds `stored` bytes and leaves the draining drives.
    ///
    /// # Errors
    /// `Refused`.
    pub fn check_room(&self, stored: u64) -> Result<(), MapError> {
        let shares = self.shares_after(self.plan_rebalance_for(stored, false).as_ref());
        if shares.keys().any(|id| self.is(*id, DriveState::Draining)) {
            return Err(MapError::Refused("a rebuild is under way; try again when it has finished".into()));
        }
        let room = self.room(&shares);
        if u128::from(stored) <= room {
            return Ok(());
        }
        Err(MapError::Refused(format!(
            "the data would not fit: they need {} MiB with parity, and the drives would hold {} MiB besides the reserve for clients; delete files or add drives first",
            stored.div_ceil(1 << 20),
            room >> 20
        )))
    }
}
