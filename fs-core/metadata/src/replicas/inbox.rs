//! Answers the messages of other voters. Pings and polls do not wait for a shard's thread or its disk.

use super::{Group, Voter};
use crate::raft::Replica;
use crate::raft::wire::{self, Envelope, Position, Reply, Request};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::ShardId;

pub(super) async fn answer(voter: &Voter, message: &[u8]) -> Result<Reply, String> {
    let Envelope { from, to, request } = wire::decode(message)?;
    if to != voter.id || from == voter.id {
        return Err(format!("voter {} received a message from voter {from} for voter {to}", voter.id));
    }
    let (generation, index, request) = match request {
        Request::InGroup { generation, index, request } => {
            (generation, index, wire::decode::<Request>(&request)?)
        }
        request => (0, 0, request),
    };
    if !request.has_valid_term() {
        return Err("malformed Raft message: impossible term".to_owned());
    }
    // While it hands over, a closing voter still votes.
    if let Some(reason) = voter.stop_reason() {
        return Err(reason.to_string());
    }
    let addressed = || {
        let group = voter
            .groups
            .borrow()
            .iter()
            .find(|group| (group.generation, group.index) == (generation, index))
            .cloned();
        group.ok_or_else(|| {
            format!("voter {} does not run the shard groups of generation {generation}", voter.id)
        })
    };
    // A voter that joins is bound from its first entry on, before the leader counts it for the lease.
    let promise_leader = |shard: ShardId, term: u64| {
        if let Ok(Some(group)) = anchored_by(voter, shard) {
            group.promises.lock().promise(term, voter.now());
        }
    };
    let reply = match request {
        Request::Ping { term } => {
            let group = addressed()?;
            let own = group.anchor().term();
            let granted = term >= own && group.promises.lock().promise(term, voter.now());
            Ok(Reply::Answer { granted, term: own })
        }
        Request::Release { term, succeed } => {
            let group = addressed()?;
            let (own, mut promises) = (group.anchor().term(), group.promises.lock());
            promises.release(term, !succeed, voter.now());
            promises.is_successor |= succeed && term >= promises.term;
            group.changed.notify_one();
            Ok(Reply::Answer { granted: false, term: own })
        }
        Request::Poll { last, released } => {
            voter.replicas().for_each(|replica| replica.note_candidate(from));
            let group = addressed()?;
            let anchor = group.anchor();
            let (own, is_current) = (anchor.term(), last >= anchor.last() && anchor.is_covered_by(last));
            let mut promises = group.promises.lock();
            promises.release(released, true, voter.now());
            let granted = is_current && !promises.is_frozen && promises.may_vote(voter.now());
            Ok(Reply::Answer { granted, term: own })
        }
        Request::Survey | Request::SurveyWithVoters if voter.is_leaving.load(Ordering::SeqCst) => {
            return Err(format!("voter {} is leaving", voter.id));
        }
        Request::Survey => {
            Ok(Reply::Survey(voter.replicas().map(|replica| replica.voting_state()).collect()))
        }
        Request::SurveyWithVoters => {
            let logged = try_join_all(voter.replicas().map(|replica| replica.logged_voters())).await;
            let states = voter.replicas().map(|replica| replica.voting_state());
            logged.map(|logged| Reply::SurveyWithVoters(states.zip(logged).collect()))
        }
        Request::Campaign { shard, term } => {
            let (_same_groups, replica) = (voter.voting.read().await, replica(voter, shard)?);
            if anchored_by(voter, shard)?.is_some() || replica.term() != term {
                return Ok(Reply::Conflict);
            }
            replica.campaign().await.map(|_| Reply::Done)
        }
        Request::Vote { shard, term, last } => return vote(voter, from, shard, term, last).await,
        Request::Append { shard, append } => {
            promise_leader(shard, append.term);
            replica(voter, shard)?.on_append(from, append).await
        }
        Request::Snapshot { shard, step } => {
            promise_leader(shard, step.term);
            replica(voter, shard)?.on_snapshot(from, step).await
        }
        // It cannot take over, even if the damage is in another shard.
        Request::Compare { .. } if voter.replicas().any(|replica| replica.is_damaged()) => {
            return Err(format!("voter {} is about to be replaced", voter.id));
        }
        Request::Compare { shard, index, batch } => replica(voter, shard)?.on_compare(index, batch).await,
        Request::Offer { .. } | Request::Reserved | Request::End { .. } | Request::InGroup { .. } => {
            return Err("malformed Raft message: unknown request".to_owned());
        }
    };
    reply.map_err(|error| error.to_string())
}

fn replica(voter: &Voter, shard: ShardId) -> Result<&Arc<Replica>, String> {
    let found = voter.replicas().find(|replica| replica.shard == shard);
    found.ok_or_else(|| format!("voter {} has no shard {}", voter.id, shard.0))
}

/// The group whose anchor is `shard`. Fails while the voter has no groups, and so may vote in no shard.
fn anchored_by(voter: &Voter, shard: ShardId) -> Result<Option<Arc<Group>>, String> {
    let groups = voter.groups.borrow();
    if groups.is_empty() {
        return Err(format!("voter {} is starting", voter.id));
    }
    Ok(groups.iter().find(|group| group.anchor().shard == shard).cloned())
}

async fn vote(
    voter: &Voter,
    from: u64,
    shard: ShardId,
    term: u64,
    last: Option<Position>,
) -> Result<Reply, String> {
    let _same_groups = voter.voting.read().await;
    let group = anchored_by(voter, shard)?;
    let leases_bind = || Err("a leader holds the lease".to_owned());
    if group.as_ref().is_some_and(|group| !group.promises.lock().may_vote(voter.now())) {
        return leases_bind();
    }
    let reply = replica(voter, shard)?.on_vote(from, term, last).await.map_err(|error| error.to_string())?;
    let is_granted = matches!(reply, Reply::Vote { granted: true, .. });
    if is_granted && group.is_some_and(|group| !group.promises.lock().voted(term, voter.now())) {
        return leases_bind();
    }
    Ok(reply)
}
