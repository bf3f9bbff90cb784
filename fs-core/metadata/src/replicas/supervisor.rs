//! A group's timers: renews the lease, ends tenures and hands over the anchor. It never waits for a disk.

use super::lease::{LEASE, Lease};
use super::stalls::{FollowerWatch, Stall, WriteWatch};
use super::{Group, Leadership, election, gather};
use crate::raft::wire::{Reply, Request};
use crate::sim::ReplicationBug;
use env::SpawnIn;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

/// How often the leader pings.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A leader that has had no lease for this long gives up its term.
const LEASE_LOST: Duration = Duration::from_secs(5);

/// A voter resigns early for its slow disk or link at most this often, so that a group does not circle among slow nodes.
const SLOW_NODE_INTERVAL: Duration = Duration::from_secs(60);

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
    gathering: Option<JoinHandle<()>>,
    writes: WriteWatch,
}

struct Supervisor {
    group: Arc<Group>,
    leader: Option<Leader>,
    pings: JoinSet<Pong>,
    /// The peers whose last ping failed.
    silent: BTreeSet<u64>,
    /// Sends Raft heartbeats.
    heartbeats: Option<JoinHandle<()>>,
    /// Until then it does not resign early for its slow disk or link.
    tolerant_until: Duration,
}

/// Returns when the group is dissolved or the set stops. This voter then has no tenure and no lease in it.
pub(super) async fn run(group: Arc<Group>) {
    let mut elections = JoinSet::new();
    elections.spawn_boxed(election::run(group.clone()));
    let mut supervisor = Supervisor {
        group: group.clone(),
        leader: None,
        pings: JoinSet::new(),
        silent: BTreeSet::new(),
        heartbeats: None,
        tolerant_until: Duration::ZERO,
    };
    supervisor.serve().await;
    if group.dissolved.is_set() {
        supervisor.resign("the shards are being regrouped");
        // Releases the other voters' promises.
        supervisor.ping();
        supervisor.pings.detach_all();
    } else {
        supervisor.hand_over().await;
    }
    elections.shutdown().await;
}

impl Supervisor {
    /// Returns when the group is dissolved, the set is closed or a shard has failed.
    async fn serve(&mut self) {
        let group = self.group.clone();
        let mut tick = Instant::now();
        while group.voter.stop_reason().is_none() {
            let is_tick = tokio::select! {
                biased;
                () = group.voter.closing.wait() => return,
                () = group.dissolved.wait() => return,
                () = sleep_until(tick) => true,
                Some(Ok(pong)) = self.pings.join_next() => {
                    self.on_pong(pong);
                    false
                }
                () = group.changed.notified() => false,
            };
            let is_elected = self.follow_anchor();
            if is_tick || is_elected {
                tick = env::ticks::next(PING_INTERVAL);
                if let Some(error) = group.shards.iter().find_map(|it| it.shard.failure()) {
                    return group.voter.stop(error);
                }
                FollowerWatch::check(&group);
                self.check_health();
                self.ping();
            }
            self.publish();
        }
    }

    /// Keeps `leader` in step with Raft. Returns whether this voter has just been elected.
    fn follow_anchor(&mut self) -> bool {
        let leading = self.group.anchor().leading();
        if leading == self.leader.as_ref().map(|leader| leader.term) {
            return false;
        }
        debug_assert!(self.leader.iter().zip(leading).all(|(old, term)| term > old.term), "an old term");
        self.resign("another voter has started a later term");
        self.group.answered.lock().clear();
        self.leader = leading.map(|term| self.new_leader(term));
        leading.is_some()
    }

    fn new_leader(&self, term: u64) -> Leader {
        tracing::info!(
            voter = self.group.voter.id,
            group = self.group.index,
            term,
            "elected leader of the metadata shards"
        );
        Leader {
            term,
            since: self.group.now(),
            lease: Arc::default(),
            promised: BTreeMap::new(),
            has_resigned: false,
            gathering: None,
            writes: WriteWatch::default(),
        }
    }

    /// Gives up the lease. The tenure ends before any voter is freed from its promise.
    fn resign(&mut self, why: &str) {
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.has_resigned) else { return };
        tracing::info!(
            voter = self.group.voter.id,
            group = self.group.index,
            term = leader.term,
            why,
            "giving up the leadership"
        );
        leader.has_resigned = true;
        leader.lease.revoke();
        leader.gathering.take().inspect(|task| task.abort());
        self.group.leadership.send_replace(None);
        self.group.end_tenure(why);
        // A successor needs every entry.
        self.group.replicas().for_each(|replica| replica.flush_appends());
        self.group.promises.lock().release_self(leader.term);
    }

    /// Resigns, and asks the most current live voter to take over, one of `preferred` if possible. Returns
    /// whether there is such a voter.
    fn resign_for_successor(&mut self, why: &str, preferred: &BTreeSet<u64>) -> bool {
        self.resign(why);
        let (group, Some(leader)) = (&self.group, &self.leader) else { return false };
        let members = group.anchor().members();
        let lag = |peer| group.replicas().map(|it| it.lag(peer).unwrap_or(u32::MAX.into())).sum::<u64>();
        let candidates = group.live_peers().into_iter().filter(|peer| members.is_voter(*peer));
        let rank = |peer: &u64| (self.silent.contains(peer), !preferred.contains(peer), lag(*peer));
        let Some(successor) = candidates.min_by_key(rank) else { return false };
        let term = leader.term;
        self.send(successor, term, Request::Release { term, succeed: true });
        true
    }

    /// Resigns if this voter cannot do its work as leader.
    fn check_health(&mut self) {
        let (group, now) = (&self.group, self.group.now());
        let Some(leader) = &mut self.leader else { return };
        if group.anchor().members().voters() == BTreeSet::from([group.voter.id]) {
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
        if group.replicas().any(|replica| replica.is_damaged()) {
            let intact: BTreeSet<u64> =
                group.replicas().filter_map(|replica| replica.intact_peer()).collect();
            self.resign_for_successor("this node's metadata store is damaged", &intact);
            return;
        }
        let has_lost_lease = now > leader.lease.until().max(leader.since) + LEASE_LOST;
        let why = match leader.writes.check(group) {
            _ if has_lost_lease => "no quorum of voters answers",
            Some(Stall::Unexplained) => "a log entry cannot be committed",
            Some(Stall::Blocked) => "no log entry of this node reaches the other voters",
            Some(stall) if now >= self.tolerant_until => {
                self.tolerant_until = now + SLOW_NODE_INTERVAL;
                match stall {
                    Stall::OwnDisk => "the disk under this node's metadata does not answer",
                    _ => "a log entry does not reach the other voters",
                }
            }
            _ => return,
        };
        self.resign_for_successor(why, &BTreeSet::new());
    }

    fn ping(&mut self) {
        let Some(Leader { term, has_resigned, .. }) = self.leader else { return };
        let mut peers: BTreeSet<u64> =
            self.group.replicas().flat_map(|replica| replica.members().nodes).collect();
        self.group.answered.lock().retain(|peer, _| peers.contains(peer));
        peers.remove(&self.group.voter.id);
        for peer in peers {
            // Its appends would otherwise keep the followers bound, even where their replies are lost.
            let request =
                if has_resigned { Request::Release { term, succeed: false } } else { Request::Ping { term } };
            self.send(peer, term, request);
        }
        self.renew(self.group.now());
    }

    fn send(&mut self, peer: u64, term: u64, request: Request) {
        let (call, sent) = (self.group.call(peer, request), self.group.now());
        self.pings.spawn_boxed(async move { Pong { peer, term, sent, reply: call.await } });
    }

    fn on_pong(&mut self, Pong { peer, term, sent, reply }: Pong) {
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.term == term) else { return };
        let Ok(Reply::Answer { granted, term: peer_term }) = reply else {
            let is_latest = self.group.answered.lock().get(&peer).is_none_or(|answered| *answered < sent);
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
        raise(&mut self.group.answered.lock());
        if granted {
            raise(&mut leader.promised);
            self.renew(sent);
        }
        let has_returned = self.silent.remove(&peer);
        if has_returned {
            tracing::info!(peer, "a metadata voter answers again");
            self.group.voter.peers.retry_now();
        }
        // Idle shards send nothing. A restarted follower must learn what is committed, and a deposed leader
        // that it is.
        if (has_returned || peer_term > term) && self.heartbeats.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let group = self.group.clone();
            self.heartbeats = Some(env::spawn(async move {
                join_all(group.replicas().map(|replica| replica.heartbeat())).await;
            }));
        }
    }

    /// Extends the lease if a quorum has accepted pings that were sent at `sent` or later.
    fn renew(&self, sent: Duration) {
        let group = &self.group;
        let Some(leader) = self.leader.as_ref().filter(|leader| !leader.has_resigned) else { return };
        let until =
            sent + if group.voter.peers.bug == Some(ReplicationBug::Lease) { 4 * LEASE } else { LEASE };
        let has_promised =
            |id| id == group.voter.id || leader.promised.get(&id).is_some_and(|at| *at >= sent);
        if group.anchor().members().is_quorum(has_promised)
            && group.promises.lock().promise_self(leader.term, until)
        {
            leader.lease.extend(until);
        }
    }

    /// Ends a tenure that has lost a shard, starts gathering, and shows whether a tenure can begin.
    fn publish(&mut self) {
        let group = self.group.clone();
        let successors = group.successors.lock().take();
        if let Some((term, successors)) = successors
            && self.leader.as_ref().is_some_and(|leader| leader.term == term)
        {
            self.resign_for_successor("another voter is to lead", &successors);
        }
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.has_resigned) else { return };
        let terms: Option<Arc<[u64]>> = group.replicas().map(|replica| replica.leading()).collect();
        let terms = terms.filter(|terms| terms[0] == leader.term);
        let has_lease = group.now() < leader.lease.until();
        if terms.is_none() && has_lease && leader.gathering.as_ref().is_none_or(JoinHandle::is_finished) {
            leader.gathering = Some(env::spawn(gather::run(group.clone(), leader.term)));
        }
        let published = group.leadership.borrow().as_ref().map(|leadership| leadership.terms.clone());
        if published != terms {
            // First, so that a tenure that begins now either sees the change or is ended by it.
            group.leadership.send_replace(None);
            group.end_tenure("the leader of a shard has changed");
            let lease = leader.lease.clone();
            group.leadership.send_replace(terms.map(|terms| Leadership { terms, lease }));
        }
    }

    /// Resigns and waits for a bounded time until another voter leads.
    async fn hand_over(&mut self) {
        let Some(Leader { term, .. }) = self.leader else { return };
        if !self.resign_for_successor("this voter is stopping", &BTreeSet::new()) {
            return;
        }
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        // A voter that has failed takes no pings: it only waits until its request is delivered.
        let has_failed = self.group.voter.stop_reason().is_some();
        while Instant::now() < deadline && self.group.promises.lock().promised_term() <= term {
            while self.pings.try_join_next().is_some() {}
            if has_failed && self.pings.is_empty() {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}
