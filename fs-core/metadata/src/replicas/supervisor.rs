//! The replica set's own thread: renews the lease, ends tenures, hands over the anchor and closes the shards.
//! It never waits for a disk before it closes.

use super::lease::{LEASE, Lease};
use super::{Leadership, Voter, election, gaps, gather, sharing};
use crate::MetadataError;
use crate::raft::wire::{Reply, Request};
use crate::sim::ReplicationBug;
use env::SpawnIn;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

/// How often the leader pings.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A leader that has had no lease for this long gives up its term.
pub(super) const LEASE_LOST: Duration = Duration::from_secs(5);

/// A leader that cannot commit an entry for this long gives up its term: its disk may hang while its pings
/// still get through.
const WRITE_STALLED: Duration = Duration::from_secs(30);

/// How long a closing leader waits for its successor.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The outcome of a ping or a release.
struct Pong {
    peer: u64,
    term: u64,
    sent: Duration,
    reply: io::Result<Reply>,
}

/// This voter as the anchor's leader in one term.
struct Leader {
    term: u64,
    since: Duration,
    lease: Arc<Lease>,
    /// The send time of the last ping that each peer accepted.
    promised: BTreeMap<u64, Duration>,
    /// It has given up the lease, and waits for another voter to depose it.
    has_resigned: bool,
    /// After that, no member has a sub-lease any more, and the voters may forget their promises.
    has_released: bool,
    /// The voter that is to be asked to take over then.
    successor: Option<u64>,
    gathering: Option<JoinHandle<()>>,
    writes: WriteWatch,
}

/// For each shard, the write in flight and when it was first seen.
#[derive(Default)]
pub(super) struct WriteWatch(Vec<Option<(u64, Duration)>>);

impl WriteWatch {
    /// Whether one write has been in flight in all calls for [`WRITE_STALLED`].
    pub(super) fn is_stalled(&mut self, voter: &Voter, now: Duration) -> bool {
        self.0.resize(voter.groups.len(), None);
        for (seen, replica) in self.0.iter_mut().zip(voter.replicas()) {
            let in_flight = replica.write_in_flight();
            *seen =
                in_flight.map(|write| seen.filter(|(earlier, _)| *earlier == write).unwrap_or((write, now)));
        }
        self.0.iter().flatten().any(|(_, since)| now > *since + WRITE_STALLED)
    }
}

struct Supervisor {
    voter: Arc<Voter>,
    leader: Option<Leader>,
    pings: JoinSet<Pong>,
    /// The peers whose last ping failed.
    silent: BTreeSet<u64>,
    /// Sends Raft heartbeats.
    heartbeats: Option<JoinHandle<()>>,
}

/// Wakes all waiters of the set, also if the supervisor panics.
struct Exit(Arc<Voter>);

impl Drop for Exit {
    fn drop(&mut self) {
        let reason = MetadataError::Stopped("the replica set's thread has ended".to_owned());
        self.0.stop(reason.clone());
        self.0.end_tenure("the replica set has stopped");
        self.0.closed.send_modify(|closed| *closed = closed.take().or(Some(Err(reason))));
    }
}

pub(super) async fn run(voter: Arc<Voter>) {
    let _exit = Exit(voter.clone());
    let mut tasks = JoinSet::new();
    tasks.spawn_boxed(election::run(voter.clone()));
    tasks.spawn_boxed(gaps::run(voter.clone()));
    for position in 0..voter.groups.len() {
        let voter = voter.clone();
        tasks.spawn_boxed(async move {
            let group = &voter.groups[position];
            let reason = group.replica.watch(|| voter.changed.notify_one()).await;
            voter.stop(group.shard.failure().unwrap_or(reason));
        });
    }
    let (pings, silent) = (JoinSet::new(), BTreeSet::new());
    let mut supervisor = Supervisor { voter: voter.clone(), leader: None, pings, silent, heartbeats: None };
    supervisor.serve().await;
    supervisor.hand_over().await;
    voter.stop(MetadataError::Closed);
    voter.end_tenure("the replica set has stopped");
    drop(supervisor);
    tasks.shutdown().await;
    let closed = join_all(voter.groups.iter().map(|group| group.shard.close())).await;
    voter.closed.send_replace(Some(closed.into_iter().collect()));
}

impl Supervisor {
    /// Returns when the set is closed or a shard has failed.
    async fn serve(&mut self) {
        let voter = self.voter.clone();
        let mut tick = Instant::now();
        while voter.stop_reason().is_none() {
            let is_tick = tokio::select! {
                biased;
                () = voter.closing.wait() => return,
                () = sleep_until(tick) => true,
                Some(Ok(pong)) = self.pings.join_next() => {
                    self.on_pong(pong);
                    false
                }
                () = voter.changed.notified() => false,
            };
            let is_elected = self.follow_anchor();
            self.release();
            if is_tick || is_elected {
                tick = Instant::now() + PING_INTERVAL;
                if let Some(error) = voter.groups.iter().find_map(|group| group.shard.failure()) {
                    return voter.stop(error);
                }
                self.check_health();
                self.ping();
            }
            self.publish();
        }
    }

    /// Keeps `leader` in step with Raft. Returns whether this voter has just been elected.
    fn follow_anchor(&mut self) -> bool {
        let leading = self.voter.anchor().leading();
        if leading == self.leader.as_ref().map(|leader| leader.term) {
            return false;
        }
        self.resign("another voter has started a later term");
        self.voter.answered.lock().clear();
        self.leader = leading.map(|term| self.new_leader(term));
        leading.is_some()
    }

    fn new_leader(&self, term: u64) -> Leader {
        tracing::info!(voter = self.voter.id, term, "elected leader of the metadata shards");
        Leader {
            term,
            since: self.voter.now(),
            lease: Arc::default(),
            promised: BTreeMap::new(),
            has_resigned: false,
            has_released: false,
            successor: None,
            gathering: None,
            writes: WriteWatch::default(),
        }
    }

    /// Gives up the lease. The tenure ends before any voter is freed from its promise.
    fn resign(&mut self, why: &str) {
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.has_resigned) else { return };
        tracing::info!(voter = self.voter.id, term = leader.term, why, "giving up the leadership");
        leader.has_resigned = true;
        leader.lease.revoke();
        leader.gathering.take().inspect(|task| task.abort());
        self.voter.leadership.send_replace(None);
        self.voter.end_tenure(why);
        self.release();
    }

    /// Frees the voters from their promises to a leader that has resigned, once no member can serve any more.
    /// If it is deposed before that, the promises just expire.
    fn release(&mut self) {
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.has_resigned) else { return };
        if sharing::has_subleases(&self.voter) {
            return;
        }
        let (term, successor) = (leader.term, leader.successor.take());
        if !std::mem::replace(&mut leader.has_released, true) {
            self.voter.promises.lock().release_self(term);
        }
        if let Some(successor) = successor {
            self.send(successor, term, Request::Release { term, succeed: true });
        }
    }

    /// Resigns, and asks the most current live voter to take over, one of `preferred` if possible. Returns
    /// whether there is such a voter.
    fn resign_for_successor(&mut self, why: &str, preferred: &BTreeSet<u64>) -> bool {
        self.resign(why);
        let (voter, Some(leader)) = (&self.voter, &mut self.leader) else { return false };
        let members = voter.anchor().members();
        let lag = |peer| voter.replicas().map(|it| it.lag(peer).unwrap_or(u32::MAX.into())).sum::<u64>();
        let candidates = voter.live_peers().into_iter().filter(|peer| members.is_voter(*peer));
        let rank = |peer: &u64| (self.silent.contains(peer), !preferred.contains(peer), lag(*peer));
        let Some(successor) = candidates.min_by_key(rank) else { return false };
        leader.successor = Some(successor);
        self.release();
        true
    }

    /// Resigns if this voter cannot do its work as leader.
    fn check_health(&mut self) {
        let (voter, now) = (&self.voter, self.voter.now());
        let Some(leader) = &mut self.leader else { return };
        if voter.anchor().members().voters() == BTreeSet::from([voter.id]) {
            // No other voter can depose it, so it must go on.
            if leader.has_resigned {
                let term = leader.term;
                self.leader = Some(self.new_leader(term));
            }
            return;
        }
        if leader.has_resigned {
            return;
        }
        if now > leader.lease.until().max(leader.since) + LEASE_LOST {
            self.resign_for_successor("no quorum of voters answers", &BTreeSet::new());
        } else if leader.writes.is_stalled(voter, now) {
            self.resign_for_successor("a log entry cannot be committed", &BTreeSet::new());
        }
    }

    fn ping(&mut self) {
        let Some(Leader { term, has_resigned, has_released, .. }) = self.leader else { return };
        if has_resigned && !has_released {
            return;
        }
        let mut peers: BTreeSet<u64> =
            self.voter.replicas().flat_map(|replica| replica.members().nodes).collect();
        self.voter.answered.lock().retain(|peer, _| peers.contains(peer));
        peers.remove(&self.voter.id);
        for peer in peers {
            // Its appends would otherwise keep the followers bound, even where their replies are lost.
            let request =
                if has_resigned { Request::Release { term, succeed: false } } else { Request::Ping { term } };
            self.send(peer, term, request);
        }
        self.renew(self.voter.now());
    }

    fn send(&mut self, peer: u64, term: u64, request: Request) {
        let (peers, sent) = (self.voter.peers.clone(), self.voter.now());
        self.pings
            .spawn_boxed(async move { Pong { peer, term, sent, reply: peers.call(peer, request).await } });
    }

    fn on_pong(&mut self, Pong { peer, term, sent, reply }: Pong) {
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.term == term) else { return };
        let Ok(Reply::Answer { granted, term: peer_term }) = reply else {
            let is_latest = self.voter.answered.lock().get(&peer).is_none_or(|answered| *answered < sent);
            if is_latest && self.silent.insert(peer) {
                let error = reply.err().map_or("unexpected reply".to_owned(), |error| error.to_string());
                tracing::warn!(peer, error, "a metadata voter does not answer");
            }
            return;
        };
        let raise = |times: &mut BTreeMap<u64, Duration>| {
            let time = times.entry(peer).or_default();
            *time = sent.max(*time);
        };
        raise(&mut self.voter.answered.lock());
        if granted {
            raise(&mut leader.promised);
            self.renew(sent);
        }
        let has_returned = self.silent.remove(&peer);
        if has_returned {
            tracing::info!(peer, "a metadata voter answers again");
            self.voter.peers.retry_now();
            self.voter.returns.fetch_add(1, Ordering::Relaxed);
        }
        // Idle shards send nothing. A restarted follower must learn what is committed, and a deposed leader
        // that it is.
        if (has_returned || peer_term > term) && self.heartbeats.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let voter = self.voter.clone();
            self.heartbeats = Some(env::spawn(async move {
                join_all(voter.replicas().map(|replica| replica.heartbeat())).await;
            }));
        }
    }

    /// Extends the lease if a quorum has accepted pings that were sent at `sent` or later.
    fn renew(&self, sent: Duration) {
        let voter = &self.voter;
        let Some(leader) = self.leader.as_ref().filter(|leader| !leader.has_resigned) else { return };
        let until = sent + if voter.peers.bug == Some(ReplicationBug::Lease) { 4 * LEASE } else { LEASE };
        let has_promised = |id| id == voter.id || leader.promised.get(&id).is_some_and(|at| *at >= sent);
        if voter.anchor().members().is_quorum(has_promised)
            && voter.promises.lock().promise_self(leader.term, until)
        {
            leader.lease.extend(until);
        }
    }

    /// Ends a tenure that has lost a shard, starts gathering, and shows whether a tenure can begin.
    fn publish(&mut self) {
        let voter = self.voter.clone();
        let successors = voter.successors.lock().take();
        if let Some((term, successors)) = successors
            && self.leader.as_ref().is_some_and(|leader| leader.term == term)
        {
            self.resign_for_successor("another voter is to lead", &successors);
        }
        if self.keep_shared_tenure() {
            return;
        }
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.has_resigned) else { return };
        let terms: Option<Arc<[u64]>> = voter.replicas().map(|replica| replica.leading()).collect();
        let terms = terms.filter(|terms| terms[0] == leader.term);
        let has_lease = voter.now() < leader.lease.until();
        if terms.is_none() && has_lease && leader.gathering.as_ref().is_none_or(JoinHandle::is_finished) {
            leader.gathering = Some(env::spawn(gather::run(voter.clone(), leader.term)));
        }
        let published = voter.leadership.borrow().as_ref().map(|leadership| leadership.terms.clone());
        if published != terms {
            // First, so that a tenure that begins now either sees the change or is ended by it.
            voter.leadership.send_replace(None);
            voter.end_tenure("the leader of a shard has changed");
            let lease = leader.lease.clone();
            voter.leadership.send_replace(terms.map(|terms| Leadership { terms, lease }));
        }
    }

    /// Whether a shared tenure goes on. No shard is gathered meanwhile.
    fn keep_shared_tenure(&mut self) -> bool {
        let grant = self.voter.tenure.lock().clone();
        let Some(grant) = grant.filter(|grant| grant.is_shared() && !grant.has_ended()) else { return false };
        if !grant.is_intact(&self.voter) {
            grant.end("the leader of a shard has changed");
            return false;
        }
        self.leader.as_mut().and_then(|leader| leader.gathering.take()).inspect(|task| task.abort());
        self.voter.leadership.send_if_modified(|leadership| leadership.take().is_some());
        true
    }

    /// Resigns and waits for a bounded time until another voter leads.
    async fn hand_over(&mut self) {
        let Some(Leader { term, .. }) = self.leader else { return };
        if !self.resign_for_successor("this voter is stopping", &BTreeSet::new()) {
            return;
        }
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        // A voter that has failed takes no pings: it only waits until its request is delivered.
        let has_failed = self.voter.stop_reason().is_some();
        while Instant::now() < deadline && self.voter.promises.lock().promised_term() <= term {
            while self.pings.try_join_next().is_some() {}
            self.release();
            if has_failed && self.pings.is_empty() && !sharing::has_subleases(&self.voter) {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}
