//! Rebalancing: which cells move so that every drive has its share, and a draining drive none.
//!
//! Stripes are spread evenly over rows, so a drive's load is its number of cells. Greedy and deterministic: the drive
//! that is furthest below its share takes a cell from the one that is furthest above. Before that, crowded rows are spread.

use crate::location::{Barred, Location, Rules};
use crate::planner::{GROUPS_MAX, mix};
use crate::table::ROWS_MAX;
use crate::{Cell, CellState, ClusterMap, DriveInfo, DriveState, Group};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use types::DriveId;

/// Rows are split until the smallest drive's share is this many cells, so that one cell more or less matters little.
const CELLS_PER_DRIVE: u128 = 32;
/// But not beyond this many cells, which a cluster's topology document must hold.
const CELLS_MAX: usize = 16_384;
/// The same if the topology may have pages.
const PAGED_CELLS_MAX: usize = 262_144;
/// Nothing moves unless some drive's load would change by more than 1 / this.
const TOLERANCE: u64 = 20;

/// A cell that goes to another drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CellMove {
    /// The position of its row in the map.
    pub row: usize,
    /// Its position in the row.
    pub cell: usize,
    /// The drive that has it.
    pub from: DriveId,
    /// The drive that gets it.
    pub to: DriveId,
}

/// The way to a balanced map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rebalance {
    /// First the groups are split into so many rows, with [`ClusterMap::split`].
    pub parts: u16,
    /// Then these cells move. They are in the order of their rows, and those of one row must move together.
    pub moves: Vec<CellMove>,
}

impl ClusterMap {
    /// Plans the moves that balance the current table; `None` if none is worth it.
    #[must_use]
    pub fn plan_rebalance(&self) -> Option<Rebalance> {
        self.plan_rebalance_for(0, false)
    }

    /// [`ClusterMap::plan_rebalance`] for drives that hold `stored` bytes. Zones stay crowded if the others are too
    /// small for their part, as a zone is whose nodes are still joining. `has_pages` allows more rows than one
    /// document holds, which needs cluster version 12.
    #[must_use]
    pub fn plan_rebalance_for(&self, stored: u64, has_pages: bool) -> Option<Rebalance> {
        let parts = self.parts_wanted(has_pages);
        let plan = self.plan_moves(parts, true)?;
        if self.crowded_zones().is_empty() || u128::from(stored) <= self.room(&self.shares_after(Some(&plan)))
        {
            return Some(plan);
        }
        self.plan_moves(parts, false)
    }

    fn plan_moves(&self, parts: u16, spreads_zones: bool) -> Option<Rebalance> {
        if self.table().per_drive {
            return None;
        }
        let mut split = self.clone();
        split.split(parts);
        let (mut goal, rows) = (split.clone(), split.current_rows());
        let mut balancer = Balancer::new(&split, &mut goal.groups[rows.clone()]);
        let mut has_spread = balancer.spread_racks();
        has_spread |= spreads_zones && balancer.spread_zones();
        balancer.balance();
        let (before, after) = (split.shares(), goal.shares());
        let changes_much = |drive: &DriveInfo| {
            let [old, new] = [&before, &after].map(|shares| shares.get(&drive.id).copied().unwrap_or(0));
            old.abs_diff(new) * TOLERANCE > new
        };
        let mut moves = Vec::new();
        for row in rows {
            let pairs = split.groups[row].cells.iter().zip(&goal.groups[row].cells).enumerate();
            let moved = pairs.filter(|(_, (old, new))| old.drive != new.drive);
            moves.extend(moved.map(|(cell, (old, new))| CellMove {
                row,
                cell,
                from: old.drive,
                to: new.drive,
            }));
        }
        (has_spread || self.drives.iter().any(changes_much)).then_some(Rebalance { parts, moves })
    }

    /// Gives each group of the current table `parts` rows, a multiple of what it has. No chunk changes its drive.
    pub fn split(&mut self, parts: u16) {
        let (table, rows) = (self.table(), self.current_rows());
        if !parts.is_multiple_of(table.parts) || (parts == table.parts && !self.tables.is_empty()) {
            return;
        }
        self.list_tables();
        let old = self.groups.split_off(rows.start);
        for group in old.chunks(usize::from(table.parts)) {
            self.groups.extend(group.iter().cycle().take(usize::from(parts)).cloned());
        }
        self.tables.iter_mut().rev().take(1).for_each(|table| table.parts = parts);
        self.epoch += 1;
    }

    /// Gives cells to the drives that have copies of their chunks: all of them, or none if the map has changed so
    /// that one of the moves no longer fits. Returns which.
    pub fn apply_moves(&mut self, moves: &[CellMove]) -> bool {
        let mut next = self.clone();
        next.epoch += 1;
        for step in moves {
            let cell = next.groups.get_mut(step.row).and_then(|row| row.cells.get_mut(step.cell));
            match cell.filter(|cell| cell.drive == step.from && cell.state == CellState::Serving) {
                Some(cell) => *cell = Cell { drive: step.to, state: CellState::Serving, epoch: next.epoch },
                None => return false,
            }
        }
        let is_valid = next.validate().is_ok();
        if is_valid {
            *self = next;
        }
        is_valid
    }

    /// The drives that may take the cell at position `at` of a row of the current table that has `cells`.
    #[must_use]
    pub fn takers(&self, cells: &[Cell], at: usize) -> Vec<DriveId> {
        let barred = Rules::new(self, self.scheme, false).barred_for_move(cells, at);
        let allowed = crate::map::up(&self.drives).filter(|drive| !barred.has(self.location(drive)));
        allowed.map(|drive| drive.id).collect()
    }

    fn parts_wanted(&self, has_pages: bool) -> u16 {
        let table = self.table();
        let weights = || crate::map::up(&self.drives).map(|drive| u128::from(drive.weight));
        let (least, total) = (weights().min().unwrap_or(1), weights().sum::<u128>());
        let rows = |parts: u16| usize::from(table.groups) * usize::from(parts);
        let cells = |parts: u16| rows(parts) * table.scheme.width();
        // The limits grow with the drives, so that one tiny drive does not make the map of a few huge.
        let allowed = if has_pages {
            (2 * CELLS_PER_DRIVE as usize * weights().count()).min(PAGED_CELLS_MAX)
        } else {
            0
        };
        let rows_max = (allowed / table.scheme.width()).clamp(GROUPS_MAX, ROWS_MAX);
        let mut parts = table.parts;
        while cells(parts) as u128 * least < CELLS_PER_DRIVE * total
            && 2 * rows(parts) <= rows_max
            && 2 * cells(parts) <= allowed.max(CELLS_MAX)
        {
            parts *= 2;
        }
        parts
    }
}

/// A drive in service, and the cells that it has: row and position.
struct Load<'a> {
    drive: &'a DriveInfo,
    location: Location,
    cells: Vec<(usize, usize)>,
}

impl Load<'_> {
    /// Cells per weight, with `more` cells, as a fraction. A draining drive with a cell is infinitely full.
    fn fill(&self, more: u64) -> (u64, u64) {
        let weight = if self.drive.state == DriveState::Up { self.drive.weight.into() } else { 0 };
        (self.cells.len() as u64 + more, weight)
    }
}

fn compare(a: (u64, u64), b: (u64, u64)) -> Ordering {
    (a.0 * b.1).cmp(&(b.0 * a.1))
}

/// Changes the rows of the current table. It names drives by their position in `loads`.
struct Balancer<'a> {
    rules: Rules,
    loads: Vec<Load<'a>>,
    rows: &'a mut [Group],
}

impl<'a> Balancer<'a> {
    fn new(map: &'a ClusterMap, rows: &'a mut [Group]) -> Balancer<'a> {
        let in_service = map.drives.iter().filter(|drive| drive.state.is_in_service());
        let mut loads: Vec<Load<'a>> = in_service
            .map(|drive| Load { drive, location: map.location(drive), cells: Vec::new() })
            .collect();
        for (row, group) in rows.iter().enumerate() {
            for (at, cell) in group.cells.iter().enumerate().filter(|(_, cell)| cell.state != CellState::Lost)
            {
                if let Ok(drive) = loads.binary_search_by_key(&cell.drive, |load| load.drive.id) {
                    loads[drive].cells.push((row, at));
                }
            }
        }
        // Spreads the moves over all groups.
        loads.iter_mut().for_each(|load| load.cells.sort_by_key(|(row, at)| mix(*row as u64, *at as u64)));
        Balancer { rules: Rules::new(map, map.scheme, false), loads, rows }
    }

    fn takers(&self) -> impl Iterator<Item = usize> {
        (0..self.loads.len()).filter(|at| self.loads[*at].drive.state == DriveState::Up)
    }

    fn emptiest(&self, drives: impl Iterator<Item = usize>) -> Option<usize> {
        drives.min_by(|a, b| compare(self.loads[*a].fill(1), self.loads[*b].fill(1)))
    }

    fn target(&self, is_barred: impl Fn(Location) -> bool) -> Option<usize> {
        self.emptiest(self.takers().filter(|to| !is_barred(self.loads[*to].location)))
    }

    fn shift(&mut self, (row, at): (usize, usize), from: usize, to: usize) {
        self.loads[from].cells.retain(|cell| *cell != (row, at));
        self.rows[row].cells[at].drive = self.loads[to].drive.id;
        self.loads[to].cells.push((row, at));
    }

    /// Of the cells of a row that are in a barred domain, the one on the fullest drive: its position and that drive.
    fn misplaced(&self, row: usize, is_barred: fn(&Barred, Location) -> bool) -> Option<(usize, usize)> {
        let cells = &self.rows[row].cells;
        let serving = cells.iter().enumerate().filter(|(_, cell)| cell.state == CellState::Serving);
        let misplaced = serving.filter_map(|(at, cell)| {
            let from = self.loads.binary_search_by_key(&cell.drive, |load| load.drive.id).ok()?;
            is_barred(&self.rules.barred(cells, at), self.loads[from].location).then_some((at, from))
        });
        misplaced.max_by(|a, b| compare(self.loads[a.1].fill(0), self.loads[b.1].fill(0)))
    }

    /// Moves cells out of racks in which their row has another. Returns whether any has moved.
    fn spread_racks(&mut self) -> bool {
        let mut has_moved = false;
        for row in 0..self.rows.len() {
            while let Some((at, from)) = self.misplaced(row, Barred::has_rack) {
                let barred = self.rules.barred_for_move(&self.rows[row].cells, at);
                let to = self.target(|it| barred.has(it)).or_else(|| self.target(|it| barred.has_rack(it)));
                let Some(to) = to else { break };
                self.shift((row, at), from, to);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Moves cells out of zones in which their row has more than P. Returns whether any has moved.
    fn spread_zones(&mut self) -> bool {
        let mut has_moved = false;
        for row in 0..self.rows.len() {
            while let Some((at, from)) = self.misplaced(row, Barred::has_zone) {
                let barred = self.rules.barred(&self.rows[row].cells, at);
                let Some(to) = self.target(|it| barred.has(it)) else { break };
                self.shift((row, at), from, to);
                has_moved = true;
            }
        }
        has_moved
    }

    /// The first cell of a drive that may move.
    fn movable(&self, from: usize, is_barred: impl Fn(&Barred) -> bool) -> Option<(usize, usize)> {
        self.loads[from].cells.iter().copied().find(|&(row, at)| {
            let cells = &self.rows[row].cells;
            cells[at].state == CellState::Serving && !is_barred(&self.rules.barred_for_move(cells, at))
        })
    }

    fn balance(mut self) {
        let mut givers: Vec<usize> = (0..self.loads.len()).collect();
        // Every move makes the fuller of two drives less full, so this ends.
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            let mut takers: Vec<usize> = self.takers().collect();
            // The drives of a small domain stay the fullest. A round searches them only once for each other domain.
            let (mut closed_zones, mut closed_racks) = (BTreeSet::new(), BTreeSet::new());
            while let Some(to) = self.emptiest(takers.iter().copied()) {
                let (loads, location) = (&self.loads, self.loads[to].location);
                // An empty draining drive has no place in the order.
                givers.retain(|from| loads[*from].fill(0) != (0, 0));
                givers.sort_by(|a, b| compare(loads[*b].fill(0), loads[*a].fill(0)).then(a.cmp(b)));
                let is_fuller = |from: &usize| compare(loads[*from].fill(0), loads[to].fill(1)).is_gt();
                let found = givers.iter().copied().take_while(is_fuller).find_map(|from| {
                    if closed_zones.contains(&(from, location.zone))
                        || closed_racks.contains(&(from, location.rack))
                    {
                        return None;
                    }
                    if let Some(cell) = self.movable(from, |barred| barred.has(location)) {
                        return Some((cell, from));
                    }
                    match self.movable(from, |barred| barred.has_zone(location)) {
                        Some(_) => closed_racks.insert((from, location.rack)),
                        None => closed_zones.insert((from, location.zone)),
                    };
                    None
                });
                match found {
                    Some((cell, from)) => {
                        self.shift(cell, from, to);
                        has_moved = true;
                    }
                    None => takers.retain(|other| *other != to),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
