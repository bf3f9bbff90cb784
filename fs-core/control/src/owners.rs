//! The documents `owners` and `shard-groups`: how many owners a cluster wants, and which shards each has.
//!
//! Format: docs/formats/cluster.md.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use types::ShardId;

/// The document with the [`OwnerCount`]. Without it there are all, and before cluster version 9 one.
pub const COUNT_DOCUMENT: &str = "owners";
/// The count that an earlier release replaced by one during an upgrade. It overrides a count of one.
pub const DEFERRED_COUNT_DOCUMENT: &str = "owners-deferred";
/// The document with the [`GroupTable`], from cluster version 9.
pub const GROUPS_DOCUMENT: &str = "shard-groups";
/// The most shard groups. Every session connects to each of their owners.
pub const OWNERS_MAX: u8 = 128;
/// The most groups that have the same voters, each of which applies every command.
pub const SHARED_OWNERS_MAX: u8 = 8;

/// How many owners the administrator wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OwnerCount {
    /// At most this many.
    Limited(u8),
    /// As many as possible.
    All,
}

impl OwnerCount {
    /// A single owner.
    pub const ONE: OwnerCount = OwnerCount::Limited(1);

    /// The most owners that this allows while all groups have the same voters.
    pub fn limit(self) -> usize {
        self.groups_max().min(SHARED_OWNERS_MAX.into())
    }

    /// The most owners that this allows.
    pub fn groups_max(self) -> usize {
        match self {
            OwnerCount::Limited(count) => count.clamp(1, OWNERS_MAX).into(),
            OwnerCount::All => OWNERS_MAX.into(),
        }
    }
}

impl FromStr for OwnerCount {
    type Err = String;

    fn from_str(text: &str) -> Result<OwnerCount, String> {
        match text.parse() {
            Ok(count @ 1..=OWNERS_MAX) => Ok(OwnerCount::Limited(count)),
            _ if text == "all" => Ok(OwnerCount::All),
            _ => Err(format!("{text:?} is no number of owners: write 1 to {OWNERS_MAX}, or all")),
        }
    }
}

impl fmt::Display for OwnerCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OwnerCount::Limited(count) => count.fmt(f),
            OwnerCount::All => f.write_str("all"),
        }
    }
}

/// The division of the shards into groups, and the latest owner of each.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupTable {
    /// Grows with each new division. Generation 0 is one group, and is not stored.
    pub generation: u64,
    /// The owners of earlier generations have lower epochs, and those of this one higher ones.
    pub first_epoch: u32,
    /// The most groups that an earlier generation had.
    pub former_writers: u8,
    /// The first also has the control shard.
    pub groups: Vec<ShardGroup>,
}

/// Shards that have one owner at a time.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShardGroup {
    /// The shards.
    pub shards: Vec<ShardId>,
    /// The voter of its latest owner, or the intended one if it has had none.
    pub voter: u64,
    /// That owner's epoch, or 0.
    pub epoch: u32,
    /// Orders the group's tenures: the Raft term of its first shard, and a counter of that term's leader.
    pub rank: (u64, u64),
}

impl GroupTable {
    /// Generation 0.
    pub fn undivided(shards: Vec<ShardId>) -> GroupTable {
        let groups = vec![ShardGroup { shards, ..ShardGroup::default() }];
        GroupTable { generation: 0, first_epoch: 0, former_writers: 0, groups }
    }

    /// The next generation, with a run of shards for each of `voters`. Their lengths differ by at most one, and the
    /// first is a short one, since its owner has other work too.
    pub fn regrouped(&self, first_epoch: u32, voters: &[u64]) -> GroupTable {
        let shards = self.shards();
        let count = voters.len().min(shards.len());
        let start = |index: usize| index * shards.len() / count;
        let group = |index: usize| ShardGroup {
            shards: shards[start(index)..start(index + 1)].to_vec(),
            voter: voters[index],
            ..ShardGroup::default()
        };
        let groups = (0..count).map(group).collect();
        GroupTable { generation: self.generation + 1, first_epoch, former_writers: self.writers(), groups }
    }

    /// The shards of all groups.
    pub fn shards(&self) -> Vec<ShardId> {
        self.groups.iter().flat_map(|group| group.shards.iter().copied()).collect()
    }

    /// The index of a shard's group.
    pub fn group_of(&self, shard: ShardId) -> Option<u8> {
        self.groups.iter().position(|group| group.shards.contains(&shard))?.try_into().ok()
    }

    /// The number of groups that `voter` has.
    pub fn load_of(&self, voter: u64) -> usize {
        self.groups.iter().filter(|group| group.voter == voter).count()
    }

    /// The table after groups have moved to those of the `fit` voters that have at least two fewer. The last groups
    /// move first, so group 0 stays.
    pub fn balanced(mut self, fit: &BTreeSet<u64>) -> GroupTable {
        for index in (0..self.groups.len()).rev() {
            if let Some(idlest) = fit.iter().copied().min_by_key(|voter| self.load_of(*voter))
                && self.load_of(idlest) + 2 <= self.load_of(self.groups[index].voter)
            {
                self.groups[index].voter = idlest;
            }
        }
        self
    }

    /// Each writer id that owners have used, with the lowest epoch that a drive should still accept of it.
    pub fn fences(&self) -> Vec<(u64, u64)> {
        let epoch = |index: u8| self.groups.get(usize::from(index)).map_or(0, |group| group.epoch);
        (0..self.writers())
            .map(|at| (u64::from(at) + 1, u64::from(epoch(at).max(self.first_epoch))))
            .collect()
    }

    /// The most groups that this or an earlier generation has had.
    pub fn writers(&self) -> u8 {
        self.former_writers.max(self.groups.len() as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::encode;

    #[test]
    fn every_shard_has_one_owner_and_the_counts_differ_by_at_most_one() {
        let shards: Vec<ShardId> = (0..16).map(ShardId).collect();
        for count in 1..=u64::from(SHARED_OWNERS_MAX) {
            let table = divided(&Vec::from_iter(1..=count));
            let parts: Vec<Vec<ShardId>> = table.groups.into_iter().map(|group| group.shards).collect();
            assert_eq!((parts.len() as u64, parts.concat()), (count, shards.clone()));
            assert!(parts.iter().all(|part| part.len() - parts[0].len() <= 1));
        }
    }

    #[test]
    fn only_all_and_numbers_in_range_are_counts() {
        for text in ["all", "1", "128"] {
            assert_eq!(text.parse::<OwnerCount>().map(|count| count.to_string()), Ok(text.to_owned()));
        }
        for text in ["", "0", "129", "-1", "300", "ALL"] {
            assert!(text.parse::<OwnerCount>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_stored_bytes_are_frozen() {
        assert_eq!(encode(&OwnerCount::Limited(3))[..], [1, 0, 3]);
        assert_eq!(encode(&OwnerCount::All)[..], [1, 1]);
        let mut table = GroupTable::undivided(vec![ShardId(0), ShardId(1)]).regrouped(5, &[2, 3]);
        (table.groups[1].epoch, table.groups[1].rank) = (6, (7, 8));
        assert_eq!(encode(&table)[..], [1, 1, 5, 1, 2, 1, 0, 2, 0, 0, 0, 1, 1, 3, 6, 7, 8]);
    }

    fn divided(voters: &[u64]) -> GroupTable {
        GroupTable::undivided((0..16).map(ShardId).collect()).regrouped(1, voters)
    }

    #[test]
    fn only_surplus_groups_move_and_each_to_another_voter() {
        let balanced = |voters: &[u64], fit: u64| -> Vec<u64> {
            divided(voters).balanced(&(1..=fit).collect()).groups.iter().map(|group| group.voter).collect()
        };
        assert_eq!(balanced(&[2, 2, 2], 3), [2, 3, 1]);
        assert_eq!(balanced(&[1, 1, 2, 2], 4), [1, 4, 2, 3]);
        assert_eq!(balanced(&[1, 2, 2], 2), [1, 2, 2]);
        assert_eq!(balanced(&[3, 2], 5), [3, 2]);
    }

    #[test]
    fn the_writers_of_dissolved_groups_stay_fenced() {
        let mut table = divided(&[1, 2, 3]).regrouped(10, &[1]).regrouped(20, &[1, 2]);
        table.groups[0].epoch = 21;
        assert_eq!(table.fences(), [(1, 21), (2, 20), (3, 20)]);
    }
}
