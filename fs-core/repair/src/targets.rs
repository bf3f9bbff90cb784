//! Chooses the drives on which cells are rebuilt, or to which they move, by the cells' bytes. It is pure.
//!
//! A filling cell stays on its drive unless another has more of its chunks, as a returned drive does, or unless it does
//! not fit. A cell that fits nowhere is not begun, so that a rebuild leaves the reserve for clients.

use crate::refill::{Cells, filling};
use data::DriveContents;
use placement::{CellMove, CellState, ClusterMap, DriveSpace, DriveState, RebuildLimits};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::DriveId;

/// The drives that answer.
pub(crate) type Drives = BTreeMap<DriveId, DriveContents>;

/// The outcome of [`choose`].
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Targets {
    /// The cells that go to other drives.
    pub(crate) redirected: Vec<((usize, usize), DriveId)>,
    /// The cells for which no drive has the space.
    pub(crate) too_large: Cells,
}

/// The bytes that `drive` lacks of a cell of `size` bytes.
fn lacking(drive: &DriveContents, cell: (usize, usize), size: u64) -> u64 {
    size.saturating_sub(drive.cells.get(&cell).copied().unwrap_or(0))
}

/// The filling cells, those first whose rows can lose the fewest others. A row gains with each of its cells.
fn by_urgency(map: &ClusterMap, drives: &Drives) -> Vec<((usize, usize), DriveId)> {
    let mut margins: Vec<isize> = map
        .rows()
        .map(|(table, row)| {
            let whole = row
                .cells
                .iter()
                .filter(|it| it.state == CellState::Serving && drives.contains_key(&it.drive));
            whole.count() as isize - table.scheme.data() as isize
        })
        .collect();
    let mut cells = Vec::new();
    for (cell, drive) in filling(map) {
        cells.push((margins[cell.0], cell, drive));
        margins[cell.0] += 1;
    }
    cells.sort_unstable();
    cells.into_iter().map(|(_, cell, drive)| (cell, drive)).collect()
}

/// `sizes` has the bytes of live chunks that belong in each filling cell.
pub(crate) fn choose(
    map: &ClusterMap,
    sizes: &BTreeMap<(usize, usize), u64>,
    mut drives: Drives,
    may_redirect: bool,
) -> Targets {
    let (mut trial, mut limits, mut targets) = (map.clone(), RebuildLimits::new(map), Targets::default());
    for (cell, own) in by_urgency(map, &drives) {
        let size = sizes.get(&cell).copied().unwrap_or(0);
        let answers = drives.contains_key(&own);
        let mut ranked = Vec::new();
        for (&id, drive) in &drives {
            let (bytes, is_other) = (lacking(drive, cell, size), id != own);
            let room = limits.room(id, drive.space, u64::from(is_other));
            // A drive that does not answer is waited for, unless another already has some of the chunks.
            if bytes <= room && (answers || bytes < size) {
                ranked.push((drive.is_fragmented && bytes > 0, bytes, is_other, Reverse(room), id));
            }
        }
        ranked.sort_unstable();
        let chosen = ranked
            .into_iter()
            .find(|&(.., id)| id == own || (may_redirect && trial.redirect(cell.0, cell.1, id)));
        match chosen {
            Some((_, bytes, is_other, _, id)) => {
                drives.entry(id).and_modify(|drive| drive.space.used += bytes);
                if is_other {
                    limits.redirect(own, id);
                    targets.redirected.push((cell, id));
                }
            }
            None => targets.too_large.extend(answers.then_some(cell)),
        }
    }
    targets
}

/// The `planned` moves as far as their bytes fit. The planner only counts cells, so a cell of a draining drive may go
/// to another drive than planned. The moves of a row are kept or left out together.
pub(crate) fn fit_moves(map: &ClusterMap, planned: &[CellMove], mut drives: Drives) -> Vec<CellMove> {
    let mut fitted = Vec::new();
    for of_row in planned.chunk_by(|a, b| a.row == b.row) {
        let (mut cells, mut chosen) = (map.groups[of_row[0].row].cells.clone(), Vec::new());
        of_row.iter().for_each(|step| cells[step.cell].drive = step.to);
        for step in of_row {
            let is_draining = map.is(step.from, DriveState::Draining);
            let others = if is_draining { map.takers(&cells, step.cell) } else { Vec::new() };
            let Some((to, bytes)) = destination(step, &others, &drives) else { break };
            cells[step.cell].drive = to;
            chosen.push((CellMove { to, ..*step }, bytes));
        }
        if chosen.len() == of_row.len() {
            for (step, bytes) in chosen {
                drives.entry(step.to).and_modify(|drive| drive.space.used += bytes);
                fitted.push(step);
            }
        }
    }
    fitted
}

/// The planned drive or one of the `others`, with the bytes that it must take.
fn destination(step: &CellMove, others: &[DriveId], drives: &Drives) -> Option<(DriveId, u64)> {
    let (cell, source) = ((step.row, step.cell), drives.get(&step.from)?);
    let size = source.cells.get(&cell).copied().unwrap_or(0);
    let rank = |id: DriveId| {
        let drive = drives.get(&id)?;
        let (bytes, space) = (lacking(drive, cell, size), drive.space);
        // A drive's last cell may reach into the reserve, so that a move ends if the sum of its bytes fits.
        let is_allowed = bytes == 0 || space.room() > 0 || is_emptier(space, bytes, source.space);
        let flaws = (drive.is_fragmented && bytes > 0, bytes > space.room());
        (is_allowed && bytes <= space.available()).then_some((
            flaws,
            id != step.to,
            Reverse(space.room()),
            id,
            bytes,
        ))
    };
    others.iter().copied().chain([step.to]).filter_map(rank).min().map(|(.., id, bytes)| (id, bytes))
}

/// Whether `target` with `bytes` more is no fuller than `source`. Clients lose no space by such a move.
fn is_emptier(target: DriveSpace, bytes: u64, source: DriveSpace) -> bool {
    u128::from(target.used + bytes) * u128::from(source.usable)
        <= u128::from(source.used) * u128::from(target.usable)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use placement::{DomainId, DriveInfo, Scheme};

    fn map(data: u8, parity: u8, drives: u32) -> ClusterMap {
        let drive = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1, state: DriveState::Up };
        ClusterMap::create([1; 16], Scheme::new(data, parity).unwrap(), (0..drives).map(drive).collect())
            .unwrap()
    }

    /// A drive with `room` before its reserve of 1,000 bytes, which has `held` bytes of the first cell.
    fn contents(room: u64, held: u64) -> DriveContents {
        let space = DriveSpace { usable: 10_000, held_back: 300, used: 9000 - room };
        DriveContents { space, is_fragmented: false, cells: [((0, 0), held)].into() }
    }

    /// The two drives of five that the first row lacks.
    fn spares(map: &ClusterMap) -> [DriveId; 2] {
        let is_spare = |id: &DriveId| map.groups[0].cells.iter().all(|cell| cell.drive != *id);
        Vec::from_iter((0..5).map(DriveId).filter(is_spare)).try_into().unwrap()
    }

    #[test]
    fn a_cell_goes_where_its_chunks_are_or_where_it_fits() {
        let mut map = map(2, 1, 5);
        map.groups[0].cells[0].state = CellState::Filling;
        let (cell, row, [spare, _]) = ((0, 0), &map.groups[0].cells, spares(&map));
        // A neighbour in the row has plenty of space.
        let targets = |own: DriveContents, other: DriveContents| {
            let drives = [(row[0].drive, own), (row[1].drive, contents(999, 0)), (spare, other)];
            choose(&map, &[(cell, 100)].into(), drives.into(), true)
        };
        assert_eq!(targets(contents(60, 40), contents(500, 0)), Targets::default());
        assert_eq!(targets(contents(60, 40), contents(10, 90)).redirected, [(cell, spare)]);
        assert_eq!(targets(contents(59, 40), contents(100, 0)).redirected, [(cell, spare)]);
        assert_eq!(targets(contents(59, 40), contents(99, 0)).too_large, [cell].into());
        let fragmented = || DriveContents { is_fragmented: true, ..contents(500, 40) };
        assert_eq!(targets(fragmented(), contents(100, 0)).redirected, [(cell, spare)]);
        assert_eq!(targets(fragmented(), contents(99, 0)), Targets::default());
    }

    #[test]
    fn every_row_gets_its_first_parity_before_any_gets_its_second() {
        let mut map = map(3, 2, 6);
        for (row, at) in [(0, 0), (1, 0), (1, 1), (2, 0), (2, 1)] {
            map.groups[row].cells[at].state = CellState::Filling;
        }
        let drives: Drives = (0..6).map(|id| (DriveId(id), contents(0, 0))).collect();
        let order = Vec::from_iter(by_urgency(&map, &drives).into_iter().map(|(cell, _)| cell));
        assert_eq!(order, [(1, 0), (2, 0), (0, 0), (1, 1), (2, 1)]);
    }

    #[test]
    fn a_draining_cell_goes_to_another_drive_if_the_planned_one_is_full() {
        let mut map = map(2, 1, 5);
        let (from, [planned, other]) = (map.groups[0].cells[0].drive, spares(&map));
        map.drives[from.0 as usize].state = DriveState::Draining;
        let destinations = |planned_room, other_room| {
            let drives = [
                (from, contents(5000, 100)),
                (planned, contents(planned_room, 0)),
                (other, contents(other_room, 0)),
            ];
            let moves = fit_moves(&map, &[CellMove { row: 0, cell: 0, from, to: planned }], drives.into());
            Vec::from_iter(moves.iter().map(|step| step.to))
        };
        assert_eq!(destinations(100, 500), [planned]);
        assert_eq!(destinations(99, 500), [other]);
        assert_eq!(destinations(0, 1), [other]);
        assert!(destinations(0, 0).is_empty());
    }
}
