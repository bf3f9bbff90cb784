//! Heartbeats between all nodes. They tell which nodes are up, spread new documents, and compare clocks.
//!
//! Each node judges for itself. Nothing that is safety-critical depends on that judgement.

use super::wire::{self, Heartbeat, HeartbeatReply, NodeReport, Put, PutReply};
use super::{ClusterNode, NodeError};
use bytes::Bytes;
use control::snapshot::Snapshot;
use control::topology::node_of_voter;
use env::{Clock, SpawnIn, SpawnOn, SystemClock, awake};
use fabric::{Access, FabricError, Handler, Link, Registration};
use frontend::Room;
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::Time;

const INTERVAL: Duration = Duration::from_millis(500);
/// A node that has not answered for so long is down.
const SILENCE: Duration = Duration::from_secs(3);
/// How often a heartbeat is padded.
const PADDING_INTERVAL: Duration = Duration::from_secs(2);
/// A slower reply says too little about the other's clock.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);
/// A clock that is further from the median of all is corrected. A fail-over takes longer than twice this, so
/// a new owner's time stamps are above its predecessor's.
const SKEW_MAX_US: i64 = 500_000;
const ROOMS: [Room; 4] = [Room::None, Room::Freeing, Room::Scarce, Room::Ample];

/// The other nodes, as far as they have been called.
#[derive(Default)]
pub(super) struct Peers {
    all: RwLock<BTreeMap<u32, Arc<Peer>>>,
    /// What the cluster's time is ahead of this node's clock.
    correction_us: Arc<AtomicI64>,
    /// How far the other voters that a majority needs are below [`Room::Ample`].
    shortage: AtomicU8,
    /// Notified when a member refuses this node as removed.
    removed: Notify,
}

pub(super) struct Peer {
    heartbeats: Link<Heartbeat, HeartbeatReply>,
    pub(super) control: Link<Put, PutReply>,
    seen: Mutex<Seen>,
}

struct Seen {
    /// The last reply, or the start of this process, on the clock that stops while the process is paused.
    at: Instant,
    /// The last reply to a padded heartbeat.
    padded_at: Option<Instant>,
    /// `None` after a failed call.
    report: Option<Arc<NodeReport>>,
    /// Why the last call failed.
    error: String,
    clock_offset_us: Option<i64>,
}

impl Peer {
    fn report(&self) -> Option<Arc<NodeReport>> {
        let seen = self.seen.lock();
        seen.report.clone().filter(|_| awake::now().saturating_duration_since(seen.at) < SILENCE)
    }
}

/// This node's clock, corrected if it is far from the other nodes'.
pub struct ClusterClock {
    own: SystemClock,
    correction_us: Arc<AtomicI64>,
}

impl Clock for ClusterClock {
    fn now(&self) -> Time {
        match self.correction_us.load(Ordering::Relaxed) {
            0 => self.own.now(),
            correction => {
                let us = micros(self.own.now()).saturating_add(correction);
                Time {
                    seconds: us.div_euclid(1_000_000),
                    nanoseconds: us.rem_euclid(1_000_000) as u32 * 1000,
                }
            }
        }
    }

    fn monotonic(&self) -> Duration {
        self.own.monotonic()
    }
}

fn micros(time: Time) -> i64 {
    time.seconds.saturating_mul(1_000_000).saturating_add(i64::from(time.nanoseconds / 1000))
}

/// The correction for a clock from which the others are `offsets` ahead.
fn correction(mut offsets: Vec<i64>) -> i64 {
    offsets.push(0);
    offsets.sort_unstable();
    let middles = [offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2]];
    let median = middles.into_iter().min_by_key(|offset| offset.unsigned_abs()).unwrap_or(0);
    if median.unsigned_abs() > SKEW_MAX_US.unsigned_abs() { median } else { 0 }
}

impl ClusterNode {
    /// The cluster's time.
    pub fn clock(&self) -> ClusterClock {
        ClusterClock { own: SystemClock::new(), correction_us: self.peers.correction_us.clone() }
    }

    /// Waits until a member reports that this node was removed, or that another machine runs as this node.
    /// Both are final. Cancel-safe.
    pub async fn removed(&self) -> NodeError {
        tokio::select! {
            biased;
            () = self.peers.removed.notified() => {}
            error = self.locator.displaced() => return error,
        }
        NodeError::Refused(format!(
            "node {} was removed from its cluster; to use this machine again, empty its data directory and join",
            self.id
        ))
    }

    /// Whether `node` answers this one.
    pub fn is_up(&self, node: u32) -> bool {
        node == self.id || self.peer(node).is_some_and(|peer| peer.report().is_some())
    }

    /// For how long `node` has not answered, counted at most from the start of this process.
    pub fn silence_of(&self, node: u32) -> Duration {
        let since = self.peer(node).map(|peer| peer.seen.lock().at);
        since.map_or(Duration::ZERO, |since| awake::now().saturating_duration_since(since))
    }

    /// The latest reports of the nodes that are up, this one included.
    pub fn reports(&self) -> BTreeMap<u32, Arc<NodeReport>> {
        let report = |id: u32| match id == self.id {
            true => Some(Arc::new(self.report())),
            false => self.peer(id)?.report(),
        };
        self.topology().members().filter_map(|node| Some((node.id, report(node.id)?))).collect()
    }

    /// Asks the nodes that are up for detailed reports.
    #[env::boxed]
    pub async fn detailed_reports(&self) -> BTreeMap<u32, Arc<NodeReport>> {
        let ask = |id: u32| async move {
            let report = match id == self.id {
                true => Arc::new(self.detailed_report().await),
                false => self.heartbeat(id, None, true).await?,
            };
            Some((id, report))
        };
        join_all(self.reports().into_keys().map(ask)).await.into_iter().flatten().collect()
    }

    /// The node that claims to be the owner under the highest epoch.
    pub fn owner(&self) -> Option<u32> {
        let claims = self.reports().into_iter().filter(|(_, report)| report.owner_epoch > 0);
        claims.max_by_key(|(_, report)| report.owner_epoch).map(|(id, _)| id)
    }

    /// The changes that the free metadata space of this voter and of a majority allows.
    pub fn metadata_room(&self) -> Room {
        let of_peers = ROOMS[ROOMS.len() - 1 - usize::from(self.peers.shortage.load(Ordering::Relaxed))];
        self.headrooms.status().room.min(of_peers)
    }

    /// The changes that the free metadata space of `node` allows; `None` if it is down.
    pub(super) fn room_of(&self, node: u32) -> Option<Room> {
        match node == self.id {
            true => Some(self.headrooms.status().room),
            false => ROOMS.get(usize::from(self.peer(node)?.report()?.room)).copied(),
        }
    }

    /// Exchanges documents with all nodes that are up, in both directions.
    #[env::boxed]
    pub async fn exchange_documents(&self) {
        let snapshot = self.snapshot.read().clone();
        let others = self.reports().into_keys().filter(|id| *id != self.id);
        join_all(others.map(|id| self.heartbeat(id, Some(Snapshot::clone(&snapshot)), false))).await;
    }

    /// The revision of this node's documents.
    pub(super) fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Asks `node` for its documents until this node has those of `revision`.
    pub(super) async fn fetch_documents(&self, node: u32, revision: u64) {
        while self.revision() < revision {
            if self.heartbeat(node, None, false).await.is_none() || self.revision() < revision {
                tokio::time::sleep(INTERVAL / 10).await;
            }
        }
    }

    /// The links to another node; `None` for this one and for unknown ones.
    pub(super) fn peer(&self, id: u32) -> Option<Arc<Peer>> {
        if id == self.id { None } else { self.links(id) }
    }

    /// The links to any node, this one included.
    pub(super) fn links(&self, id: u32) -> Option<Arc<Peer>> {
        if let Some(peer) = self.peers.all.read().get(&id) {
            return Some(peer.clone());
        }
        let address = self.address_of(id)?;
        let peer = Peer {
            heartbeats: Link::new(address.clone(), wire::NODE_SERVICE.to_owned(), wire::limits()),
            control: Link::new(address, wire::CONTROL_SERVICE.to_owned(), wire::limits()),
            seen: Mutex::new(Seen {
                at: awake::now(),
                padded_at: None,
                report: None,
                error: String::new(),
                clock_offset_us: None,
            }),
        };
        Some(self.peers.all.write().entry(id).or_insert(Arc::new(peer)).clone())
    }

    fn report(&self) -> NodeReport {
        let (space, mut drives) = (self.headrooms.status(), self.local.reports());
        drives.iter_mut().for_each(|drive| drive.can_vote &= self.roles.compute);
        NodeReport {
            run: self.run,
            owner_epoch: self.owner_epoch.load(Ordering::Acquire),
            failed_voter: self.local.failed_voter(),
            drives,
            room: ROOMS.iter().take_while(|room| **room != space.room).count() as u8,
            metadata_left: space.left,
        }
    }

    async fn detailed_report(&self) -> NodeReport {
        // A hung drive must not make the node look down.
        let (mut report, deadline) = (self.report(), Instant::now() + SILENCE / 3);
        for drive in report.drives.iter_mut().filter(|drive| drive.stat.is_ok()) {
            let path = std::path::PathBuf::from(&drive.path);
            let measuring = self.blocking(move || drive::footprint::metadata_bytes(&path));
            if let Ok(Ok(Ok(bytes))) = tokio::time::timeout_at(deadline, measuring).await {
                drive.metadata_bytes = bytes;
            }
        }
        report
    }

    async fn heartbeat(&self, id: u32, push: Option<Snapshot>, detailed: bool) -> Option<Arc<NodeReport>> {
        let peer = self.peer(id)?;
        let heartbeat = Heartbeat { revision: *self.revision.borrow(), push, detailed };
        let (sent, link) = (Instant::now(), peer.clone());
        let is_padded = self.cluster_version() >= namespace::VERSION_7
            && peer.seen.lock().padded_at.is_none_or(|at| at.elapsed() >= PADDING_INTERVAL);
        let padding = Bytes::from_static(if is_padded { wire::PADDING } else { &[] });
        // A task of its own, so that a slow handshake is not cancelled with the heartbeat.
        let call =
            self.runtime.spawn_boxed(async move { link.heartbeats.call(heartbeat, padding, None).await });
        let mut reply = match awake::timeout_at(awake::now() + SILENCE, call).await {
            Ok(reply) => reply.unwrap_or(Err(FabricError::Closed)),
            Err(_) => Err(FabricError::TimedOut),
        };
        let round_trip = sent.elapsed();
        let received_us = micros(SystemClock::new().now());
        // Before the report, so that a node that knows the owner has the owner's documents.
        if let Some(snapshot) = reply.as_mut().ok().and_then(|(reply, _)| reply.newer.take()) {
            self.install(snapshot);
        }
        let mut seen = peer.seen.lock();
        match reply {
            Ok((HeartbeatReply { report, clock_us, .. }, _)) => {
                if round_trip < ROUND_TRIP_MAX {
                    let own_us = received_us - round_trip.as_micros() as i64 / 2;
                    seen.clock_offset_us = Some(clock_us.saturating_sub(own_us));
                }
                if is_padded {
                    seen.padded_at = Some(Instant::now());
                }
                if seen.report.is_none() {
                    tracing::info!(node = id, "node is up");
                }
                (seen.at, seen.report) = (awake::now(), Some(Arc::new(report)));
                seen.report.clone()
            }
            Err(FabricError::Refused(reason)) if reason == fabric::not_a_member(self.id) => {
                self.peers.removed.notify_one();
                seen.report = None;
                None
            }
            Err(error) => {
                let error = error.to_string();
                if seen.report.take().is_some() || seen.error != error {
                    tracing::warn!(node = id, %error, "node is down");
                }
                seen.error = error;
                None
            }
        }
    }

    /// Derives the clock correction and the metadata space from the latest heartbeats.
    fn summarize(&self) {
        let peers: Vec<Arc<Peer>> = self.topology().members().filter_map(|node| self.peer(node.id)).collect();
        let new = correction(peers.iter().filter_map(|peer| peer.seen.lock().clock_offset_us).collect());
        let old = self.peers.correction_us.load(Ordering::Relaxed);
        // Measurements jitter, and each change of the correction is a step of the clock.
        if new.abs_diff(old) > SKEW_MAX_US.unsigned_abs() / 2 {
            self.peers.correction_us.store(new, Ordering::Relaxed);
            match new {
                0 => tracing::info!("this node's clock agrees with the cluster's again"),
                _ => tracing::warn!(
                    "this node's clock is {:+.1} s from the cluster's; using the cluster's time until NTP corrects it",
                    -new as f64 / 1e6
                ),
            }
        }
        let topology = self.topology();
        let voters = topology.layout.as_ref().map_or(&[][..], |layout| &layout.voters);
        let reports = voters.iter().filter_map(|voter| self.peer(node_of_voter(voter.id))?.report());
        let rooms = reports.map(|report| report.room).collect();
        self.peers.shortage.store(shortage(rooms, voters.len()), Ordering::Relaxed);
    }
}

/// The shortage of the fullest voter in the roomiest majority of `voters` that includes this one. `rooms` are
/// those of the others. A single full voter must not stop the cluster; it fails and is replaced.
fn shortage(mut rooms: Vec<u8>, voters: usize) -> u8 {
    rooms.sort_unstable_by(|a, b| b.cmp(a));
    rooms.truncate(voters / 2);
    rooms.last().map_or(0, |room| (ROOMS.len() as u8 - 1).saturating_sub(*room))
}

/// Sends heartbeats to every other member, until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let (mut called, mut callers) = (BTreeSet::from([node.id]), JoinSet::new());
    loop {
        for id in node.topology().members().map(|member| member.id).filter(|id| called.insert(*id)) {
            let node = node.clone();
            callers.spawn_boxed(async move {
                while node.topology().members().any(|member| member.id == id) {
                    node.heartbeat(id, None, false).await;
                    tokio::time::sleep(INTERVAL).await;
                }
            });
        }
        tokio::time::sleep(INTERVAL / 2).await;
        node.summarize();
    }
}

/// Answers heartbeats.
pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(wire::NODE_SERVICE, Access::Nodes, Arc::new(Service(node.clone())), wire::limits())
}

struct Service(Arc<ClusterNode>);

impl Handler<Heartbeat, HeartbeatReply> for Service {
    async fn handle(
        &self,
        _: &fabric::Peer,
        heartbeat: Heartbeat,
        padding: Bytes,
    ) -> (HeartbeatReply, Bytes) {
        let node = &self.0;
        heartbeat.push.into_iter().for_each(|snapshot| node.install(snapshot));
        let report = if heartbeat.detailed { node.detailed_report().await } else { node.report() };
        let own = node.snapshot.read().clone();
        let newer = (own.revision > heartbeat.revision).then(|| Snapshot::clone(&own));
        (HeartbeatReply { report, newer, clock_us: micros(SystemClock::new().now()) }, padding)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_voter_limits_changes_only_if_the_majority_needs_it() {
        assert_eq!(shortage(vec![0, 3], 3), 0);
        assert_eq!(shortage(vec![0], 3), 3);
        assert_eq!(shortage(vec![2, 0, 3, 1], 5), 1);
        assert_eq!(shortage(vec![], 1), 0);
    }

    #[test]
    fn only_a_clock_that_the_majority_contradicts_is_corrected() {
        let minutes = 300_000_000;
        assert_eq!(correction(vec![]), 0);
        assert_eq!(correction(vec![minutes]), 0, "one against one");
        assert_eq!(correction(vec![minutes, 900]), 0);
        assert_eq!(correction(vec![minutes, minutes + 900]), minutes);
        assert_eq!(correction(vec![-minutes, -minutes, -minutes]), -minutes);
        assert_eq!(correction(vec![200_000, 200_000]), 0, "within the allowed skew");
    }
}
