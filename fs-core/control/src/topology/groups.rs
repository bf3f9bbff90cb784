//! Voters for each shard group, from cluster version 12.
//!
//! A small cluster has one list of voters for all shards. One that can have more owners than a shard needs voters gets a
//! [`GroupLayout`], and keeps it. `placement` moves the voters, and `division` changes the groups.
//!
//! A voter that is added to a shard has a higher id than all before it, unless it has kept its log. Groups share an id
//! only after they were divided, and before they are merged. Format: docs/formats/cluster.md.

mod division;
#[cfg(test)]
mod tests;
mod voter_placement;

pub use division::Division;

use super::repair::Observed;
use super::{Topology, Voter, node_of_voter};
use crate::owners::{GroupTable, OWNERS_MAX, ShardGroup};
use crate::snapshot::CONTROL_SHARD;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{DriveId, ShardId, Slot};

/// The shard groups and their voters.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupLayout {
    /// See [`GroupTable::generation`].
    pub generation: u64,
    /// See [`GroupTable::first_epoch`].
    pub first_epoch: u32,
    /// See [`GroupTable::former_writers`].
    pub former_writers: u8,
    /// In the order of their slots.
    pub groups: Vec<GroupVoters>,
    /// The shards that are being filled, and become groups in the next generation.
    pub splits: Vec<Split>,
    /// From `cluster recover` until the ids have been skipped: the groups that go on with one voter, and in which term.
    pub forced: BTreeMap<usize, u64>,
}

/// One group's shards and voters. A node has at most one of these voters.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupVoters {
    /// The shards, without the control shard.
    pub shards: Vec<ShardId>,
    /// The voters that they have or are moving to. The first is to be the owner.
    pub voters: Vec<Voter>,
    /// Replaced voters, which keep running until the shards have dropped them.
    pub retiring: Vec<Voter>,
    /// Counts the changes of the set of voters.
    pub change: u64,
    /// The shards may have other voters yet.
    pub is_moving: bool,
}

/// A shard whose upper slots are being copied to a new one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Split {
    /// The only shard of its group.
    pub parent: ShardId,
    /// The new shard.
    pub child: ShardId,
    /// Its first slot.
    pub at: Slot,
    /// Its first voters. If one is lost, the split is given up.
    pub voters: Vec<Voter>,
}

impl Split {
    /// Tells this split from all others.
    pub fn attempt(&self) -> u64 {
        self.voters.first().map_or(0, |voter| voter.id)
    }
}

/// An owner's account of its group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupReport {
    /// The [`GroupVoters::change`] whose voters the shards have; `None` until the owner serves.
    pub change: Option<u64>,
    /// The voters that answer and have caught up.
    pub current: BTreeSet<u64>,
    /// The size of one replica's stores.
    pub bytes: u64,
    /// Log entries a second, averaged over minutes.
    pub entry_rate: u64,
    /// A shard has a journal or keys of a split.
    pub is_splitting: bool,
}

/// What the first owner knows of the groups.
#[derive(Clone, Debug, Default)]
pub struct ObservedGroups {
    /// The administrator's bound on their number.
    pub limit: usize,
    /// The nodes that are up and can have voters, with their bytes left for metadata.
    pub hosts: BTreeMap<u32, u64>,
    /// The nodes that are short of space for metadata.
    pub full: BTreeSet<u32>,
    /// Those that were so lately, and get only voters that have no other place.
    pub lately_full: BTreeSet<u32>,
    /// By the index of each group that has an owner.
    pub reports: BTreeMap<usize, GroupReport>,
    /// The replicas that their nodes cannot run: shard and voter.
    pub failed: BTreeSet<(ShardId, u64)>,
    /// The [attempts](Split::attempt) whose voters have all caught up with the parent.
    pub copied: BTreeSet<u64>,
}

/// What a node's replica set is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// All groups.
    Shared,
    /// The group with this index.
    Group(usize),
    /// The child of a split.
    Child(Split),
}

/// A replica set that a node must run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// Its voter.
    pub voter: Voter,
    /// Its shards, with the control shard last if it has that.
    pub shards: Vec<ShardId>,
    /// What it is for.
    pub purpose: Purpose,
}

impl GroupVoters {
    /// The voters, and then those that retire.
    pub fn all(&self) -> impl Iterator<Item = Voter> + '_ {
        self.voters.iter().chain(&self.retiring).copied()
    }

    fn ids(&self) -> BTreeSet<u64> {
        self.voters.iter().map(|voter| voter.id).collect()
    }

    /// Whether it serves with these voters alone, and all of them are current.
    fn is_quiet(&self, report: Option<&GroupReport>) -> bool {
        !self.is_moving
            && report.is_some_and(|it| it.change == Some(self.change) && self.ids().is_subset(&it.current))
    }

    /// Begins a move to `voters`. A voter that gets a successor on its own node is stopped at once.
    fn move_to(&mut self, voters: Vec<Voter>) {
        debug_assert!(!voters.is_empty(), "a group needs a voter");
        let keeps_running =
            |old: &Voter| voters.iter().all(|new| node_of_voter(new.id) != node_of_voter(old.id));
        let (before, retiring) = (self.ids(), self.all().filter(keeps_running).collect());
        (self.voters, self.retiring) = (voters, retiring);
        if self.ids() != before {
            (self.change, self.is_moving) = (self.change + 1, true);
        }
    }
}

impl GroupLayout {
    /// The table of this generation before any owner has claimed a group.
    pub fn first_table(&self) -> GroupTable {
        let group = |it: &GroupVoters| ShardGroup {
            shards: it.shards.clone(),
            voter: it.voters[0].id,
            ..ShardGroup::default()
        };
        GroupTable {
            generation: self.generation,
            first_epoch: self.first_epoch,
            former_writers: self.former_writers,
            groups: self.groups.iter().map(group).collect(),
        }
    }

    /// All voters of a shard.
    pub fn voters_of(&self, shard: ShardId) -> Vec<Voter> {
        let shard = if shard == CONTROL_SHARD { ShardId(0) } else { shard };
        let groups = self.groups.iter().filter(|group| group.shards.contains(&shard));
        let children = self.splits.iter().filter(|split| split.child == shard);
        groups
            .flat_map(|group| group.all())
            .chain(children.flat_map(|split| split.voters.iter().copied()))
            .collect()
    }

    /// Has a group go on with `survivor` alone, in a `term` above all that it has had.
    pub fn force(&mut self, index: usize, survivor: Voter, term: u64) {
        let group = &mut self.groups[index];
        group.move_to(vec![survivor]);
        group.retiring.clear();
        self.forced.insert(index, term);
    }

    pub(super) fn is_valid(&self) -> bool {
        (1..=usize::from(OWNERS_MAX)).contains(&self.groups.len())
            && self.groups.iter().all(|group| !group.shards.is_empty() && !group.voters.is_empty())
            && self.splits.iter().all(|split| !split.voters.is_empty())
    }

    /// A group that has a voter on one of `drives`, and no majority without them.
    pub(super) fn needing(&self, drives: &[DriveId], observed: &Observed) -> Option<usize> {
        (0..self.groups.len()).find(|&index| {
            self.groups[index].all().any(|voter| drives.contains(&voter.drive))
                && self.to_spare(index, observed, drives).is_none()
        })
    }

    fn to_spare(&self, index: usize, observed: &Observed, without: &[DriveId]) -> Option<usize> {
        let (voters, report) = (&self.groups[index].voters, observed.groups.reports.get(&index)?);
        let works = |voter: &&Voter| {
            report.current.contains(&voter.id)
                && observed.up.contains(&node_of_voter(voter.id))
                && !without.contains(&voter.drive)
        };
        voters.iter().filter(works).count().checked_sub(voters.len() / 2 + 1)
    }
}

impl Topology {
    /// The voters of all shards, also those that retire. One may appear several times.
    pub fn all_voters(&self) -> impl Iterator<Item = Voter> + '_ {
        let shared = self.layout.iter().flat_map(|layout| layout.voters.iter().chain(&layout.retiring));
        let children = self.groups.iter().flat_map(|layout| &layout.splits).flat_map(|split| &split.voters);
        let groups = self.groups.iter().flat_map(|layout| &layout.groups).flat_map(|group| group.all());
        shared.chain(children).copied().chain(groups)
    }

    /// Whether `node` has a replica of any shard.
    pub fn has_voter(&self, node: u32) -> bool {
        self.all_voters().any(|voter| node_of_voter(voter.id) == node)
    }

    /// The voters that a group has or is moving to.
    pub fn voters_of_group(&self, index: usize) -> &[Voter] {
        match &self.groups {
            Some(layout) => layout.groups.get(index).map_or(&[][..], |group| &group.voters),
            None => self.layout.as_ref().map_or(&[][..], |layout| &layout.voters),
        }
    }

    /// The replica sets that `node` must run.
    pub fn assignments(&self, node: u32) -> Vec<Assignment> {
        let assign = |voter: Voter, mut shards: Vec<ShardId>, purpose: Purpose| {
            shards.extend(matches!(purpose, Purpose::Shared | Purpose::Group(0)).then_some(CONTROL_SHARD));
            Assignment { voter, shards, purpose }
        };
        let Some(layout) = &self.groups else {
            let shared = self.voter_of(node).zip(self.layout.as_ref());
            return Vec::from_iter(
                shared.map(|(voter, layout)| assign(voter, layout.slots.shards(), Purpose::Shared)),
            );
        };
        let is_own = |voter: &Voter| node_of_voter(voter.id) == node;
        let mut all = Vec::new();
        for (index, group) in layout.groups.iter().enumerate() {
            all.extend(
                group
                    .all()
                    .find(is_own)
                    .map(|voter| assign(voter, group.shards.clone(), Purpose::Group(index))),
            );
        }
        for split in &layout.splits {
            let own = split.voters.iter().copied().find(is_own);
            all.extend(own.map(|voter| assign(voter, vec![split.child], Purpose::Child(split.clone()))));
        }
        all
    }

    /// How many more voters of any one group may fail; `None` if too few are current.
    pub fn voters_to_spare(&self, observed: &Observed) -> Option<usize> {
        match &self.groups {
            Some(layout) => {
                (0..layout.groups.len()).map(|index| layout.to_spare(index, observed, &[])).min()?
            }
            None => observed.voters_to_spare(self.voters_of_group(0)),
        }
    }

    /// The voters that their owners report as absent or behind.
    pub fn lagging_voters(&self, observed: &Observed) -> Vec<Voter> {
        let reported = observed.groups.reports.iter().map(|(index, report)| (*index, &report.current));
        let mut lagging = Vec::new();
        for (index, current) in reported.chain([(0, &observed.current_voters)]) {
            lagging.extend(
                self.voters_of_group(index).iter().copied().filter(|voter| !current.contains(&voter.id)),
            );
        }
        lagging
    }

    /// Replaces the groups, and the layout's copy of the voters of group 0.
    pub fn set_groups(&mut self, groups: GroupLayout) {
        if let (Some(layout), Some(first)) = (&mut self.layout, groups.groups.first()) {
            (layout.voters, layout.retiring) = (first.voters.clone(), first.retiring.clone());
        }
        self.groups = Some(groups);
    }

    /// Without parity there are three too, since a lost group would take all paths through its directories with it.
    fn voters_per_group(&self) -> usize {
        2 * self.scheme.parity().max(1) + 1
    }
}
