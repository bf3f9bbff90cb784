//! Changes of the groups themselves. Each is a new generation, which pauses all clients, so one changes many groups.

use super::{GroupLayout, GroupVoters, ObservedGroups};
use crate::owners::GroupTable;
use crate::topology::{Topology, Voter, node_of_voter};
use placement::SlotTable;
use std::cmp::Reverse;
use std::ops::Range;

/// A larger group is divided, up to two groups for each node.
pub(super) const GROUP_BYTES_MAX: u64 = 16 << 30;

impl GroupLayout {
    /// Whether a next generation would find every group with a majority that can store it.
    fn is_quiet(&self, observed: &ObservedGroups) -> bool {
        self.groups.iter().enumerate().all(|(index, group)| {
            let report = observed.reports.get(&index);
            let full = group.voters.iter().filter(|voter| observed.full.contains(&node_of_voter(voter.id)));
            let is_parent = self.splits.iter().any(|split| group.shards == [split.parent]);
            group.is_quiet(report)
                && 2 * full.count() < group.voters.len()
                && report.is_some_and(|it| it.is_splitting == is_parent)
        })
    }

    /// The groups to halve next: oversized ones, and the widest while there are more nodes than groups.
    pub(super) fn to_halve(&self, slots: &SlotTable, observed: &ObservedGroups) -> Vec<usize> {
        if !self.splits.is_empty() || !self.is_quiet(observed) {
            return Vec::new();
        }
        let mut candidates = Vec::new();
        for (index, group) in self.groups.iter().enumerate() {
            if group.shards.len() > 1 || slots.middle_of(group.shards[0]).is_some() {
                let runs = group.shards.iter().filter_map(|shard| slots.run_of(*shard));
                let width: usize = runs.map(|(first, last)| usize::from(last.0 - first.0) + 1).sum();
                let bytes = observed.reports.get(&index).map_or(0, |report| report.bytes);
                candidates.push((bytes > GROUP_BYTES_MAX, width, bytes, Reverse(index)));
            }
        }
        candidates.sort_unstable();
        let widest = candidates.iter().map(|(_, width, ..)| *width).max().unwrap_or(0);
        let mut chosen = Vec::new();
        for (is_oversized, width, _, Reverse(index)) in candidates.into_iter().rev() {
            let wanted = observed.hosts.len() * if is_oversized { 2 } else { 1 };
            if (is_oversized || 2 * width > widest)
                && self.groups.len() + chosen.len() < wanted.min(observed.limit)
            {
                chosen.push(index);
            }
        }
        chosen
    }

    /// The runs of groups that each become one; none unless there are too many groups.
    pub(super) fn to_merge(&self, observed: &ObservedGroups) -> Vec<Range<usize>> {
        let (count, limit) = (self.groups.len(), observed.limit);
        (0..if count > limit { limit } else { 0 })
            .map(|run| run * count / limit..(run + 1) * count / limit)
            .collect()
    }

    fn halved(&self, chosen: &[usize]) -> Vec<GroupVoters> {
        let mut groups = Vec::new();
        for (index, group) in self.groups.iter().enumerate() {
            let length = group.shards.len().div_ceil(if chosen.contains(&index) { 2 } else { 1 });
            groups.extend(
                group
                    .shards
                    .chunks(length)
                    .map(|shards| GroupVoters { shards: shards.to_vec(), ..group.clone() }),
            );
        }
        groups
    }

    /// `None` until the groups of each run have the same voters.
    fn merged(&self, runs: Vec<Range<usize>>) -> Option<Vec<GroupVoters>> {
        let merge = |run: Range<usize>| {
            let parts = &self.groups[run];
            let shards = parts.iter().flat_map(|part| part.shards.iter().copied()).collect();
            parts
                .iter()
                .all(|part| part.ids() == parts[0].ids())
                .then(|| GroupVoters { shards, ..parts[0].clone() })
        };
        runs.into_iter().map(merge).collect()
    }

    /// Gives each child its slots, and a group after its parent's.
    fn with_children(&self, slots: &mut SlotTable) -> Vec<GroupVoters> {
        let mut groups = Vec::new();
        for group in &self.groups {
            groups.push(group.clone());
            if let Some(split) = self.splits.iter().find(|split| group.shards == [split.parent]) {
                slots.split(split.at, split.child);
                groups.push(GroupVoters {
                    shards: vec![split.child],
                    voters: split.voters.clone(),
                    ..GroupVoters::default()
                });
            }
        }
        groups
    }
}

/// The groups and the slots of a next generation.
pub struct Division {
    groups: Vec<GroupVoters>,
    slots: SlotTable,
}

impl Topology {
    /// The first division with voters for each group, if there are to be more `owners` than a shard needs voters. Each
    /// group keeps some of the present voters, so nothing is copied. `first` is to own group 0.
    pub fn first_division(&self, owners: usize, first: u64) -> Option<Division> {
        let layout =
            self.layout.as_ref().filter(|_| self.groups.is_none() && owners > self.voters_per_group())?;
        let (shards, mut ring, mut groups) = (layout.slots.shards(), layout.voters.clone(), Vec::new());
        ring.sort_by_key(|voter| voter.id != first);
        let count = owners.min(shards.len());
        let zone = |voter: &Voter| self.location(node_of_voter(voter.id)).zone;
        for index in 0..count {
            let mut kept: Vec<Voter> = Vec::new();
            for _ in 0..self.voters_per_group() {
                let in_zone = |voter: &Voter| kept.iter().filter(|other| zone(other) == zone(voter)).count();
                let next = ring.iter().copied().filter(|voter| !kept.contains(voter)).min_by_key(in_zone);
                kept.extend(next);
            }
            let shards = shards[index * shards.len() / count..(index + 1) * shards.len() / count].to_vec();
            let mut group = GroupVoters { shards, voters: ring.clone(), ..GroupVoters::default() };
            group.move_to(kept);
            groups.push(group);
            ring.rotate_left(1);
        }
        Some(Division { groups, slots: layout.slots.clone() })
    }

    /// The division that is due and possible now, once groups have voters of their own.
    pub fn next_division(&self, observed: &ObservedGroups) -> Option<Division> {
        let layout = self.groups.as_ref().filter(|layout| layout.is_quiet(observed))?;
        let (mut slots, runs) = (self.layout.as_ref()?.slots.clone(), layout.to_merge(observed));
        let groups = if !layout.splits.is_empty() {
            let are_copied = layout.splits.iter().all(|split| observed.copied.contains(&split.attempt()));
            are_copied.then(|| layout.with_children(&mut slots))?
        } else if runs.is_empty() {
            layout.halved(&layout.to_halve(&slots, observed))
        } else {
            layout.merged(runs)?
        };
        (groups.len() != layout.groups.len()).then_some(Division { groups, slots })
    }

    /// Makes `division` the generation after that of `table`.
    pub fn divide(&mut self, Division { groups, slots }: Division, table: &GroupTable, first_epoch: u32) {
        debug_assert_eq!(
            groups.iter().map(|it| it.shards.len()).sum::<usize>(),
            slots.shards().len(),
            "each shard needs one group"
        );
        if let Some(layout) = &mut self.layout {
            layout.slots = slots;
        }
        let (generation, former_writers) = (table.generation + 1, table.writers());
        self.set_groups(GroupLayout {
            generation,
            first_epoch,
            former_writers,
            groups,
            ..GroupLayout::default()
        });
    }
}
