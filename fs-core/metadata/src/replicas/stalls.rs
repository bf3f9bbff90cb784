//! Notices that a leader completes no write, or that a follower stores no entry, although pings get through.
//!
//! Time is counted in checks, one with each ping, so a process that was not running blames no disk.

use super::{Group, gather};
use crate::raft::Replica;
use crate::raft::wire::{Position, ShardState};
use env::SpawnIn;
use std::collections::BTreeMap;
use tokio::task::JoinSet;

/// The limit for a write that only waits for this voter's disk: 5 s. Where all disks are slow, it is not reached.
const OVERTAKEN_CHECKS: u32 = 20;

/// After so long, 5 s, the other voters are asked whether they have received the entry. They answer without their disks.
const SURVEY_CHECKS: u32 = 20;

/// The limit for any write: 30 s.
const STALLED_CHECKS: u32 = 120;

/// The limit for a follower to store any of the entries that a majority has: 10 s.
const FOLLOWER_CHECKS: u32 = 40;

/// Why a leader should resign.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stall {
    /// The other voters have stored the entry, and can go on without this one.
    OwnDisk,
    /// A majority answers and has not received the entry.
    Undelivered,
    /// It has received no entry of this leader at all, so the cause is not a large entry on a slow link.
    Blocked,
    Unexplained,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    write: Option<u64>,
    applied: u64,
    waiting_checks: u32,
    overtaken_checks: u32,
}

/// The progress of each shard of a group.
#[derive(Default)]
pub(super) struct WriteWatch {
    shards: Vec<Progress>,
    survey: JoinSet<Vec<(u64, ShardState)>>,
}

impl WriteWatch {
    pub(super) fn check(&mut self, group: &Group) -> Option<Stall> {
        self.shards.resize(group.shards.len(), Progress::default());
        let states = self.survey.try_join_next().and_then(Result::ok).unwrap_or_default();
        let mut stall = None;
        for (seen, replica) in self.shards.iter_mut().zip(group.replicas()) {
            let (write, applied) = (replica.write_in_flight(), replica.applied());
            if write.is_none() || write != seen.write {
                *seen = Progress { write, applied, ..Progress::default() };
                continue;
            }
            let (members, live) = (replica.members(), group.live_peers());
            // A new leader may first have to apply a backlog.
            let is_overtaken = std::mem::replace(&mut seen.applied, applied) == applied
                && members.is_quorum(|id| id == group.voter.id || replica.lag(id) == Some(0))
                && members.is_quorum(|id| live.contains(&id));
            seen.waiting_checks += 1;
            seen.overtaken_checks = if is_overtaken { seen.overtaken_checks + 1 } else { 0 };
            stall = stall
                .max((seen.overtaken_checks >= OVERTAKEN_CHECKS).then_some(Stall::OwnDisk))
                .max((seen.waiting_checks >= STALLED_CHECKS).then_some(Stall::Unexplained));
            if seen.waiting_checks > SURVEY_CHECKS {
                stall = stall.max(undelivered(replica, &states));
            }
        }
        if self.survey.is_empty() && self.shards.iter().any(|seen| seen.waiting_checks >= SURVEY_CHECKS) {
            let (voter, peers) = (group.voter.clone(), group.live_peers());
            self.survey.spawn_boxed(async move { gather::survey(&voter, peers).await });
        }
        stall
    }
}

/// Whether enough voters lack the leader's last entry to go on without it.
fn undelivered(replica: &Replica, states: &[(u64, ShardState)]) -> Option<Stall> {
    let (members, own) = (replica.members(), replica.last()?);
    let majority_ends_before = |position: Position| {
        let is_behind = |state: &ShardState| state.shard == replica.shard && state.last < Some(position);
        members.is_quorum(|id| states.iter().any(|(peer, state)| *peer == id && is_behind(state)))
    };
    if majority_ends_before(Position { term: own.term, index: 0 }) {
        return Some(Stall::Blocked);
    }
    majority_ends_before(own).then_some(Stall::Undelivered)
}

/// A follower that lacks committed entries of a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Trailing {
    peer: u64,
    /// The shard's position in its group.
    position: usize,
    /// The index of the follower's last entry.
    index: u64,
}

/// For how many checks each follower has made no progress. With few writes, its lag would not show a stalled disk.
#[derive(Default)]
pub(super) struct FollowerWatch(BTreeMap<Trailing, u32>);

impl FollowerWatch {
    pub(super) fn check(group: &Group) {
        let mut trailing = Vec::new();
        for peer in group.live_peers() {
            for (position, replica) in group.replicas().enumerate() {
                if let Some(index) = replica.trails_at(peer) {
                    trailing.push(Trailing { peer, position, index });
                }
            }
        }
        group.followers.lock().count(&trailing);
    }

    fn count(&mut self, trailing: &[Trailing]) {
        let before = std::mem::take(&mut self.0);
        for it in trailing {
            self.0.insert(*it, before.get(it).map_or(1, |checks| checks.saturating_add(1)));
        }
    }

    pub(super) fn is_stalled(&self, peer: u64) -> bool {
        self.0.iter().any(|(it, checks)| it.peer == peer && *checks >= FOLLOWER_CHECKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_stalled_only_while_it_makes_no_progress() {
        let mut watch = FollowerWatch::default();
        let at = |peer: u64, index: u64| Trailing { peer, position: 0, index };
        for check in 0..FOLLOWER_CHECKS {
            assert!(!watch.is_stalled(2));
            watch.count(&[at(2, 7), at(3, u64::from(check))]);
        }
        assert!(watch.is_stalled(2) && !watch.is_stalled(3));
        watch.count(&[at(2, 8)]);
        assert!(!watch.is_stalled(2));
    }
}
