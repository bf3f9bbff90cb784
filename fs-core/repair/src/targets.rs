//! Chooses the drives on which filling cells are rebuilt. It is pure.
//!
//! A cell stays on its drive unless another has more of its chunks, as a returned drive does, or unless it does not
//! fit. A cell that fits nowhere is not begun, so that a rebuild does not use up the space that clients need.

use crate::refill::{Cells, filling};
use cluster::{CellState, ClusterMap};
use data::DriveContents;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::DriveId;

/// The outcome of [`choose`].
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Targets {
    /// The cells that go to other drives.
    pub(crate) redirected: Vec<((usize, usize), DriveId)>,
    /// The cells for which no drive has the space.
    pub(crate) too_large: Cells,
}

/// `sizes` has the bytes of live chunks that belong in each filling cell, and `drives` those that answer.
pub(crate) fn choose(
    map: &ClusterMap,
    sizes: &BTreeMap<(usize, usize), u64>,
    mut drives: BTreeMap<DriveId, DriveContents>,
    may_redirect: bool,
) -> Targets {
    let (mut trial, mut targets) = (map.clone(), Targets::default());
    let mut cells: Vec<_> = filling(map).collect();
    // The rows with the least protection get the space first.
    cells.sort_by_key(|((row, _), _)| {
        Reverse(map.groups[*row].cells.iter().filter(|cell| cell.state != CellState::Serving).count())
    });
    for (cell, own) in cells {
        let size = sizes.get(&cell).copied().unwrap_or(0);
        let needed =
            |drive: &DriveContents| size.saturating_sub(drive.cells.get(&cell).copied().unwrap_or(0));
        let answers = drives.contains_key(&own);
        // A drive that does not answer is waited for, unless another already has some of the chunks.
        let fitting = drives.iter().filter(|(_, it)| needed(it) <= it.free && (answers || needed(it) < size));
        let mut ranked: Vec<_> =
            fitting.map(|(id, it)| (needed(it), *id != own, Reverse(it.free), *id)).collect();
        ranked.sort_unstable();
        let chosen = ranked
            .into_iter()
            .find(|&(.., id)| id == own || (may_redirect && trial.redirect(cell.0, cell.1, id)));
        match chosen {
            Some((bytes, is_other, _, id)) => {
                drives.entry(id).and_modify(|drive| drive.free -= bytes);
                targets.redirected.extend(is_other.then_some((cell, id)));
            }
            None => targets.too_large.extend(answers.then_some(cell)),
        }
    }
    targets
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use cluster::{DomainId, DriveInfo, DriveState, Scheme};

    #[test]
    fn a_cell_goes_where_its_chunks_are_or_where_it_fits() {
        let drive = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1, state: DriveState::Up };
        let scheme = Scheme::new(2, 1).unwrap();
        let mut map = ClusterMap::create([1; 16], scheme, (0..3).map(drive).collect()).unwrap();
        map.add_drive(drive(3)).unwrap();
        map.groups[0].cells[0].state = CellState::Filling;
        let (cell, row) = ((0, 0), &map.groups[0].cells);
        // The free and the held bytes of its own drive and of the spare. A neighbour in the row has plenty of space.
        let targets = |own: (u64, u64), spare: (u64, u64)| {
            let drives = [(row[0].drive, own), (row[1].drive, (999, 0)), (DriveId(3), spare)];
            let drives =
                drives.map(|(id, (free, held))| (id, DriveContents { free, cells: [(cell, held)].into() }));
            choose(&map, &[(cell, 100)].into(), drives.into(), true)
        };
        assert_eq!(targets((60, 40), (500, 0)), Targets::default());
        assert_eq!(targets((60, 40), (10, 90)).redirected, [(cell, DriveId(3))]);
        assert_eq!(targets((59, 40), (100, 0)).redirected, [(cell, DriveId(3))]);
        assert_eq!(targets((59, 40), (99, 0)).too_large, [cell].into());
    }
}
