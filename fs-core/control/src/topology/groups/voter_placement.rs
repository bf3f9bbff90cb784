//! Chooses the voters of each group: in distinct racks, evenly over the zones, and on the least loaded nodes and drives.
//!
//! A lost voter is replaced at once. Any other change needs a group whose voters are all current, and lowers the number of
//! voters that share a domain, or else the imbalance of owners, or else that of replicas. So the moves come to an end.

use super::{GroupLayout, GroupReport, GroupVoters, Split};
use crate::snapshot::CONTROL_SHARD;
use crate::topology::repair::Observed;
use crate::topology::{Topology, Voter, node_of_voter};
use placement::{DriveState, Location, SlotTable};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use types::{DriveId, ShardId};

/// A group counts once more for its size, and for its rate, if that is above this and twice the mean.
const LARGE_BYTES: u64 = 1 << 30;
const BUSY_ENTRY_RATE: u64 = 200;
/// A group with so many current voters can stop one before its successor has caught up.
const IN_PLACE_VOTERS: usize = 3;

/// A member of the cluster.
struct Host {
    location: Location,
    /// The drives on which voters may stay, with the weight of those that they have.
    drives: BTreeMap<DriveId, i64>,
    /// The weight of its voters.
    load: i64,
    /// The groups that it is to own.
    owned: i64,
    /// A new voter is catching up on it.
    is_receiving: bool,
}

struct Planner<'a> {
    topology: &'a Topology,
    observed: &'a Observed,
    /// Without the group that is being placed.
    hosts: BTreeMap<u32, Host>,
    /// The size of that group.
    bytes: u64,
    replacements: u32,
}

fn node(voter: &Voter) -> u32 {
    node_of_voter(voter.id)
}

fn without(voters: &[Voter], index: usize) -> Vec<Voter> {
    [&voters[..index], &voters[index + 1..]].concat()
}

impl Topology {
    /// Completes, repairs and begins the moves of voters, and begins splits.
    pub(in crate::topology) fn place_voters(&mut self, observed: &Observed) {
        let (Some(mut groups), Some(layout)) = (self.groups.clone(), &self.layout) else { return };
        if !groups.forced.is_empty() {
            return;
        }
        let mut planner = Planner::new(self, observed, layout.replacements);
        planner.plan(&mut groups);
        planner.begin_splits(&mut groups, &layout.slots);
        let replacements = planner.replacements;
        debug_assert!(replacements >= layout.replacements, "voter ids would be used again");
        self.layout.iter_mut().for_each(|layout| layout.replacements = replacements);
        self.set_groups(groups);
    }
}

impl<'a> Planner<'a> {
    fn new(topology: &'a Topology, observed: &'a Observed, replacements: u32) -> Planner<'a> {
        let mut hosts = BTreeMap::new();
        for member in topology.members() {
            let usable = member.drives.iter().copied().filter(|drive| {
                observed.voter_drives.contains(drive)
                    && topology.is(*drive, DriveState::Up)
                    && !observed.groups.full.contains(&member.id)
            });
            let (location, drives) = (topology.location(member.id), usable.map(|drive| (drive, 0)).collect());
            hosts.insert(member.id, Host { location, drives, load: 0, owned: 0, is_receiving: false });
        }
        Planner { topology, observed, hosts, bytes: 0, replacements }
    }

    fn plan(&mut self, layout: &mut GroupLayout) {
        let observed = &self.observed.groups;
        let is_wanted = layout.groups.len() + layout.splits.len() <= observed.limit;
        layout.splits.retain(|split| {
            let must_leave = |voter: &Voter| self.observed.up.contains(&node(voter)) && !self.may_stay(voter);
            is_wanted
                && !split.voters.iter().any(|voter| self.is_lost(split.child, *voter) || must_leave(voter))
        });
        layout.splits.iter().for_each(|split| self.count(&split.voters, 1));
        let (mut seen, mut inherited) = (BTreeSet::new(), BTreeSet::new());
        for (index, group) in layout.groups.iter_mut().enumerate() {
            if observed.reports.get(&index).is_some_and(|report| report.change == Some(group.change)) {
                (group.is_moving, group.retiring) = (false, Vec::new());
            }
            self.count(&group.voters, self.weight(index));
            let newest = group.voters.iter().max_by_key(|voter| voter.id).filter(|_| group.is_moving);
            if let Some(host) = newest.and_then(|voter| self.hosts.get_mut(&node(voter))) {
                host.is_receiving = true;
            }
            inherited.extend(group.ids().into_iter().filter(|id| !seen.insert(*id)));
        }
        let runs = layout.to_merge(observed);
        // The last groups move first, so that group 0 stays.
        for (index, group) in layout.groups.iter_mut().enumerate().rev() {
            let Some(report) = observed.reports.get(&index) else { continue };
            self.bytes = report.bytes;
            self.count(&group.voters, -self.weight(index));
            self.replace_lost(group);
            if group.is_quiet(Some(report)) {
                let mut next = self.resized(&group.voters).or_else(|| self.without_misplaced(&group.voters));
                if next.is_none() && runs.is_empty() {
                    next = self
                        .with_idler_owner(&group.voters)
                        .or_else(|| self.with_idler_follower(&group.voters, &inherited));
                }
                if let Some(voters) = next {
                    debug_assert!(
                        voters.len() >= group.voters.len() || self.are_enough(&voters),
                        "a move leaves fewer than 2P + 1 voters"
                    );
                    group.move_to(voters);
                }
            }
            self.count(&group.voters, self.weight(index));
        }
        for run in runs {
            if run.clone().all(|index| layout.groups[index].is_quiet(observed.reports.get(&index))) {
                self.bytes = observed.reports.range(run.clone()).map(|(_, report)| report.bytes).sum();
                self.align(&mut layout.groups[run]);
            }
        }
    }

    fn weight(&self, index: usize) -> i64 {
        let reports = &self.observed.groups.reports;
        let stands_out = |of: fn(&GroupReport) -> u64, least: u64| {
            let own = reports.get(&index).map_or(0, of);
            i64::from(
                own > least
                    && own / 2 > reports.values().map(of).fold(0, u64::saturating_add) / reports.len() as u64,
            )
        };
        1 + stands_out(|it| it.bytes, LARGE_BYTES) + stands_out(|it| it.entry_rate, BUSY_ENTRY_RATE)
    }

    /// Adds a group to the loads, or takes it out with a negative `weight`.
    fn count(&mut self, voters: &[Voter], weight: i64) {
        for (index, voter) in voters.iter().enumerate() {
            let Some(host) = self.hosts.get_mut(&node(voter)) else { continue };
            host.load += weight;
            host.owned += if index == 0 { weight.signum() } else { 0 };
            host.drives.entry(voter.drive).and_modify(|load| *load += weight);
        }
    }

    fn is_lost(&self, shard: ShardId, voter: Voter) -> bool {
        !self.topology.can_stay(voter, self.observed)
            || self.observed.groups.failed.contains(&(shard, voter.id))
    }

    fn may_stay(&self, voter: &Voter) -> bool {
        self.hosts.get(&node(voter)).is_some_and(|host| host.drives.contains_key(&voter.drive))
    }

    fn load(&self, node: u32) -> i64 {
        self.hosts.get(&node).map_or(0, |host| host.load)
    }

    fn owned(&self, node: u32) -> i64 {
        self.hosts.get(&node).map_or(0, |host| host.owned)
    }

    fn is_receiving(&self, node: u32) -> bool {
        self.hosts.get(&node).is_some_and(|host| host.is_receiving)
    }

    /// How many of `others` are in the rack of node `id`, and in its zone.
    fn crowding(&self, id: u32, others: &[Voter]) -> (usize, usize) {
        let Some(own) = self.hosts.get(&id).map(|host| host.location) else { return (0, 0) };
        let others = || others.iter().filter_map(|voter| Some(self.hosts.get(&node(voter))?.location));
        (
            others().filter(|it| it.rack == own.rack).count(),
            others().filter(|it| it.zone.is_some() && it.zone == own.zone).count(),
        )
    }

    /// The nodes that can take a voter beside `others`. A snapshot needs space for a second store.
    fn possible_nodes(&self, others: &[Voter]) -> Vec<u32> {
        let has_space =
            |id: &u32| self.observed.groups.hosts.get(id).is_some_and(|left| left / 2 >= self.bytes);
        let usable = self.hosts.iter().filter(|(_, host)| !host.drives.is_empty()).map(|(id, _)| *id);
        usable.filter(|id| has_space(id) && self.crowding(*id, others).0 == 0).collect()
    }

    /// Those of them that have not been short of space lately.
    fn candidates(&self, others: &[Voter]) -> Vec<u32> {
        let mut nodes = self.possible_nodes(others);
        nodes.retain(|id| !self.observed.groups.lately_full.contains(id));
        nodes
    }

    /// The best of them. The nodes of `avoided` are chosen only for their failure domains.
    fn best(&self, others: &[Voter], avoided: &[Voter]) -> Option<u32> {
        self.candidates(others).into_iter().min_by_key(|&id| {
            let owned = if others.is_empty() { self.owned(id) } else { 0 };
            (
                self.crowding(id, others),
                avoided.iter().any(|voter| node(voter) == id),
                owned,
                self.load(id),
                self.is_receiving(id),
            )
        })
    }

    /// For a voter that must leave: [`Self::best`], or else a node that has only just got space again.
    fn successor(&self, others: &[Voter], avoided: &[Voter]) -> Option<u32> {
        self.best(others, avoided).or_else(|| {
            self.possible_nodes(others)
                .into_iter()
                .min_by_key(|&id| (self.crowding(id, others), self.load(id)))
        })
    }

    fn new_voter(&mut self, node: u32) -> Option<Voter> {
        let host = self.hosts.get_mut(&node)?;
        let drive = *host.drives.iter().min_by_key(|(_, load)| **load)?.0;
        host.is_receiving = true;
        self.replacements = self.replacements.checked_add(1)?;
        Some(Voter { id: (u64::from(self.replacements) << 32) | u64::from(node), drive })
    }

    /// A node receives one planned move at a time.
    fn planned_voter(&mut self, node: u32) -> Option<Voter> {
        if self.is_receiving(node) { None } else { self.new_voter(node) }
    }

    fn replace_lost(&mut self, group: &mut GroupVoters) {
        let shard = group.shards[0];
        for index in (0..group.voters.len()).rev() {
            if !self.is_lost(shard, group.voters[index]) {
                continue;
            }
            let mut others = without(&group.voters, index);
            // The shards may still need the vote of a retiring voter, which a new one on its node would erase.
            let back = group.retiring.iter().copied().find(|old| {
                self.observed.up.contains(&node(old))
                    && !self.is_lost(shard, *old)
                    && self.crowding(node(old), &others).0 == 0
            });
            let new = back.or_else(|| self.successor(&others, &[]).and_then(|id| self.new_voter(id)));
            debug_assert!(
                new.is_none_or(|new| self.crowding(node(&new), &others).0 == 0),
                "a successor shares its rack"
            );
            if new.is_some() || self.are_enough(&others) {
                others.extend(new);
                group.move_to(others);
            }
        }
    }

    /// Whether the protection needs no more than `voters`.
    fn are_enough(&self, voters: &[Voter]) -> bool {
        voters.len() > 2 * self.topology.scheme.parity()
    }

    /// More or fewer voters, if the protection asks for that and there are racks for them.
    fn resized(&mut self, voters: &[Voter]) -> Option<Vec<Voter>> {
        let (wanted, mut next) = (self.topology.voters_per_group(), voters.to_vec());
        while next.len() > wanted {
            let index = (1..next.len()).max_by_key(|&index| self.crowding(node(&next[index]), &next))?;
            next.remove(index);
        }
        while next.len() < wanted
            && let Some(id) = self.best(&next, &[])
        {
            next.push(self.new_voter(id)?);
        }
        (next != voters).then_some(next)
    }

    /// Replaces a voter whose drive is draining or full, or that shares a failure domain without need.
    fn without_misplaced(&mut self, voters: &[Voter]) -> Option<Vec<Voter>> {
        for (index, old) in voters.iter().enumerate().rev() {
            let mut others = without(voters, index);
            let is_draining = self.topology.is(old.drive, DriveState::Draining);
            let found =
                if is_draining { self.successor(&others, voters) } else { self.best(&others, voters) };
            let Some(id) = found.filter(|id| *id != node(old) || voters.len() >= IN_PLACE_VOTERS) else {
                if is_draining && self.are_enough(&others) {
                    return Some(others);
                }
                continue;
            };
            let is_better =
                !self.may_stay(old) || self.crowding(id, &others) < self.crowding(node(old), &others);
            if is_better {
                others.push(self.planned_voter(id)?);
                return Some(others);
            }
        }
        None
    }

    /// Gives the group to a node that owns fewer, if possible to one that has a voter already.
    fn with_idler_owner(&mut self, voters: &[Voter]) -> Option<Vec<Voter>> {
        let owned = self.owned(node(&voters[0]));
        let mut options = Vec::new();
        for (index, old) in voters.iter().enumerate().filter(|_| owned > 0) {
            let others = without(voters, index);
            for id in self.candidates(&others) {
                if self.owned(id) < owned && self.crowding(id, &others) <= self.crowding(node(old), &others) {
                    // The present owner stays a voter if it can, so that it hands over in order.
                    let cost = (
                        self.owned(id),
                        id != node(old),
                        self.is_receiving(id),
                        self.load(id),
                        index == 0,
                        Reverse(self.load(node(old))),
                    );
                    options.push((cost, id, index));
                }
            }
        }
        let (_, id, index) = options.into_iter().min()?;
        let owner = if id == node(&voters[index]) { voters[index] } else { self.planned_voter(id)? };
        Some([vec![owner], without(voters, index)].concat())
    }

    /// Moves a follower to a node with less load. A large one also leaves a crowded drive that it has `inherited` from a
    /// divided group; its node then gets another voter on its emptiest drive.
    fn with_idler_follower(&mut self, voters: &[Voter], inherited: &BTreeSet<u64>) -> Option<Vec<Voter>> {
        let mut options = Vec::new();
        for (index, old) in voters.iter().enumerate().skip(1) {
            let (others, drives) = (without(voters, index), &self.hosts.get(&node(old))?.drives);
            let Some(id) = self.best(&others, voters).filter(|id| *id != node(old)) else { continue };
            let is_crowded = self.bytes > LARGE_BYTES
                && inherited.contains(&old.id)
                && drives.get(&old.drive) > drives.values().min();
            let gain = self.load(node(old)) - self.load(id);
            if (gain > 0 || is_crowded) && self.crowding(id, &others) <= self.crowding(node(old), &others) {
                options.push((gain, id, index));
            }
        }
        let (_, id, index) = options.into_iter().max()?;
        Some([without(voters, index), vec![self.planned_voter(id)?]].concat())
    }

    /// Gives groups that are to be merged one more voter in common.
    fn align(&mut self, groups: &mut [GroupVoters]) {
        let mut common = groups[0].voters.clone();
        common.retain(|voter| groups.iter().all(|group| group.voters.contains(voter)));
        let rest: Vec<Voter> =
            groups.iter().flat_map(|group| group.all()).filter(|voter| !common.contains(voter)).collect();
        if rest.is_empty() || groups.iter().any(|group| group.voters.len() < IN_PLACE_VOTERS) {
            return;
        }
        let Some(id) = self.best(&common, &rest) else { return };
        groups.iter_mut().for_each(|group| self.vacate(group, id));
        if groups.iter().any(|group| group.is_moving) {
            return;
        }
        let Some(new) = self.new_voter(id) else { return };
        self.count(&[new], groups.len() as i64);
        for group in groups {
            let own = group.all().filter(|voter| !common.contains(voter));
            let old = own.max_by_key(|voter| (node(voter) == node(&new), self.crowding(node(voter), &[new])));
            let voters = group.all().filter(|voter| Some(*voter) != old).chain([new]).collect();
            group.move_to(voters);
        }
    }

    /// Moves a group's voter from node `id` to as good a place, so that a new voter there erases no replica that counts.
    fn vacate(&mut self, group: &mut GroupVoters, id: u32) {
        let Some(index) = group.voters.iter().position(|voter| node(voter) == id) else { return };
        let others = without(&group.voters, index);
        let is_as_good = |to: &u32| *to != id && self.crowding(*to, &others) <= self.crowding(id, &others);
        if let Some(new) =
            self.best(&others, &group.voters).filter(is_as_good).and_then(|to| self.new_voter(to))
        {
            group.move_to([others, vec![new]].concat());
        }
    }

    /// Groups of several shards are halved first, which copies nothing.
    fn begin_splits(&mut self, layout: &mut GroupLayout, slots: &SlotTable) {
        let chosen = layout.to_halve(slots, &self.observed.groups);
        if chosen.iter().any(|index| layout.groups[*index].shards.len() > 1) {
            return;
        }
        let used = slots.shards();
        let free = (CONTROL_SHARD.0 + 1..).map(ShardId).filter(|shard| !used.contains(shard));
        for (index, child) in chosen.into_iter().zip(free) {
            let (parent, before) = (&layout.groups[index], self.replacements);
            self.bytes = self.observed.groups.reports.get(&index).map_or(0, |report| report.bytes / 2);
            let voters = self.resized(&[]).filter(|voters| voters.len() >= parent.voters.len());
            let (Some(voters), Some(at)) = (voters, slots.middle_of(parent.shards[0])) else {
                self.replacements = before;
                continue;
            };
            self.count(&voters, 1);
            layout.splits.push(Split { parent: parent.shards[0], child, at, voters });
        }
    }
}
