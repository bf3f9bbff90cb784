//! Rebalancing: which cells move so that every drive has its share, and a draining drive none.
//!
//! Stripes are spread evenly over rows, so a drive's load is its number of cells. Greedy and deterministic: the drive
//! that is furthest below its share takes a cell from the one that is furthest above.

use crate::planner::{GROUPS_MAX, mix};
use crate::{Cell, CellState, ClusterMap, DriveInfo, DriveState, Group};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use types::DriveId;

/// Rows are split until the smallest drive's share is this many cells, so that one cell more or less matters little.
const CELLS_PER_DRIVE: u128 = 32;
/// But not beyond this many cells, which a cluster's topology document must hold.
const CELLS_MAX: usize = 16_384;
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
        if self.table().per_drive {
            return None;
        }
        let (mut split, parts) = (self.clone(), self.parts_wanted());
        split.split(parts);
        let (mut goal, rows) = (split.clone(), split.current_rows());
        balance(&split.drives, &mut goal.groups[rows.clone()]);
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
        self.drives.iter().any(changes_much).then_some(Rebalance { parts, moves })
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

    fn parts_wanted(&self) -> u16 {
        let table = self.table();
        let weights = || crate::map::up(&self.drives).map(|drive| u128::from(drive.weight));
        let (least, total) = (weights().min().unwrap_or(1), weights().sum::<u128>());
        let rows = |parts: u16| usize::from(table.groups) * usize::from(parts);
        let cells = |parts: u16| rows(parts) * table.scheme.width();
        let mut parts = table.parts;
        while cells(parts) as u128 * least < CELLS_PER_DRIVE * total
            && rows(2 * parts) <= GROUPS_MAX
            && cells(2 * parts) <= CELLS_MAX
        {
            parts *= 2;
        }
        parts
    }
}

/// A drive in service, and the cells that it has: row and position.
struct Load<'a> {
    drive: &'a DriveInfo,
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

fn balance(drives: &[DriveInfo], rows: &mut [Group]) {
    let domains: BTreeMap<DriveId, _> = drives.iter().map(|drive| (drive.id, drive.domain)).collect();
    let in_service = drives.iter().filter(|drive| drive.state.is_in_service());
    let mut loads: Vec<Load<'_>> = in_service.map(|drive| Load { drive, cells: Vec::new() }).collect();
    for (row, group) in rows.iter().enumerate() {
        for (at, cell) in group.cells.iter().enumerate().filter(|(_, cell)| cell.state != CellState::Lost) {
            if let Ok(drive) = loads.binary_search_by_key(&cell.drive, |load| load.drive.id) {
                loads[drive].cells.push((row, at));
            }
        }
    }
    // Spreads the moves over all groups.
    loads.iter_mut().for_each(|load| load.cells.sort_by_key(|(row, at)| mix(*row as u64, *at as u64)));
    // Every move makes the fuller of two drives less full, so this ends.
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        let mut takers: Vec<usize> =
            (0..loads.len()).filter(|at| loads[*at].drive.state == DriveState::Up).collect();
        while let Some(to) =
            takers.iter().copied().min_by(|a, b| compare(loads[*a].fill(1), loads[*b].fill(1)))
        {
            let mut givers: Vec<usize> = (0..loads.len())
                .filter(|at| compare(loads[*at].fill(0), loads[to].fill(1)).is_gt())
                .collect();
            givers.sort_by(|a, b| compare(loads[*b].fill(0), loads[*a].fill(0)));
            let taker = loads[to].drive;
            let fits = |&(row, at): &(usize, usize)| {
                let cells = &rows[row].cells;
                let is_in_the_way = |(other, cell): (usize, &Cell)| {
                    other != at
                        && cell.state != CellState::Lost
                        && domains.get(&cell.drive) == Some(&taker.domain)
                };
                cells[at].state == CellState::Serving && !cells.iter().enumerate().any(is_in_the_way)
            };
            let found =
                givers.into_iter().find_map(|from| Some((from, loads[from].cells.iter().position(fits)?)));
            let Some((from, position)) = found else {
                takers.retain(|other| *other != to);
                continue;
            };
            let (row, at) = loads[from].cells.remove(position);
            rows[row].cells[at].drive = taker.id;
            loads[to].cells.push((row, at));
            has_moved = true;
        }
    }
}

#[cfg(test)]
mod tests;
