//! The shard groups and their owners, as this node knows them from the document `shard-groups` and from heartbeats.

use super::fitness::Exclusions;
use super::{ClusterNode, recovery};
use cluster::SlotTable;
use control::documents::Documents;
use control::owners::{GROUPS_DOCUMENT, GroupTable};
use control::snapshot;
use control::topology::{Topology, node_of_voter};
use frontend::Room;
use metadata::{Grouping, Tenure};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::time::Instant;
use vfs::{OwnerId, OwnerMap};

/// What the tenures of this node have in common.
#[derive(Default)]
pub(super) struct Tenures {
    /// The epochs of those that take requests.
    pub(super) serving: Mutex<BTreeSet<u32>>,
    /// Counts their claims.
    pub(super) claims: AtomicU64,
    /// For each group, the last generation in which this node has tried to pass it to its intended owner.
    pub(super) passed_on: Mutex<BTreeMap<usize, u64>>,
    /// See [`super::Ownership::keep_undivided`].
    pub(super) keeps_undivided: AtomicBool,
    /// For each group that this node has moved away: its epoch then, and the node that was to get it.
    pub(super) moves: Mutex<BTreeMap<usize, (u32, u32)>>,
    /// When this node began to talk to the others.
    pub(super) started: OnceLock<Instant>,
    pub(super) exclusions: Exclusions,
}

impl ClusterNode {
    /// The shard groups; `None` if the shards have never been divided.
    pub fn group_table(&self) -> Option<GroupTable> {
        snapshot::decode(&self.get(GROUPS_DOCUMENT)?.content).ok()
    }

    /// The slots of each group, and the node of its latest owner; `None` if the shards have never been divided.
    pub fn owner_map(&self) -> Option<OwnerMap> {
        owner_map(&self.group_table()?, &self.topology().layout.as_ref()?.slots)
    }

    /// The epochs of this node's owners that take requests.
    pub fn serving_epochs(&self) -> Vec<u32> {
        self.tenures.serving.lock().iter().copied().collect()
    }

    /// For each group: the node of its latest owner, or 0, and whether that is up and takes requests.
    pub fn group_owners(&self) -> Vec<(u32, bool)> {
        owners_in(self, &table(self))
    }

    /// Whether all groups are served, and the shards are not about to be regrouped.
    pub fn owners_are_settled(&self) -> bool {
        due_regrouping(self).is_none() && self.group_owners().iter().all(|(_, serves)| *serves)
    }

    /// The number of shards that each owner's node serves.
    pub fn shards_by_node(&self) -> BTreeMap<u32, u32> {
        let (table, mut counts) = (table(self), BTreeMap::<u32, u32>::new());
        for (group, (node, serves)) in table.groups.iter().zip(owners_in(self, &table)) {
            if serves {
                *counts.entry(node).or_default() += group.shards.len() as u32;
            }
        }
        counts
    }
}

fn owners_in(node: &ClusterNode, table: &GroupTable) -> Vec<(u32, bool)> {
    if table.generation == 0 {
        return vec![node.owner().map_or((0, false), |owner| (owner, true))];
    }
    let reports = node.reports();
    let claims = table.groups.iter().map(|group| (node_of_voter(group.voter), group.epoch));
    claims.map(|(id, epoch)| (id, reports.get(&id).is_some_and(|it| it.serving.contains(&epoch)))).collect()
}

/// The stored table, or that of generation 0.
pub(super) fn table(node: &ClusterNode) -> GroupTable {
    let shards = || node.topology().layout.as_ref().map(|layout| layout.slots.shards()).unwrap_or_default();
    node.group_table().unwrap_or_else(|| GroupTable::undivided(shards()))
}

pub(super) fn generation(node: &ClusterNode) -> u64 {
    node.group_table().map_or(0, |table| table.generation)
}

/// The version of a document, or 0 if it is absent.
pub(super) fn version_of(node: &ClusterNode, name: &str) -> u64 {
    node.get(name).map_or(0, |document| document.version)
}

pub(super) fn voters(topology: &Topology) -> Vec<u64> {
    topology.layout.iter().flat_map(|layout| &layout.voters).map(|voter| voter.id).collect()
}

pub(super) fn owner_map(table: &GroupTable, slots: &SlotTable) -> Option<OwnerMap> {
    let nodes = table.groups.iter().map(|group| node_of_voter(group.voter)).collect();
    let runs = slots.runs().map(|(first, _, shard)| Some((first, OwnerId(table.group_of(shard)?))));
    let mut runs = runs.collect::<Option<Vec<_>>>()?;
    runs.dedup_by_key(|(_, owner)| *owner);
    OwnerMap::new(nodes, runs)
}

/// The groups that this node's voter may run: those in the file `node`, so that no restart takes it back.
pub(super) async fn saved_grouping(node: &ClusterNode) -> Grouping {
    if let Some(generation) = recovery::pending_generation(node) {
        return Grouping { generation, first: 0, split_off: Vec::new() };
    }
    let saved = node.state.lock().await.snapshot.record::<GroupTable>(GROUPS_DOCUMENT);
    saved.ok().flatten().map_or_else(Grouping::default, |table| Grouping {
        generation: table.generation,
        first: 0,
        split_off: table.groups.into_iter().skip(1).map(|group| group.shards).collect(),
    })
}

/// Waits until the table has another generation than `known`.
pub(super) async fn until_regrouped(node: &ClusterNode, known: u64) {
    let mut changes = node.changes();
    while generation(node) == known {
        // The sender is a part of the node.
        let _ = changes.changed().await;
    }
}

/// The number of groups that there should be, if there is another. A lost voter does not lower it, because
/// regrouping pauses all clients.
fn due_regrouping(node: &ClusterNode) -> Option<usize> {
    let topology = node.topology();
    let layout = topology.layout.as_ref()?;
    // A voter that runs on several drives cannot take a snapshot, so it must lead all shards.
    let has_drive_replicas =
        layout.voters.iter().any(|voter| topology.drive_replicas(*voter).is_some_and(|all| !all.is_released));
    if node.cluster_version() < namespace::VERSION_9 || has_drive_replicas || !layout.retiring.is_empty() {
        return None;
    }
    // A voter that cannot save the next generation stays in this one, and neither might have a quorum.
    let rooms = layout.voters.iter().filter_map(|voter| node.room_of(node_of_voter(voter.id)));
    if 2 * rooms.filter(|room| *room != Room::Ample).count() >= layout.voters.len() {
        return None;
    }
    let table = table(node);
    let (count, shards) = (table.groups.len(), table.shards().len());
    if count == 1 && node.tenures.keeps_undivided.load(Ordering::Relaxed) {
        return None;
    }
    Some(count.max(layout.voters.len()).min(node.owner_count().limit()).min(shards)).filter(|it| *it != count)
}

/// The number of groups that is due, once all shards have the same voters.
pub(super) fn possible_regrouping(node: &ClusterNode, tenure: &Tenure) -> Option<usize> {
    due_regrouping(node).filter(|_| tenure.has_voters(&voters(&node.topology())))
}
