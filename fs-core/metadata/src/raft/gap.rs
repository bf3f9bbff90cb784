//! The voting rule of a replica whose log may lack entries that it has acknowledged.
//!
//! Raft keeps a committed entry because a voter that has it refuses candidates that do not. A replica with a
//! gap abstains until other voters have shown how far its log can have reached. From then on it votes as if
//! its log ended there, and the gap is closed when it does.

use super::Members;
use super::wire::{Position, ShardState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a replica that has only dropped its tail waits for more voters than a majority. A power loss often
/// tears a record and may kill a node, which the cluster must survive. A damaged record would be a second failure.
const TAIL_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gap {
    /// Only the last record is missing, so the replica knows the last term in which it accepted entries.
    pub(super) is_tail: bool,
    /// The leader whose entries it has accepted last, in this run.
    pub(super) leader: Option<u64>,
    /// The voter that has polled it last, in this run.
    pub(super) candidate: Option<u64>,
    pub(super) bound: Option<Bound>,
    /// Since when a majority has answered without a new bound.
    pub(super) waiting_since: Option<Duration>,
    /// It has given up on the absent voters, and its bound follows those that answer.
    pub(super) has_settled: bool,
}

/// The most that the replica can have promised.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Bound {
    pub(super) last: Option<Position>,
    pub(super) term: u64,
}

impl Gap {
    /// Whether a log that ends with `last` has all that this replica may have lost.
    pub(super) fn is_covered_by(&self, last: Option<Position>) -> bool {
        self.bound.is_some_and(|bound| last >= bound.last)
    }

    /// The bound that a survey shows to others. Voters that have settled would otherwise keep each other waiting for
    /// entries that none of them has.
    pub(super) fn shown_bound(&self) -> Option<Position> {
        self.bound.filter(|_| !self.has_settled)?.last
    }

    /// Sets the bound, if `peers` include another member of every quorum that `own` was a part of. After a proven loss,
    /// `members` are those of the longest log.
    pub(super) fn learn(
        &mut self,
        own: u64,
        members: &Members,
        peers: &BTreeMap<u64, ShardState>,
        now: Duration,
    ) {
        let is_unheard = |id| !peers.contains_key(&id);
        let is_surveyed = |members: &Members| {
            !members.is_quorum(is_unheard)
                || members.voters().into_iter().all(|id| id == own || !is_unheard(id))
        };
        let suffice = if self.is_tail {
            // A leader has all committed entries. But a reverted replica would also follow a deposed one.
            is_surveyed(members) || self.leader.is_some_and(|leader| !is_unheard(leader))
        } else {
            // The lost entries may have ended a joint configuration, and either set may have gone on alone.
            let alone = |set: &BTreeSet<u64>| Members { configs: vec![set.clone()], nodes: set.clone() };
            !members.voters().is_empty() && members.configs.iter().all(|set| is_surveyed(&alone(set)))
        };
        let has_majority = members.is_quorum(|id| id == own || !is_unheard(id));
        self.has_settled |=
            self.is_tail && has_majority && now >= *self.waiting_since.get_or_insert(now) + TAIL_TIMEOUT;
        if (self.has_settled && has_majority) || (suffice && self.bound.is_none()) {
            self.waiting_since = None;
            let last = peers.values().filter_map(|state| state.last).max();
            self.bound =
                Some(Bound { last, term: peers.values().map(|state| state.term).max().unwrap_or(0) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_bounded(gap: Gap, voters: u64, heard: &[u64]) -> bool {
        is_bounded_after(TAIL_TIMEOUT / 2, gap, voters, heard)
    }

    fn is_bounded_after(time: Duration, mut gap: Gap, voters: u64, heard: &[u64]) -> bool {
        let members = Members { configs: vec![(1..=voters).collect()], nodes: (1..=voters).collect() };
        let state = ShardState { shard: types::ShardId(0), term: 1, last: None, is_voter: true };
        for now in [Duration::ZERO, time] {
            gap.learn(1, &members, &heard.iter().map(|id| (*id, state)).collect(), now);
        }
        gap.bound.is_some()
    }

    #[test]
    fn only_a_dropped_tail_settles_for_a_majority_in_the_end() {
        let torn = Gap { is_tail: true, ..Gap::default() };
        assert!(is_bounded_after(TAIL_TIMEOUT, torn, 3, &[3]));
        assert!(!is_bounded_after(TAIL_TIMEOUT, torn, 3, &[]));
        assert!(!is_bounded_after(TAIL_TIMEOUT, Gap::default(), 3, &[3]));
    }

    #[test]
    fn two_dropped_tails_give_up_the_entries_of_a_dead_voter() {
        let members = Members { configs: vec![(1..=3).collect()], nodes: (1..=3).collect() };
        let [short, long] = [5, 6].map(|index| Some(Position { term: 1, index }));
        let state = |last| ShardState { shard: types::ShardId(0), term: 1, last, is_voter: true };
        let mut gaps =
            [Gap { is_tail: true, bound: Some(Bound { last: long, term: 1 }), ..Gap::default() }; 2];
        for now in [Duration::ZERO, TAIL_TIMEOUT, TAIL_TIMEOUT] {
            for (own, other) in [(0, 1), (1, 0)] {
                let peers = [(other as u64 + 1, state(short.max(gaps[other].shown_bound())))].into();
                gaps[own].learn(own as u64 + 1, &members, &peers, now);
            }
        }
        assert!(gaps.iter().all(|gap| gap.is_covered_by(short)));
    }

    #[test]
    fn a_bound_needs_a_member_of_every_quorum_or_after_a_dropped_tail_the_leader() {
        let reverted = Gap { leader: Some(2), ..Gap::default() };
        assert!(is_bounded(reverted, 1, &[]));
        assert!(!is_bounded(reverted, 3, &[2]) && is_bounded(reverted, 3, &[2, 3]));
        assert!(!is_bounded(reverted, 5, &[2, 3]) && is_bounded(reverted, 5, &[2, 3, 4]));
        let torn = Gap { is_tail: true, ..reverted };
        assert!(is_bounded(torn, 3, &[2]) && !is_bounded(torn, 3, &[3]));
    }
}
