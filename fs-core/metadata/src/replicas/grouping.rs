//! The replica set's own thread: runs the groups of one generation after another, and closes the shards.
//!
//! A voter gives promises in one generation only, and starts the next when all of them have expired or were
//! released. Every lease needs the promises of a quorum, so no two generations have leases at the same time.

use super::lease::{PROMISE, Promises};
use super::{Group, ShardReplica, Voter, gaps, membership, once_set, supervisor};
use crate::MetadataError;
use crate::sim::ReplicationBug;
use env::SpawnIn;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use types::ShardId;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The division of the shards into groups. The default is one group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Grouping {
    /// Names the division on all voters. Later ones are higher, and 0 is the default.
    pub generation: u64,
    /// The index of the set's first group among all groups of the cluster.
    pub first: usize,
    /// The shards of its further groups. The first has all others, which must include the set's first shard.
    pub split_off: Vec<Vec<ShardId>>,
}

impl Grouping {
    /// Checks that this divides the shards `all`.
    pub(super) fn check(&self, all: &[ShardId]) -> Result<(), MetadataError> {
        let has_shard = |index| all.iter().any(|shard| self.group_of(*shard) == index);
        let fits = all.first().is_some_and(|first| self.group_of(*first) == 0)
            && (1..=self.split_off.len()).all(has_shard)
            && (self.generation > 0 || self.split_off.is_empty());
        if fits { Ok(()) } else { Err(MetadataError::Config(format!("{self:?} does not fit the shards"))) }
    }

    fn group_of(&self, shard: ShardId) -> usize {
        self.split_off.iter().position(|shards| shards.contains(&shard)).map_or(0, |at| at + 1)
    }
}

/// Wakes all waiters of the set, also after a panic, and drops the groups, which refer to the voter.
struct Exit(Arc<Voter>);

impl Drop for Exit {
    fn drop(&mut self) {
        let reason = MetadataError::Stopped("the replica set's thread has ended".to_owned());
        self.0.stop(reason.clone());
        for group in self.0.groups.send_replace(Vec::new()) {
            group.end_tenure("the replica set has stopped");
        }
        self.0.closed.send_modify(|closed| *closed = closed.take().or(Some(Err(reason))));
    }
}

/// Promises are not stored. A voter that `may_have_promised` before it restarted assumes that it did.
pub(super) async fn run(voter: Arc<Voter>, may_have_promised: bool) {
    let _exit = Exit(voter.clone());
    let mut tasks = JoinSet::new();
    tasks.spawn_boxed(gaps::run(voter.clone()));
    tasks.spawn_boxed(membership::leave_if_damaged(voter.clone()));
    for watched in &voter.shards {
        tasks.spawn_boxed(watch_shard(voter.clone(), watched.clone()));
    }
    let mut groups = unless_stopped(&voter, first_groups(&voter, may_have_promised)).await;
    while let Some(current) = groups {
        let supervisors: Vec<_> = current.iter().cloned().map(supervisor::run).collect();
        tokio::select! {
            biased;
            _ = join_all(supervisors) => {}
            () = dissolve_when_outdated(&voter, &current) => {}
        }
        groups = unless_stopped(&voter, next_groups(&voter, &current)).await;
    }
    voter.stop(MetadataError::Closed);
    tasks.shutdown().await;
    let closed = join_all(voter.shards.iter().map(|it| it.shard.close())).await;
    voter.closed.send_replace(Some(closed.into_iter().collect()));
}

async fn watch_shard(voter: Arc<Voter>, watched: Arc<ShardReplica>) {
    let reason = watched.replica.watch(|| voter.wake_supervisors()).await;
    voter.stop(watched.shard.failure().unwrap_or(reason));
}

async fn unless_stopped<T>(voter: &Voter, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = voter.closing.wait() => None,
        _ = once_set(&voter.stopped) => None,
        done = work => Some(done),
    }
}

async fn first_groups(voter: &Arc<Voter>, may_have_promised: bool) -> Vec<Arc<Group>> {
    let (grouping, started) = (voter.grouping.borrow().clone(), voter.now());
    // Its last promise may have been for a group of an earlier generation.
    while may_have_promised && grouping.generation > 0 && voter.now() < started + PROMISE {
        sleep(POLL_INTERVAL).await;
    }
    let restarted_at = may_have_promised.then_some(started);
    install(voter, &grouping, |anchor| Promises::new(voter.shards[anchor].replica.term(), restarted_at))
}

/// Never returns.
async fn dissolve_when_outdated(voter: &Voter, groups: &[Arc<Group>]) {
    let mut grouping = voter.grouping.subscribe();
    drop(grouping.wait_for(|wanted| wanted.generation > groups[0].generation).await);
    for group in groups {
        group.promises.lock().is_frozen = true;
        group.dissolved.set();
    }
    std::future::pending().await
}

async fn next_groups(voter: &Arc<Voter>, dissolved: &[Arc<Group>]) -> Vec<Arc<Group>> {
    while !is_free(dissolved) && voter.peers.bug != Some(ReplicationBug::Regrouping) {
        sleep(POLL_INTERVAL).await;
    }
    // A shard that becomes an anchor must make no promise that contradicts a vote which is still being written.
    let _no_votes = voter.voting.write().await;
    let mut terms = Vec::new();
    for it in &voter.shards {
        // If Raft has ended, `watch_shard` stops the set.
        terms.push(it.replica.pending_term().await.unwrap_or(u64::MAX));
    }
    let grouping = voter.grouping.borrow().clone();
    debug_assert!(grouping.generation > dissolved[0].generation, "the generation must rise");
    tracing::info!(groups = grouping.split_off.len() + 1, "the metadata shards are regrouped");
    // The last leader of each new anchor goes on without an election.
    install(voter, &grouping, |anchor| Promises::deferring(terms[anchor], voter.now()))
}

fn is_free(groups: &[Arc<Group>]) -> bool {
    groups.iter().all(|group| group.promises.lock().may_vote(group.now()))
}

/// `promises` gets the position of a group's anchor among all shards.
fn install(voter: &Arc<Voter>, grouping: &Grouping, promises: impl Fn(usize) -> Promises) -> Vec<Arc<Group>> {
    let group = |index: usize| {
        let is_member = |at: &usize| grouping.group_of(voter.shards[*at].replica.shard) == index;
        let positions: Vec<usize> = (0..voter.shards.len()).filter(is_member).collect();
        let shards = positions.iter().map(|at| voter.shards[*at].clone()).collect();
        Group::new(
            voter.clone(),
            (grouping.generation, grouping.first + index),
            shards,
            promises(positions[0]),
        )
    };
    let groups: Vec<Arc<Group>> = (0..=grouping.split_off.len()).map(group).collect();
    voter.groups.send_replace(groups.clone());
    groups
}
