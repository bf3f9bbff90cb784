//! Collects the leadership of all shards of a group on the anchor's leader.
//!
//! The other shards have no lease, so a voter whose log is recent enough wins them by a plain election. Where
//! its log is too short, it asks the voter with the longest one to lead until it has caught up.

use super::election::election_timeout;
use super::{Group, Voter};
use crate::raft::Replica;
use crate::raft::wire::{self, LoggedVoters, Reply, Request, ShardState};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause between two surveys.
const ROUND: Duration = Duration::from_millis(50);

/// How long a survey waits for a peer.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// A voter that is behind for this long leaves the anchor to one that is not.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Paces the elections of one candidate in one shard.
#[derive(Clone, Copy, Default)]
struct Pace {
    attempts: u32,
    next: Option<Instant>,
}

impl Pace {
    /// Whether an attempt is due, which is then counted. One that is `futile` only learns a later term.
    fn attempt(&mut self, futile: bool) -> bool {
        let is_due = self.next.is_none_or(|next| Instant::now() >= next);
        if is_due {
            self.next =
                Some(Instant::now() + if futile { 2 * ROUND } else { election_timeout(self.attempts) });
            self.attempts += u32::from(!futile);
        }
        is_due
    }
}

/// The progress in one shard.
#[derive(Clone, Copy, Default)]
struct Effort {
    own: Pace,
    helper: Pace,
    behind_since: Option<Instant>,
}

/// Returns once this voter leads every shard, or has asked the supervisor to hand over the anchor, which it
/// leads in `term`.
pub(super) async fn run(group: Arc<Group>, term: u64) {
    let mut efforts = vec![Effort::default(); group.shards.len()];
    let is_complete = || group.replicas().skip(1).all(|replica| replica.leading().is_some());
    while !is_complete() {
        let survey = survey(&group.voter, group.live_peers()).await;
        let missing = group.replicas().zip(&mut efforts).skip(1).filter(|(it, _)| it.leading().is_none());
        let steps = missing.map(|(replica, effort)| step(&group, replica, effort, &survey));
        let successors: BTreeSet<u64> = join_all(steps).await.into_iter().flatten().collect();
        if !successors.is_empty() {
            *group.successors.lock() = Some((term, successors));
            return group.changed.notify_one();
        }
        sleep(ROUND).await;
    }
}

/// The states of the peers that answer.
pub(super) async fn survey(voter: &Voter, peers: BTreeSet<u64>) -> Vec<(u64, ShardState)> {
    let ask = |peer| async move {
        match timeout(SURVEY_TIMEOUT, voter.peers.call(peer, Request::Survey)).await {
            Ok(Ok(Reply::Survey(states))) => states.into_iter().map(|state| (peer, state)).collect(),
            _ => Vec::new(),
        }
    };
    join_all(peers.into_iter().map(ask)).await.concat()
}

/// Like [`survey`], with the voters in the peers' logs. A peer of release 0.12 gives only its states.
pub(super) async fn survey_with_voters(
    voter: &Voter,
    peers: BTreeSet<u64>,
) -> (Vec<(u64, ShardState)>, Vec<LoggedVoters>) {
    let ask = |peer: u64| async move {
        (peer, timeout(SURVEY_TIMEOUT, voter.peers.call(peer, Request::SurveyWithVoters)).await)
    };
    let replies = join_all(peers.into_iter().map(ask)).await;
    let (mut states, mut logged, mut older) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (peer, reply) in replies {
        match reply {
            Ok(Ok(Reply::SurveyWithVoters(shards))) => {
                for (state, voters) in shards {
                    // A bound must cover the entry that names these voters.
                    states.push((peer, ShardState { last: state.last.max(voters.last), ..state }));
                    logged.push(voters);
                }
            }
            Ok(Err(error)) if wire::is_undecodable(&error) => {
                older.insert(peer);
            }
            _ => {}
        }
    }
    let plain = survey(voter, older).await;
    states.extend(plain);
    (states, logged)
}

/// Takes one step in one shard. Returns a better voter if this one has been behind for too long.
async fn step(
    group: &Group,
    replica: &Replica,
    effort: &mut Effort,
    survey: &[(u64, ShardState)],
) -> Option<u64> {
    let (own, members) = (replica.state(), replica.members());
    let states = || survey.iter().filter(|(_, state)| state.shard == own.shard);
    let is_outdated = |term| states().any(|(_, state)| state.term > term) || own.term > term;
    let would_vote =
        |id| id == group.voter.id || states().any(|(peer, state)| *peer == id && state.last <= own.last);
    if own.is_voter && members.is_quorum(would_vote) {
        effort.behind_since = None;
        if effort.own.attempt(is_outdated(own.term))
            && let Err(error) = replica.campaign().await
        {
            group.voter.stop(error);
        }
        return None;
    }
    let ahead = states().filter(|(_, state)| state.is_voter && state.last > own.last);
    let (helper, state) = *ahead.max_by_key(|(_, state)| (state.last, state.term))?;
    if effort.helper.attempt(is_outdated(state.term)) {
        // The next survey shows the outcome.
        let request = Request::Campaign { shard: own.shard, term: state.term };
        let _ = timeout(SURVEY_TIMEOUT, group.voter.peers.call(helper, request)).await;
    }
    let since = *effort.behind_since.get_or_insert_with(Instant::now);
    (since.elapsed() > CATCH_UP_TIMEOUT).then_some(helper)
}
