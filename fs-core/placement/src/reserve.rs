//! The reserve for clients: how full a rebuild or a move may make a drive.
//!
//! Chunks are spread by cells, so the fullest drive decides how much clients can write. Background work therefore
//! stops at [`FILL_PERCENT`] of each drive. The work and every prediction of it use [`DriveSpace::room`].

use crate::{CellState, ClusterMap};
use std::collections::BTreeMap;
use types::DriveId;

/// The part of a drive's usable space that rebuilds and moves may fill. The rest is the reserve.
pub const FILL_PERCENT: u64 = 90;
/// Rebalancing leaves the drives' shares this uneven.
const SHARE_TOLERANCE_PERCENT: u64 = 5;

/// The space of one drive, in bytes of chunks with their headers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DriveSpace {
    /// What clients can fill.
    pub usable: u64,
    /// What the drive holds back beyond `usable`, for compaction and repair.
    pub held_back: u64,
    /// What its chunks take.
    pub used: u64,
}

impl DriveSpace {
    /// An empty drive of `size` bytes. Its journal takes a 64th, and it holds back 3 % of the rest.
    #[must_use]
    pub fn empty(size: u64) -> DriveSpace {
        let total = size.saturating_sub((size / 64).max(512 << 10));
        let held_back = total / 100 * 3;
        DriveSpace { usable: total - held_back, held_back, used: 0 }
    }

    /// The bytes that it can take before the reserve begins.
    #[must_use]
    pub fn room(&self) -> u64 {
        (self.usable / 100 * FILL_PERCENT).saturating_sub(self.used)
    }

    /// The bytes that clients can still write to it.
    #[must_use]
    pub fn available(&self) -> u64 {
        self.usable.saturating_sub(self.used)
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Load {
    cells: u64,
    /// If the drive is a replacement: the cells that make its share as large as that of the others.
    share: Option<u64>,
}

/// How much a rebuild may write to each drive of a map.
///
/// The reserve does not apply to a *replacement*: a drive that had no complete cell when the rebuild began, and takes
/// no larger share than the others have. It ends up as full as they are, so clients would gain nothing.
#[derive(Clone, Debug)]
pub struct RebuildLimits(BTreeMap<DriveId, Load>);

impl RebuildLimits {
    /// The limits for the filling cells of `map`.
    #[must_use]
    pub fn new(map: &ClusterMap) -> RebuildLimits {
        let cells = || map.groups.iter().flat_map(|row| &row.cells);
        let filling = cells().filter(|cell| cell.state == CellState::Filling);
        let begun = filling.map(|cell| cell.epoch).min().unwrap_or(u64::MAX);
        let mut loads: BTreeMap<DriveId, Load> =
            map.drives.iter().map(|it| (it.id, Load::default())).collect();
        let mut earlier = BTreeMap::<DriveId, u64>::new();
        for cell in cells().filter(|cell| cell.state != CellState::Lost) {
            loads.entry(cell.drive).or_default().cells += 1;
            if cell.state == CellState::Serving && cell.epoch <= begun {
                *earlier.entry(cell.drive).or_default() += 1;
            }
        }
        let weight = |id: DriveId| u128::from(map.drive(id).map_or(1, |drive| drive.weight.max(1)));
        let (most, of_weight) = earlier
            .iter()
            .map(|(id, cells)| (u128::from(*cells), weight(*id)))
            .max_by(|a, b| (a.0 * b.1).cmp(&(b.0 * a.1)))
            .unwrap_or((0, 1));
        for (id, load) in loads.iter_mut().filter(|(id, _)| !earlier.contains_key(*id)) {
            let share = most * weight(*id) * u128::from(100 + SHARE_TOLERANCE_PERCENT) / (of_weight * 100);
            load.share = Some(u64::try_from(share).unwrap_or(u64::MAX));
        }
        RebuildLimits(loads)
    }

    /// The bytes that a rebuild may write to `drive` if the drive gets `more_cells`.
    #[must_use]
    pub fn room(&self, drive: DriveId, space: DriveSpace, more_cells: u64) -> u64 {
        match self.0.get(&drive) {
            Some(Load { cells, share: Some(share) }) if cells + more_cells <= *share => {
                space.usable.saturating_add(space.held_back).saturating_sub(space.used)
            }
            _ => space.room(),
        }
    }

    /// Records that a filling cell goes to another drive.
    pub fn redirect(&mut self, from: DriveId, to: DriveId) {
        self.0.entry(from).and_modify(|load| load.cells = load.cells.saturating_sub(1));
        self.0.entry(to).or_default().cells += 1;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use crate::{DomainId, DriveInfo, DriveState, Scheme};

    #[test]
    fn only_a_replacement_of_full_size_may_use_the_reserve() {
        let drive =
            |n, weight| DriveInfo { id: DriveId(n), domain: DomainId(n), weight, state: DriveState::Up };
        let space = DriveSpace { usable: 1000, held_back: 30, used: 800 };
        let room = |map: &ClusterMap, id| RebuildLimits::new(map).room(DriveId(id), space, 0);
        let rebuilding = |drives: u32, new_weight: Option<u32>| {
            let drives = (0..drives).map(|n| drive(n, 100)).collect();
            let mut map = ClusterMap::create([1; 16], Scheme::new(2, 1).unwrap(), drives).unwrap();
            map.fail_drive(DriveId(0)).unwrap();
            if let Some(weight) = new_weight {
                map.add_drive(drive(9, weight)).unwrap();
            }
            assert_eq!(map.replace_lost(), 0);
            map
        };
        assert_eq!(room(&rebuilding(4, None), 1), 100);
        assert_eq!(room(&rebuilding(3, Some(50)), 9), 100);
        let mut map = rebuilding(3, Some(100));
        assert_eq!(room(&map, 9), 230);
        let at = map.groups[0].cells.iter().position(|cell| cell.drive == DriveId(9)).unwrap();
        let epoch = map.groups[0].cells[at].epoch;
        assert!(map.filled(0, at, epoch));
        assert_eq!(room(&map, 9), 230, "it stays one until the rebuild has ended");
    }
}
