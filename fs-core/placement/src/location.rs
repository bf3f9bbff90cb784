//! Failure domains in levels: a node is in a rack, and a rack may be in a zone.
//!
//! A row has at most one cell in a rack. If the zones have enough racks for it, a row also has at most P cells in a
//! zone. A row is *crowded* until it is rebalanced if a rebuild or a new label has broken the second rule, or if it
//! keeps a node from entering its new rack.

use crate::{Cell, CellState, ClusterMap, DomainId, DriveInfo, Scheme};
use std::collections::{BTreeMap, BTreeSet};
use types::DriveId;

/// The failure domains of a node. The ids are only for comparisons within one topology.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Location {
    /// `None` if the node's label names no zone.
    pub zone: Option<DomainId>,
    /// It holds at most one chunk of a stripe. A node whose label names no rack is a rack of its own.
    pub rack: DomainId,
}

/// Where the cells of one table may be.
pub(crate) struct Rules {
    locations: BTreeMap<DriveId, Location>,
    /// The most cells of a row in one zone.
    zone_limit: Option<usize>,
}

/// The domains that have no place for a cell.
pub(crate) struct Barred {
    pub(crate) racks: Vec<DomainId>,
    pub(crate) zones: Vec<DomainId>,
}

impl Barred {
    pub(crate) fn has_rack(&self, location: Location) -> bool {
        self.racks.contains(&location.rack)
    }

    pub(crate) fn has_zone(&self, location: Location) -> bool {
        location.zone.is_some_and(|zone| self.zones.contains(&zone))
    }

    pub(crate) fn has(&self, location: Location) -> bool {
        self.has_rack(location) || self.has_zone(location)
    }
}

impl Rules {
    /// `per_drive` is that of the [`crate::Table`].
    pub(crate) fn new(map: &ClusterMap, scheme: Scheme, per_drive: bool) -> Rules {
        if per_drive {
            return Rules { locations: BTreeMap::new(), zone_limit: None };
        }
        let locations = map.drives.iter().map(|drive| (drive.id, map.location(drive))).collect();
        Rules { locations, zone_limit: map.can_spread_over_zones(scheme).then_some(scheme.parity()) }
    }

    pub(crate) fn location(&self, drive: DriveId) -> Location {
        self.locations.get(&drive).copied().unwrap_or(Location { zone: None, rack: DomainId(drive.0) })
    }

    /// What the other cells of a row bar for the one at position `at`. A lost cell keeps its place in its zone, so
    /// that it can be rebuilt there.
    pub(crate) fn barred(&self, cells: &[Cell], at: usize) -> Barred {
        let (mut barred, mut zones) = (Barred { racks: Vec::new(), zones: Vec::new() }, Vec::new());
        for (_, cell) in cells.iter().enumerate().filter(|(other, _)| *other != at) {
            let Location { zone, rack } = self.location(cell.drive);
            barred.racks.extend((cell.state != CellState::Lost).then_some(rack));
            if let Some((zone, limit)) = zone.zip(self.zone_limit) {
                zones.push(zone);
                if zones.iter().filter(|other| **other == zone).count() == limit {
                    barred.zones.push(zone);
                }
            }
        }
        barred
    }

    /// Whether no other cell with chunks is in the rack of the one at position `at`.
    pub(crate) fn has_own_rack(&self, cells: &[Cell], at: usize) -> bool {
        !self.barred(cells, at).has_rack(self.location(cells[at].drive))
    }

    /// [`Rules::barred`] without the cell's own zone: a move within it makes nothing worse.
    pub(crate) fn barred_for_move(&self, cells: &[Cell], at: usize) -> Barred {
        let (mut barred, own) = (self.barred(cells, at), self.location(cells[at].drive).zone);
        barred.zones.retain(|zone| Some(*zone) != own);
        barred
    }
}

impl ClusterMap {
    /// The failure domains of a drive.
    #[must_use]
    pub fn location(&self, drive: &DriveInfo) -> Location {
        self.locations.get(&drive.id).copied().unwrap_or(Location { zone: None, rack: drive.domain })
    }

    /// Whether all drives that take cells are in zones, and those have enough racks for rows of at most P cells in each.
    #[must_use]
    pub fn can_spread_over_zones(&self, scheme: Scheme) -> bool {
        let mut racks = BTreeMap::<DomainId, BTreeSet<DomainId>>::new();
        for drive in crate::map::up(&self.drives) {
            let Location { zone: Some(zone), rack } = self.location(drive) else { return false };
            racks.entry(zone).or_default().insert(rack);
        }
        racks.values().map(|racks| racks.len().min(scheme.parity())).sum::<usize>() >= scheme.width()
    }

    /// The zones in which some row has more than P cells.
    #[must_use]
    pub fn crowded_zones(&self) -> BTreeSet<DomainId> {
        let mut crowded = BTreeSet::new();
        for (table, row) in self.rows() {
            let live = row.cells.iter().filter(|cell| cell.state != CellState::Lost);
            let mut zones: Vec<DomainId> =
                live.filter_map(|cell| self.locations.get(&cell.drive)?.zone).collect();
            zones.sort_unstable();
            let runs = zones.chunk_by(|a, b| a == b);
            crowded.extend(runs.filter(|run| run.len() > table.scheme.parity()).map(|run| run[0]));
        }
        crowded
    }

    /// The drives that share a row with another whose location has the same rack.
    #[must_use]
    pub fn crowded_drives(&self) -> BTreeSet<DriveId> {
        let mut crowded = BTreeSet::new();
        for (_, row) in self.rows().filter(|(table, _)| !table.per_drive) {
            let live = row.cells.iter().filter(|cell| cell.state != CellState::Lost);
            let mut racks: Vec<(DomainId, DriveId)> = live
                .filter_map(|cell| Some((self.location(self.drive(cell.drive)?).rack, cell.drive)))
                .collect();
            racks.sort_unstable();
            let shared = racks.chunk_by(|a, b| a.0 == b.0).filter(|run| run.len() > 1);
            crowded.extend(shared.flatten().map(|(_, drive)| *drive));
        }
        crowded
    }

    /// Whether a node has yet to enter the rack that its label names.
    #[must_use]
    pub fn awaits_racks(&self) -> bool {
        self.drives.iter().any(|drive| self.location(drive).rack != drive.domain)
    }

    /// Whether one failure may take several chunks of a stripe: a relabelled machine may stand in its new rack before
    /// it has entered it, and a former single node has whole stripes.
    #[must_use]
    pub fn has_crowded_racks(&self) -> bool {
        self.awaits_racks() || self.tables.iter().any(|table| table.per_drive)
    }
}
