//! Heartbeats. They tell which nodes are up, spread new documents, and compare clocks.
//!
//! A voter of group 0 polls all nodes. With relayed heartbeats the other nodes poll those voters, which relay who else
//! is up, and the voters of their own groups. Nothing that is safety-critical depends on that.

mod availability;
mod clock;
mod heartbeat;

pub use availability::{Availability, GroupOutage};
pub(super) use heartbeat::serve;

use super::wire::{self, HeartbeatReply, NodeReport, Put, PutReply};
use super::{ClusterNode, NodeError, groups, outdated};
use bytes::Bytes;
use control::topology::{Voter, node_of_voter};
use env::{ClusterClock, SpawnIn, SpawnOn, awake, cluster_clock};
use fabric::{FabricError, Link};
use frontend::Room;
use futures_util::future::join_all;
use heartbeat::{HeartbeatLink, Purpose};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use types::Feature;

const INTERVAL: Duration = Duration::from_millis(500);
/// A node that has not answered for so long is down.
const SILENCE: Duration = Duration::from_secs(3);
/// How long an overloaded node may be silent without losing its sessions at a new owner.
const OVERLOAD_SILENCE: Duration = Duration::from_secs(10);
/// How often a heartbeat is padded.
const PADDING_INTERVAL: Duration = Duration::from_secs(2);
/// A slower reply says too little about the other's clock.
const ROUND_TRIP_MAX_US: i64 = 200_000;
const ROOMS: [Room; 4] = [Room::None, Room::Freeing, Room::Scarce, Room::Ample];

/// The other nodes, as far as they have been called.
#[derive(Default)]
pub(super) struct Peers {
    /// For the tasks of heartbeats.
    node: OnceLock<Weak<ClusterNode>>,
    all: RwLock<BTreeMap<u32, Arc<Peer>>>,
    /// The nodes that get heartbeats now.
    polled: Mutex<Arc<BTreeSet<u32>>>,
    /// The origin of the median of all clocks; see [`cluster_clock`].
    median_origin_us: Mutex<Option<i64>>,
    /// How far the other voters that a majority needs are below [`Room::Ample`].
    shortage: AtomicU8,
    /// Notified when a member refuses this node as removed.
    removed: Notify,
    outages: availability::OutageStarts,
}

pub(super) struct Peer {
    /// Dropped while the node is not polled, which ends its keep-alives.
    heartbeats: Mutex<Option<Arc<HeartbeatLink>>>,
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
    /// The run in its last reply, unless its port has refused a connection since.
    last_run: Option<u64>,
    /// Why the last call failed.
    error: String,
    /// From its last fast reply.
    clock: Option<clock::Reading>,
    /// From its last reply that had them.
    runs: BTreeMap<u32, u64>,
    /// A report with only its run, if it is not polled and answers a voter.
    relayed: Option<Arc<NodeReport>>,
}

impl Peer {
    fn report(&self) -> Option<Arc<NodeReport>> {
        let seen = self.seen.lock();
        seen.report.clone().filter(|_| awake::now().saturating_duration_since(seen.at) < SILENCE)
    }

    /// Unlike the lack of a report, this is false before the first heartbeat has ended.
    fn is_missing(&self) -> bool {
        self.report().is_none() && !self.seen.lock().error.is_empty()
    }

    fn heartbeat_link(&self, node: &ClusterNode, id: u32) -> Option<Arc<HeartbeatLink>> {
        let mut link = self.heartbeats.lock();
        if link.as_ref().is_none_or(|link| link.cluster_version != node.cluster_version()) {
            *link = Some(Arc::new(HeartbeatLink::new(node, node.address_of(id)?)));
        }
        link.clone()
    }
}

impl ClusterNode {
    /// The cluster's time.
    pub fn clock(&self) -> ClusterClock {
        ClusterClock::default()
    }

    /// Waits until a member reports that this node was removed, or that it is a copy that must not run.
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

    /// Whether `node` answers this one, or a voter if this one does not poll it.
    pub fn is_up(&self, node: u32) -> bool {
        let is_up = |peer: Arc<Peer>| {
            let is_relayed = peer.seen.lock().relayed.is_some();
            is_relayed || peer.report().is_some()
        };
        node == self.id || self.peer(node).is_some_and(is_up)
    }

    /// For how long `node` has not answered, counted at most from the start of this process.
    pub fn silence_of(&self, node: u32) -> Duration {
        let since = self.peer(node).map(|peer| peer.seen.lock().at);
        since.map_or(Duration::ZERO, |since| awake::now().saturating_duration_since(since))
    }

    /// The latest reports of the nodes that are up, this one included. Of a node that this one does not poll,
    /// only the run is known; a voter of group 0 polls all.
    pub fn reports(&self) -> BTreeMap<u32, Arc<NodeReport>> {
        // Repair would take a report without drives for the loss of them all.
        let takes_relayed = !is_voter(self);
        let report = |id: u32| {
            if id == self.id {
                return Some(Arc::new(self.report()));
            }
            let peer = self.peer(id)?;
            let relayed = peer.seen.lock().relayed.clone();
            relayed.filter(|_| takes_relayed).or_else(|| peer.report())
        };
        self.topology().members().filter_map(|node| Some((node.id, report(node.id)?))).collect()
    }

    /// Asks the nodes that are up for detailed reports.
    #[env::boxed]
    pub async fn detailed_reports(&self) -> BTreeMap<u32, Arc<NodeReport>> {
        let ask = |id: u32| async move {
            let report = match id == self.id {
                true => Arc::new(self.detailed_report().await),
                false => self.heartbeat(id, Purpose::Details).await?,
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
        let others = self.reports().into_keys().filter(|id| *id != self.id);
        join_all(others.map(|id| self.heartbeat(id, Purpose::Push))).await;
    }

    /// The revision of this node's documents.
    pub(super) fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Asks `node` for its documents until this node has those of `revision`.
    pub(super) async fn fetch_documents(&self, node: u32, revision: u64) {
        while self.revision() < revision {
            if self.heartbeat(node, Purpose::Poll).await.is_none() || self.revision() < revision {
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
            heartbeats: Mutex::default(),
            control: Link::new(address, wire::CONTROL_SERVICE.to_owned(), wire::limits()),
            seen: Mutex::new(Seen {
                at: awake::now(),
                padded_at: None,
                report: None,
                last_run: None,
                error: String::new(),
                clock: None,
                runs: BTreeMap::new(),
                relayed: None,
            }),
        };
        Some(self.peers.all.write().entry(id).or_insert(Arc::new(peer)).clone())
    }

    fn report(&self) -> NodeReport {
        let (space, mut drives) = (self.headrooms.status(), self.local.reports(&self.topology(), self.id));
        drives.iter_mut().for_each(|drive| drive.can_vote &= self.roles.compute);
        let is_missing = |id: &u32| self.peer(*id).is_some_and(|peer| peer.is_missing());
        let polled = self.peers.polled.lock().clone();
        NodeReport {
            run: self.run,
            owner_epoch: self.owner_epoch.load(Ordering::Acquire),
            failed_voter: self.local.failed_voter(),
            drives,
            room: ROOMS.iter().take_while(|room| **room != space.room).count() as u8,
            metadata_left: space.left,
            serving: self.serving_epochs(),
            unreached: polled.iter().copied().filter(is_missing).collect(),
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

    async fn heartbeat(&self, id: u32, purpose: Purpose) -> Option<Arc<NodeReport>> {
        let peer = self.peer(id)?;
        let (sent_us, link) = (cluster_clock::uptime_us(), peer.heartbeat_link(self, id)?);
        // The heartbeat that is nearest to the end of the interval is padded.
        let is_padded = self.supports(Feature::PaddedHeartbeats)
            && peer.seen.lock().padded_at.is_none_or(|at| at.elapsed() + INTERVAL / 2 >= PADDING_INTERVAL);
        let padding = Bytes::from_static(if is_padded { wire::PADDING } else { &[] });
        let node = self.peers.node.get()?.upgrade()?;
        // A task of its own, so that a slow handshake is not cancelled with the heartbeat.
        let call = self.runtime.spawn_boxed(async move { link.call(&node, purpose, padding).await });
        let reply = match awake::timeout_at(awake::now() + SILENCE, call).await {
            Ok(reply) => reply.unwrap_or(Err(FabricError::Closed)),
            Err(_) => Err(FabricError::TimedOut),
        };
        let round_trip_us = cluster_clock::uptime_us() - sent_us;
        if let Err(error) = &reply {
            outdated::notice::send_after(self, id, error);
        }
        let mut seen = peer.seen.lock();
        let was_relayed = seen.relayed.take().is_some();
        match reply {
            Ok(HeartbeatReply { report, clock_us, median_us, runs, .. }) => {
                seen.last_run = Some(report.run);
                if let Some(runs) = runs {
                    seen.runs = runs;
                }
                if round_trip_us < ROUND_TRIP_MAX_US {
                    seen.clock = Some(clock::Reading::new(sent_us + round_trip_us / 2, clock_us, median_us));
                }
                if is_padded {
                    seen.padded_at = Some(Instant::now());
                }
                if seen.report.is_none() && !was_relayed {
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
                if matches!(&error, FabricError::Io(error) if error.kind() == ErrorKind::ConnectionRefused) {
                    seen.last_run = None;
                }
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
    fn summarize(&self, polled: &BTreeSet<u32>) {
        let own_us = clock::own_origin_us();
        let origins = clock_origins(self, polled, own_us);
        let median_us = clock::median(origins.into_iter().map(|it| it.saturating_sub(own_us)).collect());
        *self.peers.median_origin_us.lock() = Some(own_us.saturating_add(median_us));
        clock::correct(own_us, median_us);
        let topology = self.topology();
        let of_group = |voters: &[Voter]| {
            let reports = voters.iter().filter_map(|voter| self.peer(node_of_voter(voter.id))?.report());
            shortage(reports.map(|report| report.room).collect(), voters.len())
        };
        let all = (0..topology.groups.as_ref().map_or(1, |layout| layout.groups.len()))
            .map(|group| topology.voters_of_group(group));
        let own = all.filter(|voters| {
            topology.groups.is_none() || voters.iter().any(|voter| node_of_voter(voter.id) == self.id)
        });
        self.peers.shortage.store(own.map(of_group).max().unwrap_or(0), Ordering::Relaxed);
    }
}

/// The shortage of the fullest voter in the roomiest majority of `voters` that includes this one. `rooms` are
/// those of the others. A single full voter must not stop the cluster; it fails and is replaced.
fn shortage(mut rooms: Vec<u8>, voters: usize) -> u8 {
    rooms.sort_unstable_by(|a, b| b.cmp(a));
    rooms.truncate(voters / 2);
    rooms.last().map_or(0, |room| (ROOMS.len() as u8 - 1).saturating_sub(*room))
}

/// The nodes of the voters of group 0, also of those that are being replaced.
fn voter_nodes(node: &ClusterNode) -> BTreeSet<u32> {
    let topology = node.topology();
    let voters = topology.layout.iter().flat_map(|layout| layout.voters.iter().chain(&layout.retiring));
    voters.map(|voter| node_of_voter(voter.id)).collect()
}

fn is_voter(node: &ClusterNode) -> bool {
    voter_nodes(node).contains(&node.id)
}

/// Whether the daemon with this run is up, or has answered after `since` and may only be overloaded.
pub(super) fn may_run(node: &ClusterNode, run: u64, since: Instant) -> bool {
    let is_late = |peer: &Arc<Peer>| {
        let seen = peer.seen.lock();
        seen.last_run == Some(run) && seen.at > since && awake::now() < seen.at + OVERLOAD_SILENCE
    };
    node.reports().values().any(|report| report.run == run) || node.peers.all.read().values().any(is_late)
}

/// The nodes that this one sends heartbeats to.
fn polled_nodes(node: &ClusterNode) -> BTreeSet<u32> {
    let (topology, voters) = (node.topology(), voter_nodes(node));
    let answering = voters.iter().filter_map(|id| node.peer(*id)).filter(|peer| !peer.is_missing()).count();
    // Without a majority, the list of voters may be outdated, and a recovery needs each node's own view.
    let polls_all = !node.supports(Feature::RelayedHeartbeats)
        || voters.contains(&node.id)
        || (topology.groups.is_some() && !groups::is_large(&topology))
        || answering <= voters.len() / 2;
    let watched = groups::watched_nodes(node);
    let polled = topology.members().filter(|member| {
        // The locator looks for a node that has moved only once it counts as down.
        let has_moved = || node.identity.route(member.id).is_some_and(|route| route != member.address);
        member.id != node.id && (polls_all || watched.contains(&member.id) || has_moved())
    });
    polled.map(|member| member.id).collect()
}

/// A node that polls all members asks for no further lists of `runs`, so its last list can name a removed node.
fn relayed_run(runs: &BTreeMap<u32, u64>, members: &BTreeSet<u32>, id: u32) -> Option<u64> {
    runs.get(&id).copied().filter(|_| members.contains(&id))
}

/// Takes the state of the nodes that are not `polled` from the replies of those that are.
fn adopt_relayed(node: &ClusterNode, polled: &BTreeSet<u32>) {
    let mut runs = BTreeMap::<u32, u64>::new();
    for peer in polled.iter().filter_map(|id| node.peer(*id)).filter(|peer| peer.report().is_some()) {
        runs.extend(&peer.seen.lock().runs);
    }
    let topology = node.topology();
    let members: BTreeSet<u32> = topology.members().map(|member| member.id).collect();
    for id in topology.nodes.iter().map(|it| it.id).filter(|id| !polled.contains(id)) {
        let Some(peer) = node.peer(id) else { continue };
        *peer.heartbeats.lock() = None;
        let mut seen = peer.seen.lock();
        (seen.report, seen.clock) = (None, None);
        let known = seen.relayed.take();
        if let Some(run) = relayed_run(&runs, &members, id) {
            let new = || Arc::new(NodeReport { run, ..NodeReport::default() });
            seen.relayed = Some(known.filter(|report| report.run == run).unwrap_or_else(new));
            seen.at = awake::now();
        }
    }
}

/// Origins whose median is that of all clocks: those of all nodes if it polls them all, and
/// otherwise the medians that the voters have found.
fn clock_origins(node: &ClusterNode, polled: &BTreeSet<u32>, own_us: i64) -> Vec<i64> {
    let reading = |id: u32| {
        let peer = node.peer(id)?;
        let seen = peer.seen.lock();
        // A node that is down cannot judge a later step of this node's clock.
        seen.clock.filter(|reading| seen.report.is_some() || !reading.precedes_step_to(own_us))
    };
    if polled.len() + 1 >= node.topology().members().count() {
        return polled.iter().filter_map(|id| reading(*id)).map(|it| it.origin_us).chain([own_us]).collect();
    }
    voter_nodes(node).into_iter().filter_map(reading).map(|it| it.median_origin_us).collect()
}

/// Sends heartbeats, until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let (mut callers, mut tasks) = (BTreeMap::<u32, AbortHandle>::new(), JoinSet::<()>::new());
    loop {
        let polled = polled_nodes(&node);
        callers.extract_if(.., |id, _| !polled.contains(id)).for_each(|(_, caller)| caller.abort());
        while tasks.try_join_next().is_some() {}
        for &id in &polled {
            callers.entry(id).or_insert_with(|| tasks.spawn_boxed(poll(node.clone(), id)));
        }
        adopt_relayed(&node, &polled);
        node.summarize(&polled);
        *node.peers.polled.lock() = Arc::new(polled);
        node.peers.outages.update(&node);
        env::ticks::tick(INTERVAL / 2).await;
    }
}

async fn poll(node: Arc<ClusterNode>, id: u32) {
    loop {
        node.heartbeat(id, Purpose::Poll).await;
        env::ticks::tick(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_node_in_an_old_list_is_not_running() {
        let (runs, members) = (BTreeMap::from([(1, 10), (2, 20)]), BTreeSet::from([1, 3]));
        assert_eq!([1, 2, 3].map(|id| relayed_run(&runs, &members, id)), [Some(10), None, None]);
    }

    #[test]
    fn a_full_voter_limits_changes_only_if_the_majority_needs_it() {
        assert_eq!(shortage(vec![0, 3], 3), 0);
        assert_eq!(shortage(vec![0], 3), 3);
        assert_eq!(shortage(vec![2, 0, 3, 1], 5), 1);
        assert_eq!(shortage(vec![], 1), 0);
    }
}
