//! Tells the first owner about groups in which it has no voter. Each node that has voters reports twice a second.

use super::wire::{self, NodeReport};
use super::{ClusterNode, groups, splits};
use bytes::Bytes;
use control::topology::groups::{GroupReport, ObservedGroups};
use control::topology::node_of_voter;
use drive::DriveStat;
use fabric::{Access, Handler, Link, Query, Registration};
use frontend::Room;
use metadata::{LeaderShard, Tenure};
use parking_lot::Mutex;
use placement::DriveState;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::{DriveId, ShardId};

const SERVICE: &str = "groups/1";
const INTERVAL: Duration = Duration::from_millis(500);
/// How long anything that is reported counts.
const VALIDITY: Duration = Duration::from_secs(4);
const MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// The measurements over which a group's rate is averaged.
const RATE_SAMPLES: u64 = 10;
/// A node has space again once its voters have left. It is avoided for so long, or they would come and go.
const FULL_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
struct Report {
    /// By the owner's epoch.
    groups: BTreeMap<u32, GroupReport>,
    /// See [`ObservedGroups`].
    failed: BTreeSet<(ShardId, u64)>,
    copied: BTreeSet<u64>,
    /// Whether the reply is to have the statistics of all drives.
    wants_stats: bool,
}

impl Query for Report {}

type Stats = BTreeMap<DriveId, DriveStat>;

#[derive(Default)]
pub(super) struct State {
    /// This node's tenures, by epoch.
    led: Mutex<BTreeMap<u32, LedGroup>>,
    /// By attempt: when a child that this node leads was last caught up.
    pub(super) copied: Mutex<BTreeMap<u64, Instant>>,
    stats: Mutex<Option<(Instant, Stats)>>,
    /// On the first owner's node: the last report of each node, and when each was last short of space.
    received: Mutex<BTreeMap<u32, (Instant, Report)>>,
    full: Mutex<BTreeMap<u32, Instant>>,
}

#[derive(Clone)]
struct LedGroup {
    tenure: Tenure,
    /// The voters of `report.change`.
    voters: Vec<u64>,
    report: GroupReport,
}

/// Has a tenure reported, and its shards offered to other nodes, until it is dropped.
pub(super) struct Led {
    node: Arc<ClusterNode>,
    tenure: Tenure,
    epoch: u32,
    shards: Vec<ShardId>,
}

impl Led {
    pub(super) fn enter(node: &Arc<ClusterNode>, tenure: &Tenure, epoch: u32, shards: &[ShardId]) -> Led {
        let report = GroupReport { is_splitting: true, ..GroupReport::default() };
        node.group_reports
            .led
            .lock()
            .insert(epoch, LedGroup { tenure: tenure.clone(), voters: Vec::new(), report });
        Led { node: node.clone(), tenure: tenure.clone(), epoch, shards: shards.to_vec() }
    }

    /// Keeps up what needs the group's disk, which must not hold up the node's other reports. Never returns.
    pub(super) async fn measure(self) {
        let entries = || self.tenure.own_log_ends().iter().map(|(_, end)| *end).sum::<u64>();
        let (mut due, mut before, mut bytes, mut rate) = (Instant::now(), entries(), 0, 0);
        loop {
            if Instant::now() >= due {
                let added = entries().saturating_sub(before);
                rate = (rate * (RATE_SAMPLES - 1) + added / MEASURE_INTERVAL.as_secs()) / RATE_SAMPLES;
                (due, before) = (Instant::now() + MEASURE_INTERVAL, before + added);
                bytes = self.store_bytes().await.unwrap_or(bytes);
            }
            let is_splitting = self
                .shards
                .iter()
                .filter_map(|id| self.tenure.member(*id))
                .any(|shard| splits::is_splitting(&shard));
            if let Some(LedGroup { report, .. }) = self.node.group_reports.led.lock().get_mut(&self.epoch) {
                (report.bytes, report.entry_rate, report.is_splitting) = (bytes, rate, is_splitting);
            }
            env::ticks::tick(INTERVAL).await;
        }
    }

    async fn store_bytes(&self) -> Option<u64> {
        let topology = self.node.topology();
        let id = topology.all_voters().find(|voter| voter.id == self.tenure.voter())?.drive;
        let drives = self.node.local.reports(&topology, self.node.id);
        let path = drives.into_iter().find(|drive| drive.id == id)?.path;
        let (map, shards) = (self.node.local.drive(id)?.map.clone(), self.shards.clone());
        self.node
            .blocking(move || drive::footprint::store_bytes(Path::new(&path), &map, &shards))
            .await
            .ok()?
            .ok()
    }
}

impl Drop for Led {
    fn drop(&mut self) {
        self.node.group_reports.led.lock().remove(&self.epoch);
    }
}

/// Call when the shards of the owner with this epoch have the `voters` of a `change`.
pub(super) fn note_voters(node: &ClusterNode, epoch: u32, change: u64, voters: &[u64]) {
    if let Some(led) = node.group_reports.led.lock().get_mut(&epoch) {
        (led.report.change, led.voters) = (Some(change), voters.to_vec());
    }
}

/// This node's latest tenure of a shard.
pub(super) fn leading(node: &ClusterNode, shard: ShardId) -> Option<(Tenure, LeaderShard)> {
    node.group_reports
        .led
        .lock()
        .values()
        .rev()
        .find_map(|led| Some((led.tenure.clone(), led.tenure.member(shard)?)))
}

/// A drive's statistics as the first owner has had them lately.
pub(super) fn relayed_stat(node: &ClusterNode, drive: DriveId) -> Option<DriveStat> {
    node.group_reports.stats.lock().as_ref().filter(|(at, _)| at.elapsed() < VALIDITY)?.1.get(&drive).copied()
}

/// On the first owner: the groups of the newest generation, and the nodes according to `reports`.
pub(super) fn observe(node: &ClusterNode, reports: &BTreeMap<u32, Arc<NodeReport>>) -> ObservedGroups {
    let (topology, table, state) = (node.topology(), groups::table(node), &node.group_reports);
    let mut observed = ObservedGroups { limit: node.owner_count().groups_max(), ..ObservedGroups::default() };
    for (&id, report) in reports {
        if report.drives.iter().any(|drive| drive.can_vote && topology.is(drive.id, DriveState::Up)) {
            observed.hosts.insert(id, report.metadata_left);
        }
        if node.room_of(id).is_some_and(|room| room != Room::Ample) {
            observed.full.insert(id);
            state.full.lock().insert(id, Instant::now());
        }
        let received = state.received.lock();
        let Some((_, report)) = received.get(&id).filter(|(at, _)| at.elapsed() < VALIDITY) else { continue };
        observed.failed.extend(&report.failed);
        observed.copied.extend(&report.copied);
        for (epoch, group) in &report.groups {
            let index = table.groups.iter().position(|it| it.epoch == *epoch);
            observed.reports.extend(index.map(|index| (index, group.clone())));
        }
    }
    observed.lately_full =
        state.full.lock().iter().filter(|(_, at)| at.elapsed() < FULL_PAUSE).map(|(id, _)| *id).collect();
    observed
}

fn report(node: &ClusterNode) -> Report {
    let state = &node.group_reports;
    let (led, mut groups) = (state.led.lock().clone(), BTreeMap::new());
    for (epoch, LedGroup { tenure, voters, mut report }) in led {
        report.change = report.change.filter(|_| tenure.has_voters(&voters));
        report.current = tenure.current_voters().into_iter().collect();
        groups.extend(tenure.has_lease().then_some((epoch, report)));
    }
    state.copied.lock().retain(|_, at| at.elapsed() < VALIDITY);
    let copied = state.copied.lock().keys().copied().collect();
    let are_stale = state.stats.lock().as_ref().is_none_or(|(at, _)| at.elapsed() >= VALIDITY / 2);
    let wants_stats = are_stale && !groups.is_empty() && groups::is_large(&node.topology());
    Report { groups, failed: node.local.failed.lock().clone(), copied, wants_stats }
}

/// Reports, until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let receiver = || {
        let topology = node.topology();
        topology.groups.as_ref().filter(|_| topology.has_voter(node.id))?;
        Some(node_of_voter(node.group_table()?.groups.first()?.voter))
    };
    loop {
        let first = receiver();
        let Some(address) = first.and_then(|id| node.address_of(id)) else {
            env::ticks::tick(INTERVAL).await;
            continue;
        };
        let link: Link<Report, Stats> = Link::new(address, SERVICE.to_owned(), wire::limits());
        while receiver() == first {
            if let Ok(Ok((stats, _))) = timeout(VALIDITY, link.call(report(&node), Bytes::new(), None)).await
                && !stats.is_empty()
            {
                *node.group_reports.stats.lock() = Some((Instant::now(), stats));
            }
            env::ticks::tick(INTERVAL).await;
        }
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), wire::limits())
}

struct Service(Arc<ClusterNode>);

impl Handler<Report, Stats> for Service {
    async fn handle(&self, peer: &fabric::Peer, report: Report, _: Bytes) -> (Stats, Bytes) {
        let (node, mut stats) = (&self.0, Stats::new());
        if report.wants_stats {
            for other in node.reports().values() {
                stats.extend(
                    other.drives.iter().filter_map(|drive| Some((drive.id, *drive.stat.as_ref().ok()?))),
                );
            }
        }
        if let fabric::Who::Node(id) = peer.who {
            node.group_reports.received.lock().insert(id, (Instant::now(), report));
        }
        (stats, Bytes::new())
    }
}
