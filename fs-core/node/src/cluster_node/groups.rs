//! The shard groups and their owners, as this node knows them from the document `shard-groups` and from heartbeats.

use super::fitness::Exclusions;
use super::{ClusterNode, group_reports, recovery};
use control::documents::Documents;
use control::owners::{GROUPS_DOCUMENT, GroupTable, SHARED_OWNERS_MAX};
use control::snapshot::{self, Snapshot};
use control::topology::groups::Division;
use control::topology::{Topology, node_of_voter};
use frontend::Room;
use metadata::{Grouping, Tenure};
use parking_lot::Mutex;
use placement::SlotTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use tokio::time::Instant;
use types::Feature;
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
    /// For each group that this node has moved away: its epoch then, and the node that was to get it.
    pub(super) moves: Mutex<BTreeMap<usize, (u32, u32)>>,
    /// When this node began to talk to the others.
    pub(super) started: OnceLock<Instant>,
    pub(super) exclusions: Exclusions,
}

impl ClusterNode {
    /// The shard groups; `None` if the shards have never been divided.
    pub fn group_table(&self) -> Option<GroupTable> {
        let stored: Option<GroupTable> =
            self.get(GROUPS_DOCUMENT).and_then(|it| snapshot::decode(&it.content).ok());
        // With voters for each group the topology begins a generation, and the first claim stores its table.
        match &self.topology().groups {
            Some(layout) if stored.as_ref().is_none_or(|it| it.generation < layout.generation) => {
                Some(layout.first_table())
            }
            _ => stored,
        }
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
        due_regrouping(self, &self.topology(), false).is_none()
            && self.group_owners().iter().all(|(_, serves)| *serves)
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
    // The report of a node that this one does not poll has neither drives nor epochs.
    let has_unpolled = is_large(&node.topology());
    let serves = |id: u32, epoch: u32| {
        reports.get(&id).is_some_and(|it| {
            it.serving.contains(&epoch) || (has_unpolled && it.drives.is_empty() && epoch > 0)
        })
    };
    claims.map(|(id, epoch)| (id, serves(id, epoch))).collect()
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

pub(super) fn voters(topology: &Topology, group: usize) -> Vec<u64> {
    topology.voters_of_group(group).iter().map(|voter| voter.id).collect()
}

/// Whether the cluster has too many owners for each to watch all nodes.
pub(super) fn is_large(topology: &Topology) -> bool {
    topology.groups.is_some() && topology.members().count() > usize::from(SHARED_OWNERS_MAX)
}

/// The nodes that vote in group 0, or in a shard in which this one votes.
pub(super) fn watched_nodes(node: &ClusterNode) -> BTreeSet<u32> {
    let topology = node.topology();
    let Some(layout) = &topology.groups else {
        return topology.all_voters().map(|voter| node_of_voter(voter.id)).collect();
    };
    let shards =
        topology.assignments(node.id).into_iter().map(|it| it.shards[0]).chain([snapshot::CONTROL_SHARD]);
    shards.flat_map(|shard| layout.voters_of(shard)).map(|voter| node_of_voter(voter.id)).collect()
}

pub(super) fn owner_map(table: &GroupTable, slots: &SlotTable) -> Option<OwnerMap> {
    let nodes = table.groups.iter().map(|group| node_of_voter(group.voter)).collect();
    let runs = slots.runs().map(|(first, _, shard)| Some((first, OwnerId(table.group_of(shard)?))));
    let mut runs = runs.collect::<Option<Vec<_>>>()?;
    runs.dedup_by_key(|(_, owner)| *owner);
    OwnerMap::new(nodes, runs)
}

/// The groups of a voter of all shards, according to the `saved` documents.
pub(super) fn shared_grouping(node: &ClusterNode, saved: &Snapshot) -> Grouping {
    if let Some(generation) = recovery::pending_generation(node) {
        return Grouping { generation, first: 0, split_off: Vec::new() };
    }
    let saved = saved.record::<GroupTable>(GROUPS_DOCUMENT);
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

/// The next generation.
pub(super) enum Regrouping {
    /// So many groups, all with the same voters.
    Shared(usize),
    /// Groups with voters of their own.
    Separate(Division),
}

/// What the first owner should commit. A lost voter does not lower the number of groups, because regrouping pauses all
/// clients. A cluster that `is_founding` does not wait for its nodes' reports.
fn due_regrouping(node: &ClusterNode, topology: &Topology, is_founding: bool) -> Option<Regrouping> {
    let table = table(node);
    let (count, shards) = (table.groups.len(), table.shards().len());
    let observed = group_reports::observe(node, &node.reports());
    if topology.groups.is_some() {
        return topology.next_division(&observed).map(Regrouping::Separate);
    }
    let layout = topology.layout.as_ref()?;
    // A voter that runs on several drives cannot take a snapshot, so it must lead all shards.
    let has_drive_replicas =
        layout.voters.iter().any(|voter| topology.drive_replicas(*voter).is_some_and(|all| !all.is_released));
    if !node.supports(Feature::ShardGroups) || has_drive_replicas || !layout.retiring.is_empty() {
        return None;
    }
    // A voter that cannot save the next generation stays in this one, and neither might have a quorum.
    let rooms = layout.voters.iter().filter_map(|voter| node.room_of(node_of_voter(voter.id)));
    if 2 * rooms.filter(|room| *room != Room::Ample).count() >= layout.voters.len() {
        return None;
    }
    let hosts = if is_founding { topology.members().count() } else { observed.hosts.len() };
    let are_up = layout.voters.iter().all(|voter| observed.hosts.contains_key(&node_of_voter(voter.id)));
    if node.supports(Feature::GroupVoters)
        && (is_founding || are_up)
        && let Some(division) = topology
            .first_division(hosts.min(observed.limit), topology.voter_of(node.id).map_or(0, |own| own.id))
    {
        return Some(Regrouping::Separate(division));
    }
    let wanted = count.max(layout.voters.len()).min(node.owner_count().limit()).min(shards);
    (wanted != count).then_some(Regrouping::Shared(wanted))
}

/// The regrouping that is due, once no voters are changing.
pub(super) fn possible_regrouping(
    node: &ClusterNode,
    topology: &Topology,
    tenure: &Tenure,
    is_founding: bool,
) -> Option<Regrouping> {
    let (due, voters) = (due_regrouping(node, topology, is_founding)?, voters(topology, 0));
    // The first division drops voters from each group, so those that stay must be current.
    let are_current =
        is_founding || matches!(due, Regrouping::Shared(_)) || tenure.current_voters().len() == voters.len();
    (are_current && tenure.has_voters(&voters) && tenure.generation() == generation(node)).then_some(due)
}
