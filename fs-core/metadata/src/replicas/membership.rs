//! Changes the voters of a group's shards.
//!
//! The anchor's leader must be able to win every other shard. So every shard always has one of the anchor's
//! sets of voters among its own: the others enter the joint configuration before the anchor, and leave it after.
//! Every step starts from what the logs say, so any tenure can resume a change or turn it to another goal.

use super::{Group, ReplicaSet, Tenure, Voter, gather};
use crate::MetadataError;
use crate::fence::tenure_ended;
use crate::raft::Members;
use env::SpawnOn;
use futures_util::future::{join_all, select_all};
use map::MapError;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A voter that lacks at most so many entries of each shard counts as caught up.
const LAG_MAX: u64 = 64;

/// How long a change waits for a voter that does not answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The least interval at which a voter with a damaged store asks whether it can leave.
const LEAVE_INTERVAL: Duration = Duration::from_millis(250);

type Voters = BTreeSet<u64>;

impl ReplicaSet {
    /// Whether the other voters that answer now are a quorum in every shard.
    #[env::boxed]
    pub async fn can_be_spared(&self) -> bool {
        let voter = self.0.0.clone();
        let asking = self.0.0.runtime.spawn_boxed(async move { can_be_spared(&voter).await });
        asking.await.unwrap_or(false)
    }

    /// Like [`Self::can_be_spared`], but the caller must close the set if it can. The other voters stop counting this
    /// one first, so that no two leave because each has counted the other.
    #[env::boxed]
    pub async fn begin_leaving(&self) -> bool {
        self.0.0.is_leaving.store(true, Ordering::SeqCst);
        let can_leave = self.can_be_spared().await;
        self.0.0.is_leaving.store(can_leave, Ordering::SeqCst);
        can_leave
    }
}

async fn can_be_spared(voter: &Arc<Voter>) -> bool {
    let mut peers: Voters = voter.replicas().flat_map(|it| it.members().voters()).collect();
    peers.remove(&voter.id);
    let states = gather::survey(voter, peers).await;
    voter.replicas().all(|own| {
        let votes =
            |id: u64| states.iter().any(|(peer, it)| *peer == id && it.shard == own.shard && it.is_voter);
        own.members().is_quorum(votes)
    })
}

/// Stops a voter whose store is damaged, once the others are a quorum. So damaged voters are replaced one at a time,
/// however many they are.
pub(super) async fn leave_if_damaged(voter: Arc<Voter>) {
    let mut waits = Vec::new();
    for shard in &voter.shards {
        waits.push(Box::pin(shard.replica.until_damaged()));
    }
    select_all(waits).await;
    loop {
        // Two voters that ask at the same time both stay.
        sleep(LEAVE_INTERVAL + POLL_INTERVAL * (voter.id % 16) as u32).await;
        // The supervisor first hands the shard over to an intact voter.
        if voter.replicas().any(|it| it.is_damaged() && it.leading().is_some()) {
            continue;
        }
        voter.is_leaving.store(true, Ordering::SeqCst);
        if can_be_spared(&voter).await {
            let why = "a record cannot be decoded, unlike its copy on another voter";
            return voter.stop(MapError::Inconsistent(why.to_owned()).into());
        }
        voter.is_leaving.store(false, Ordering::SeqCst);
    }
}

/// This voter, and the peers that answered lately and are caught up.
pub(super) fn current_nodes(group: &Group) -> Voters {
    let mut nodes = group.live_peers();
    for replica in group.replicas() {
        nodes.retain(|peer| replica.lag(*peer).is_some_and(|lag| lag <= LAG_MAX));
    }
    nodes.retain(|peer| !group.followers.lock().is_stalled(*peer));
    nodes.insert(group.voter.id);
    nodes
}

/// Whether all shards have exactly these voters, and no learners.
pub(super) fn is_settled_on(voter: &Voter, voters: &Voters) -> bool {
    let settled = Members { configs: vec![voters.clone()], nodes: voters.clone() };
    voter.replicas().all(|replica| replica.members() == settled && replica.members_are_committed())
}

pub(super) async fn set_voters(tenure: &Tenure, voters: &[u64]) -> Result<(), MetadataError> {
    let group = &*tenure.group;
    let goal: Voters = voters.iter().copied().collect();
    if goal.is_empty() || goal.contains(&0) {
        return Err(MetadataError::Config("no voters, or voter 0 among them".to_owned()));
    }
    if group.shards.is_empty() {
        return Err(MetadataError::Config("this voter can have no peers".to_owned()));
    }
    let _only_one = group.changing.lock().await;
    let (anchor, others) = (0..1, 1..group.shards.len());
    // The learners come along in every step.
    let with = |configs: &[&Voters]| {
        let configs: Vec<Voters> = configs.iter().map(|set| (*set).clone()).collect();
        Members { nodes: configs.iter().flatten().chain(&goal).copied().collect(), configs }
    };

    // Settle an interrupted change on a set that has this voter, the newer one if possible.
    let configs = group.anchor().members().configs;
    let own = configs.iter().filter(|set| set.contains(&group.voter.id)).max_by_key(|set| **set == goal);
    let old = own.ok_or_else(tenure_ended)?;
    // Only the same change can go on from a joint configuration.
    let is_resumed = *old != goal && configs.contains(&goal);
    if !is_resumed {
        commit(tenure, anchor.clone(), &with(&[old])).await?;
        commit(tenure, others.clone(), &with(&[old])).await?;
    }
    if *old == goal {
        return Ok(());
    }

    until_caught_up(group, old, &goal).await?;
    if !is_resumed {
        commit(tenure, others.clone(), &with(&[old, &goal])).await?;
        commit(tenure, anchor.clone(), &with(&[old, &goal])).await?;
    }
    if !goal.contains(&group.voter.id) {
        tenure.hand_over(goal);
        tenure.ended().await;
        return Err(tenure_ended());
    }
    commit(tenure, anchor, &with(&[&goal])).await?;
    commit(tenure, others, &with(&[&goal])).await?;
    tracing::info!(voters = ?goal, "the metadata voters have changed");
    Ok(())
}

/// Commits `members` in the shards at `positions`.
async fn commit(tenure: &Tenure, positions: Range<usize>, members: &Members) -> Result<(), MetadataError> {
    let commit_one = |position: usize| async move {
        let replica = &tenure.group.shards[position].replica;
        loop {
            let present = replica.members();
            let is_committed = match present == *members {
                true => replica.members_are_committed(),
                false => replica.change_members(tenure.term(position), &present, members.clone()).await?,
            };
            if is_committed {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    join_all(positions.map(commit_one)).await.into_iter().collect()
}

/// Waits until the new voters and a majority of `goal` are caught up. Before that, a joint configuration would
/// hold up every command.
async fn until_caught_up(group: &Group, old: &Voters, goal: &Voters) -> Result<(), MetadataError> {
    let suffice = |nodes: &Voters| {
        goal.difference(old).all(|id| nodes.contains(id)) && 2 * goal.intersection(nodes).count() > goal.len()
    };
    let mut answered = Instant::now();
    while !suffice(&current_nodes(group)) {
        let mut live = group.live_peers();
        live.insert(group.voter.id);
        if suffice(&live) {
            answered = Instant::now();
        } else if answered.elapsed() > ANSWER_TIMEOUT {
            let silent: Vec<&u64> = goal.difference(&live).collect();
            return Err(MetadataError::Stopped(format!(
                "cannot change the voters: {silent:?} do not answer"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
