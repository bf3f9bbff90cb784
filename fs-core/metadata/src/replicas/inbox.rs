//! Answers the messages of other voters. Pings and polls do not wait for a shard's thread or its disk.

use super::{Voter, sharing, sublease};
use crate::raft::wire::{self, Envelope, Reply, Request};
use types::ShardId;

pub(super) async fn answer(voter: &Voter, message: &[u8]) -> Result<Reply, String> {
    let Envelope { from, to, request } = wire::decode(message)?;
    if to != voter.id || from == voter.id {
        return Err(format!("voter {} received a message from voter {from} for voter {to}", voter.id));
    }
    if !request.has_valid_term() {
        return Err("malformed Raft message: impossible term".to_owned());
    }
    // While it hands over, a closing voter still votes.
    if let Some(reason) = voter.stop_reason() {
        return Err(reason.to_string());
    }
    let anchor = voter.anchor();
    let replica = |shard: ShardId| match voter.position(shard) {
        Some(position) => Ok(&voter.groups[position].replica),
        None => Err(format!("voter {} has no shard {}", voter.id, shard.0)),
    };
    // A voter that joins is bound from its first entry on, before the leader counts it for the lease.
    let promise_leader = |shard: ShardId, term: u64| {
        if shard == anchor.shard {
            voter.promises.lock().promise(term, voter.now());
        }
    };
    let leases_bind = || Err("a leader holds the lease".to_owned());
    let reply = match request {
        Request::Ping { term } => {
            let (own, mut promises) = (anchor.term(), voter.promises.lock());
            let granted = term >= own && promises.promise(term, voter.now());
            Ok(Reply::Answer { granted, term: own })
        }
        Request::Release { term, succeed } => {
            let (own, mut promises) = (anchor.term(), voter.promises.lock());
            promises.release(term, !succeed, voter.now());
            promises.is_successor |= succeed && term >= promises.term;
            voter.changed.notify_one();
            Ok(Reply::Answer { granted: false, term: own })
        }
        Request::Poll { last, released } => {
            let (own, is_current) = (anchor.term(), last >= anchor.last() && anchor.is_covered_by(last));
            let mut promises = voter.promises.lock();
            promises.release(released, true, voter.now());
            Ok(Reply::Answer { granted: is_current && promises.may_vote(voter.now()), term: own })
        }
        Request::Survey => {
            Ok(Reply::Survey(voter.replicas().map(|replica| replica.voting_state()).collect()))
        }
        Request::Campaign { shard, term } => match replica(shard)? {
            replica if shard != anchor.shard && replica.term() == term => {
                replica.campaign().await.map(|_| Reply::Done)
            }
            _ => Ok(Reply::Conflict),
        },
        Request::Vote { shard, term, last } if shard == anchor.shard => {
            if !voter.promises.lock().may_vote(voter.now()) {
                return leases_bind();
            }
            let reply = anchor.on_vote(from, term, last).await;
            let is_granted = matches!(reply, Ok(Reply::Vote { granted: true, .. }));
            if is_granted && !voter.promises.lock().voted(term, voter.now()) {
                return leases_bind();
            }
            reply
        }
        Request::Vote { shard, term, last } => replica(shard)?.on_vote(from, term, last).await,
        Request::Append { shard, append } => {
            promise_leader(shard, append.term);
            replica(shard)?.on_append(from, append).await
        }
        Request::Snapshot { shard, step } => {
            promise_leader(shard, step.term);
            replica(shard)?.on_snapshot(from, step).await
        }
        Request::Offer { id, shards, note } => Ok(sublease::on_offer(voter, from, id, &shards, note)),
        Request::Renew(renewal) => Ok(sharing::on_renew(voter, from, renewal)),
        Request::End { id, blamed } => {
            sharing::on_end(voter, id, blamed);
            sublease::on_end(voter, id);
            Ok(Reply::Done)
        }
    };
    reply.map_err(|error| error.to_string())
}
