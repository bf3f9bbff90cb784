//! A member's part of a shared tenure: it accepts the offer, wins its shards, and renews its sub-lease.

use super::election::election_timeout;
use super::lease::LEASE;
use super::sharing::TICK;
use super::supervisor::{LEASE_LOST, WriteWatch};
use super::tenure::{Beginning, Grant};
use super::{Tenure, Voter, membership, once_set};
use crate::MetadataError;
use crate::raft::Replica;
use crate::raft::wire::{Renewal, Reply, Request, TenureId};
use bytes::Bytes;
use env::{SpawnIn, SpawnOn};
use futures_util::future::{join_all, try_join_all};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use types::ShardId;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The offers that this voter has received.
#[derive(Default)]
pub(super) struct Offers {
    /// No tenure up to this one is accepted any more.
    latest: TenureId,
    /// The latest offer, and whether it has been accepted.
    last: Option<(Offer, bool)>,
}

#[derive(Clone)]
pub(super) struct Offer {
    id: TenureId,
    leader: u64,
    /// It has no terms yet.
    grant: Grant,
}

pub(super) fn on_offer(voter: &Voter, leader: u64, id: TenureId, shards: &[ShardId], note: Bytes) -> Reply {
    let positions: Option<BTreeSet<usize>> =
        shards.iter().map(|shard| voter.position(*shard).filter(|position| *position > 0)).collect();
    let Some(positions) = positions.filter(|positions| !positions.is_empty()) else {
        return Reply::Error(format!("voter {} cannot have the shards {shards:?}", voter.id));
    };
    let mut offers = voter.offers.lock();
    if id <= offers.latest || id.term < voter.anchor().term() {
        return Reply::Conflict;
    }
    offers.latest = id;
    let offer = Offer { id, leader, grant: Grant::of_member(positions, note) };
    if let Some((earlier, _)) = offers.last.replace((offer, false)) {
        earlier.grant.end("a later tenure begins");
    }
    voter.offered.notify_one();
    Reply::Done
}

/// The leader has ended the tenure. Afterwards this voter never uses a sub-lease of it.
pub(super) fn on_end(voter: &Voter, id: TenureId) {
    let mut offers = voter.offers.lock();
    offers.latest = offers.latest.max(id);
    if let Some((offer, _)) = offers.last.as_ref().filter(|(offer, _)| offer.id == id) {
        offer.grant.end("the first owner has ended it");
    }
}

/// Waits for an offer that has not been accepted. Cancel-safe.
pub(super) async fn next_offer(voter: &Voter) -> Offer {
    loop {
        if let Some((offer, is_accepted @ false)) = &mut voter.offers.lock().last {
            *is_accepted = true;
            return offer.clone();
        }
        voter.offered.notified().await;
    }
}

/// Begins this voter's part of the tenure; `None` if it ends before that.
pub(super) async fn accept(voter: &Arc<Voter>, offer: Offer) -> Option<Tenure> {
    let mut beginning = Beginning::of(&offer.grant);
    let is_ready = Arc::new(AtomicBool::new(false));
    voter.runtime.spawn_boxed(renew(voter.clone(), offer.clone(), is_ready.clone()));
    let begin = async {
        let grant = &offer.grant;
        let terms = voter.replicas().enumerate().map(|(position, replica)| async move {
            if grant.leads(position) { win(voter, grant, replica).await } else { Ok(0) }
        });
        let grant = grant.with_terms(try_join_all(terms).await?);
        *voter.tenure.lock() = Some(grant.clone());
        let tenure = Tenure { voter: voter.clone(), grant };
        tenure.pass_barrier().await?;
        Ok::<_, MetadataError>(tenure)
    };
    let tenure = tokio::select! {
        biased;
        () = offer.grant.ended() => None,
        _ = once_set(&voter.leadership) => None,
        begun = begin => begun.ok(),
    }?;
    beginning.complete();
    is_ready.store(true, Ordering::Relaxed);
    Some(tenure)
}

/// Campaigns until this voter leads the shard, and returns the term.
async fn win(voter: &Voter, grant: &Grant, replica: &Replica) -> Result<u64, MetadataError> {
    let (mut attempts, mut next) = (0, Instant::now());
    loop {
        if let Some(term) = replica.leading() {
            return Ok(term);
        }
        // Without a sub-lease it might depose the leader of a later tenure.
        if Instant::now() >= next && voter.now() < grant.lease().until() {
            replica.campaign().await?;
            attempts += 1;
            next = Instant::now() + election_timeout(attempts);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Renews the sub-lease until the tenure ends, and then tells the leader.
async fn renew(voter: Arc<Voter>, Offer { id, leader, grant }: Offer, is_ready: Arc<AtomicBool>) {
    let since = voter.now();
    let (mut calls, mut heartbeats, mut tick) = (JoinSet::new(), JoinSet::new(), Instant::now());
    let (mut writes, mut known_returns) = (WriteWatch::default(), None);
    loop {
        tokio::select! {
            biased;
            () = grant.ended() => break,
            Some(Ok((sent, reply))) = calls.join_next() => match reply {
                Ok(Reply::Sublease { duration, returns }) => {
                    grant.lease().extend(sent + LEASE.min(duration));
                    // Only the leader's pings notice that a voter is back. Idle shards would not send to it.
                    if known_returns.replace(returns).is_some_and(|known| known != returns) {
                        voter.peers.retry_now();
                        while heartbeats.try_join_next().is_some() {}
                        let voter = voter.clone();
                        heartbeats.spawn_boxed(async move {
                            join_all(voter.replicas().map(|replica| replica.heartbeat())).await;
                        });
                    }
                }
                Ok(Reply::Conflict) => grant.end("the first owner has ended it"),
                _ => {}
            },
            () = sleep_until(tick) => {
                tick = Instant::now() + TICK;
                let sent = voter.now();
                if sent > grant.lease().until().max(since) + LEASE_LOST {
                    grant.end("the first owner grants no lease");
                } else if voter.anchor().term() > id.term {
                    grant.end("the first owner is deposed");
                } else if writes.is_stalled(&voter, sent) {
                    grant.end_blaming(Some(voter.id), "a log entry cannot be committed");
                }
                let caught_up = is_ready.load(Ordering::Relaxed).then(|| {
                    let nodes = voter.anchor().members().nodes;
                    membership::caught_up(&voter, nodes, |position| grant.leads(position))
                });
                let request = Request::Renew(Renewal { id, acceptance: since, caught_up });
                let peers = voter.peers.clone();
                calls.spawn_boxed(async move { (sent, peers.call(leader, request).await) });
            }
        }
    }
    // If this is lost, the leader notices the silence.
    let _ = voter.peers.call(leader, Request::End { id, blamed: grant.blamed() }).await;
}
