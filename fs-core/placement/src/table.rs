//! Tables: which row of the cluster map holds a stripe.
//!
//! A stripe's record names its group for good. A group has one row, or several among which a hash of the stripe's id
//! chooses, so that rows can be made finer without touching a record or a chunk. A change of protection adds a table
//! with new groups; the former tables stay until their stripes have been re-encoded.

use crate::planner::{GROUPS_MAX, mix};
use crate::{Cell, CellState, ClusterMap, DomainId, DriveInfo, DriveState, Group, MapError, Scheme};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{DriveId, GroupId, StripeId};

/// The most tables of a map: the current one, and those of unfinished changes of protection.
pub(crate) const TABLES_MAX: usize = 4;
/// The most rows of a table. Before cluster version 12 it has at most [`GROUPS_MAX`].
pub(crate) const ROWS_MAX: usize = 32_768;

/// Consecutive groups of one protection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    /// The id of its first group.
    pub first_group: u16,
    /// The number of its groups.
    pub groups: u16,
    /// The rows of each group.
    pub parts: u16,
    /// The protection of its stripes.
    pub scheme: Scheme,
    /// It was planned for a single node: the cells of a row are on distinct drives, but may share a domain.
    pub per_drive: bool,
}

impl Table {
    /// The ids of its groups.
    #[must_use]
    pub fn group_ids(&self) -> Range<u32> {
        u32::from(self.first_group)..u32::from(self.first_group) + u32::from(self.groups)
    }

    /// Whether `group` is one of its groups.
    #[must_use]
    pub fn has(&self, group: GroupId) -> bool {
        self.group_ids().contains(&u32::from(group.0))
    }

    /// The group that takes a stripe when it is re-encoded. Every attempt goes to the same one.
    #[must_use]
    pub fn group_for(&self, stripe: StripeId) -> GroupId {
        GroupId(self.first_group + (mix(stripe.0, 2) % u64::from(self.groups)) as u16)
    }

    /// The group that takes a narrow stripe of `group` when it is widened; `None` unless this table has `group` and another.
    #[must_use]
    pub fn group_after(&self, group: GroupId) -> Option<GroupId> {
        (self.has(group) && self.groups > 1)
            .then(|| GroupId(self.first_group + (group.0 - self.first_group + 1) % self.groups))
    }

    pub(crate) fn row_count(&self) -> usize {
        usize::from(self.groups) * usize::from(self.parts)
    }

    /// What two cells of a row must not share.
    pub(crate) fn domain_of(&self, drive: &DriveInfo) -> DomainId {
        if self.per_drive { DomainId(drive.id.0) } else { drive.domain }
    }
}

impl ClusterMap {
    /// The table that takes new stripes.
    #[must_use]
    pub fn table(&self) -> Table {
        let groups = u16::try_from(self.groups.len()).unwrap_or(u16::MAX);
        let only = Table { first_group: 0, groups, parts: 1, scheme: self.scheme, per_drive: false };
        self.tables.last().copied().unwrap_or(only)
    }

    /// The tables whose stripes await re-encoding.
    #[must_use]
    pub fn former_tables(&self) -> &[Table] {
        self.tables.split_last().map_or(&[], |(_, former)| former)
    }

    /// Each table with the positions of its rows.
    pub(crate) fn spans(&self) -> impl Iterator<Item = (Table, Range<usize>)> {
        self.former_tables().iter().copied().chain([self.table()]).scan(0, |end, table| {
            let start = std::mem::replace(end, *end + table.row_count());
            Some((table, start..*end))
        })
    }

    /// The positions of the rows that take new stripes.
    #[must_use]
    pub fn current_rows(&self) -> Range<usize> {
        self.groups.len().saturating_sub(self.table().row_count())..self.groups.len()
    }

    /// Every row with its table.
    pub fn rows(&self) -> impl Iterator<Item = (Table, &Group)> {
        self.spans().flat_map(|(table, rows)| std::iter::repeat_n(table, rows.len())).zip(&self.groups)
    }

    /// The table that has a group.
    #[must_use]
    pub fn table_of(&self, group: GroupId) -> Option<Table> {
        self.spans().map(|(table, _)| table).find(|table| table.has(group))
    }

    /// The position of the row that holds a stripe of `group`.
    #[must_use]
    pub fn row_index(&self, group: GroupId, stripe: StripeId) -> Option<usize> {
        let (table, rows) = self.spans().find(|(table, _)| table.has(group))?;
        let part = (mix(stripe.0, 1) % u64::from(table.parts)) as usize;
        Some(rows.start + usize::from(group.0 - table.first_group) * usize::from(table.parts) + part)
    }

    /// The row that holds a stripe of `group`.
    #[must_use]
    pub fn row(&self, group: GroupId, stripe: StripeId) -> Option<&Group> {
        self.groups.get(self.row_index(group, stripe)?)
    }

    /// The group that a row belongs to.
    #[must_use]
    pub fn group_of_row(&self, row: usize) -> Option<GroupId> {
        let (table, rows) = self.spans().find(|(_, rows)| rows.contains(&row))?;
        Some(GroupId(table.first_group + ((row - rows.start) / usize::from(table.parts)) as u16))
    }

    /// The number of cells that each drive has in the current table, and thus its share of new chunks.
    #[must_use]
    pub fn shares(&self) -> BTreeMap<DriveId, u64> {
        let mut shares = BTreeMap::new();
        let cells = self.groups[self.current_rows()].iter().flat_map(|row| &row.cells);
        for cell in cells.filter(|cell| cell.state != CellState::Lost) {
            *shares.entry(cell.drive).or_default() += 1;
        }
        shares
    }

    /// How many more cells the weakest row can lose; negative if it has lost too many. `serves` tells whether a
    /// drive has and serves its chunks.
    #[must_use]
    pub fn margin(&self, serves: impl Fn(DriveId) -> bool) -> isize {
        let is_damaged = |cell: &&Cell| cell.state != CellState::Serving || !serves(cell.drive);
        let margin = |(table, row): (Table, &Group)| {
            table.scheme.parity() as isize - row.cells.iter().filter(is_damaged).count() as isize
        };
        self.rows().map(margin).min().unwrap_or(0)
    }

    /// Whether every cell has all its chunks, on a drive that `serves`.
    #[must_use]
    pub fn is_complete(&self, serves: impl Fn(DriveId) -> bool) -> bool {
        let mut cells = self.groups.iter().flat_map(|row| &row.cells);
        cells.all(|cell| cell.state == CellState::Serving && serves(cell.drive))
    }

    /// Whether it mirrors just two domains, so that nothing can take the place of one that is away.
    #[must_use]
    pub fn is_two_way_mirror(&self) -> bool {
        if self.scheme != Scheme::MIRROR {
            return false;
        }
        let domains = |has: fn(DriveState) -> bool| -> BTreeSet<DomainId> {
            self.drives.iter().filter(|drive| has(drive.state)).map(|drive| drive.domain).collect()
        };
        let failed =
            &domains(|state| state == DriveState::Failed) - &domains(|state| state == DriveState::Removed);
        domains(DriveState::is_in_service).union(&failed).count() == 2
    }

    /// Switches to the format of cluster version 2, which every change but a repair needs.
    pub fn list_tables(&mut self) {
        if self.tables.is_empty() {
            self.tables.push(self.table());
        }
    }

    pub(crate) fn check_tables(&self) -> Result<(), MapError> {
        let tables: Vec<Table> = self.spans().map(|(table, _)| table).collect();
        let is_sane = |(at, table): (usize, &Table)| {
            let ids = table.group_ids();
            let overlaps =
                |other: &Table| other.group_ids().start < ids.end && ids.start < other.group_ids().end;
            (1..=ROWS_MAX).contains(&table.row_count())
                && usize::from(table.groups) <= GROUPS_MAX
                && ids.end <= 1 << 16
                && !tables[..at].iter().any(overlaps)
        };
        let is_sane = tables.len() <= TABLES_MAX
            && tables.iter().enumerate().all(is_sane)
            && tables.iter().map(Table::row_count).sum::<usize>() == self.groups.len()
            && self.table().scheme == self.scheme;
        if is_sane { Ok(()) } else { Err(MapError::Bad(format!("{} groups", self.groups.len()))) }
    }
}
