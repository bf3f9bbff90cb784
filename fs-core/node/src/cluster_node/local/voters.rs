//! Runs the replica sets that the topology assigns to this node: one for all shards, or one for each of its groups.
//!
//! A set whose shards change is closed and opened again, which the other voters cannot tell from a restart. The callers
//! of the functions that change anything hold `Local::running`.

use super::{DRIVE_TIMEOUT, drive_replicas, lost_records};
use crate::bays::{OpenDrive, applied_bytes};
use crate::cluster_node::raft_links::RaftLinks;
use crate::cluster_node::{ClusterNode, NodeError, groups, recovery, topology_of};
use crate::drives::{APPLIED_COMMANDS_MAX, OPTIONS};
use control::cluster_map::ReplicaPlacement;
use control::snapshot::{CONTROL_SHARD, ControlMachine};
use control::topology::drive_replicas::{DriveReplicas, FIRST_VOTER};
use control::topology::groups::{Assignment, Purpose};
use control::topology::{Topology, Voter, drive_number};
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use map::Machine;
use metadata::{Grouping, MetadataError, PersistBudget, ReplicaSet, ReplicaSetConfig, ShardConfig, Tenure};
use namespace::Namespace;
use placement::SlotTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;
use tokio::time::timeout;
use types::{DriveId, ShardId};

/// A replica set that runs.
#[derive(Clone)]
pub(in crate::cluster_node) struct OpenSet {
    pub(in crate::cluster_node) assignment: Assignment,
    pub(in crate::cluster_node) replicas: ReplicaSet,
    /// Counts the sets that this run of the daemon has opened.
    pub(in crate::cluster_node) serial: u64,
    /// The term in which it was made the only voter when it was opened.
    forced: Option<u64>,
}

impl OpenSet {
    fn is(&self, wanted: &Assignment) -> bool {
        self.assignment.voter.id == wanted.voter.id && self.assignment.shards == wanted.shards
    }
}

#[derive(Default)]
pub(super) struct State {
    serial: u64,
    /// The sets on one drive share a budget.
    budgets: BTreeMap<DriveId, Weak<PersistBudget>>,
    /// The replicas that are known to take no space.
    erased: BTreeSet<(DriveId, ShardId)>,
}

/// What this node is to run. Groups come from the file `node`, so that no restart takes a voter back to earlier ones.
pub(super) struct Goal {
    topology: Arc<Topology>,
    /// Those on drives that are in service.
    assignments: Vec<Assignment>,
    /// The groups of a set that has all shards.
    shared: Grouping,
}

/// Saves the documents now if the [`Goal`] depends on that.
pub(super) async fn save_first(node: &ClusterNode, newest: &Topology) -> Result<(), NodeError> {
    // `newest` is published before `ClusterNode::revision`.
    let revision = node.snapshot.read().revision;
    let is_due = {
        let state = node.state.lock().await;
        state.snapshot.revision < revision
            && (newest.groups.is_some()
                || groups::shared_grouping(node, &state.snapshot).generation < groups::generation(node))
    };
    if is_due { node.save(|_| {}).await } else { Ok(()) }
}

impl Goal {
    pub(super) async fn read(node: &ClusterNode, newest: &Arc<Topology>) -> Result<Goal, NodeError> {
        let state = node.state.lock().await;
        // Asked again, since what was saved may be newer than `newest`.
        let topology = match node.topology().groups.is_some() {
            true => Arc::new(topology_of(&state.snapshot).map_err(NodeError::Failed)?),
            false => newest.clone(),
        };
        let mut assignments = topology.assignments(node.id);
        node.local.failed.lock().retain(|(shard, voter)| {
            assignments.iter().any(|it| it.voter.id == *voter && it.shards.contains(shard))
        });
        let drives = newest.node(node.id).map_or(&[][..], |own| &own.drives);
        assignments.retain(|it| drives.contains(&it.voter.drive) && !newest.has_failed(it.voter.drive));
        Ok(Goal { topology, assignments, shared: groups::shared_grouping(node, &state.snapshot) })
    }

    fn grouping(&self, assignment: &Assignment) -> Grouping {
        match (&assignment.purpose, &self.topology.groups) {
            (Purpose::Group(first), Some(layout)) => {
                Grouping { generation: layout.generation, first: *first, split_off: Vec::new() }
            }
            (Purpose::Shared, _) => self.shared.clone(),
            _ => Grouping::default(),
        }
    }

    fn forced(&self, assignment: &Assignment) -> Option<u64> {
        let Purpose::Group(index) = &assignment.purpose else { return None };
        self.topology.groups.as_ref()?.forced.get(index).copied()
    }
}

/// See [`ClusterNode::tenure`].
pub(in crate::cluster_node) async fn tenure(node: &ClusterNode, group: usize) -> Tenure {
    let find = |all: &[OpenSet]| {
        all.iter()
            .find(|set| [Purpose::Shared, Purpose::Group(group)].contains(&set.assignment.purpose))
            .cloned()
    };
    let mut sets = node.replicas.subscribe();
    loop {
        let current = find(&sets.borrow_and_update());
        let serial = current.as_ref().map(|set| set.serial);
        let begun = async move { current?.replicas.tenure(group).await.ok() };
        let replaced = async { drop(sets.wait_for(|all| find(all).map(|set| set.serial) != serial).await) };
        tokio::select! {
            biased;
            Some(tenure) = begun => return tenure,
            () = replaced => {}
        }
    }
}

/// Closes the sets that `goal` does not have, and gives the others their groups.
pub(super) async fn close_outdated(node: &ClusterNode, goal: &Goal) -> Result<(), NodeError> {
    let wanted = |set: &OpenSet| {
        goal.assignments
            .iter()
            .find(|it| set.is(it) && goal.forced(it).is_none_or(|term| set.forced == Some(term)))
            .cloned()
    };
    let stays = node.replicas.borrow().iter().any(|set| wanted(set).is_some());
    let reopens = stays && drive_replicas::are_outdated(node, &goal.topology);
    if reopens {
        // Reopening needs this, so the voter stays on its present replicas while it fails.
        node.save(|_| {}).await?;
    }
    let mut sets = node.replicas.borrow().clone();
    for set in &mut sets {
        if let Some(assignment) = wanted(set).filter(|_| !reopens) {
            set.replicas.regroup(goal.grouping(&assignment))?;
            set.assignment = assignment;
        }
    }
    node.replicas.send_replace(sets);
    if let Err(error) = close(node, |set| reopens || wanted(set).is_none()).await {
        tracing::warn!(%error, "the replaced metadata replica did not close cleanly");
    }
    Ok(())
}

pub(super) async fn close(
    node: &ClusterNode,
    is_chosen: impl Fn(&OpenSet) -> bool,
) -> Result<(), MetadataError> {
    let (mut closing, mut serials) = (Vec::new(), Vec::new());
    let sets = node.replicas.borrow().clone();
    for set in sets {
        if is_chosen(&set) {
            *node.local.drive_replicas.lock() = None;
            serials.push(set.serial);
            closing.push(async move {
                let hung = |_| Err(MetadataError::Stopped("its drive does not answer".to_owned()));
                timeout(2 * DRIVE_TIMEOUT, set.replicas.close()).await.unwrap_or_else(hung)
            });
        }
    }
    // They must still get messages while they hand over their leadership.
    let closed = join_all(closing).await;
    node.replicas.send_modify(|all| all.retain(|set| !serials.contains(&set.serial)));
    closed.into_iter().collect()
}

/// A voter that cannot be opened is reported to the first owner, which replaces it.
pub(super) async fn open_missing(
    node: &Arc<ClusterNode>,
    state: &mut State,
    goal: &Goal,
) -> Result<(), NodeError> {
    let created = node.state.lock().await.voter;
    let (mut opened, mut result) = (Vec::new(), Ok(()));
    for assignment in &goal.assignments {
        let (voter, anchor) = (assignment.voter, assignment.shards[0]);
        let is_open = node.replicas.borrow().iter().any(|set| set.is(assignment));
        if is_open || node.local.failed.lock().contains(&(anchor, voter.id)) {
            continue;
        }
        state.serial += 1;
        let (fresh, serial) = (Some(voter.id) > created, state.serial);
        let links = Arc::new(RaftLinks::new(node.clone(), anchor, serial));
        let usable =
            goal.topology.drive_replicas(voter).map(|all| drive_replicas::usable(node, &goal.topology, all));
        let opening = Opening { node, goal, assignment, fresh, usable: usable.clone() };
        match opening.open(state, links.clone()).await {
            Ok(replicas) => {
                let set = OpenSet {
                    assignment: assignment.clone(),
                    replicas,
                    serial,
                    forced: goal.forced(assignment),
                };
                opened.push((set, links, usable));
            }
            // If a newer release wrote it, a replacement would erase it, and stop at the same entry.
            Err(NodeError::Metadata(error)) if !matches!(error, MetadataError::Incompatible(_)) => {
                report_failure(node, assignment, fresh, &error)
            }
            Err(error) => result = Err(error),
        }
    }
    let newest = opened.iter().map(|(set, ..)| set.assignment.voter.id).max();
    let saved = if newest > created { node.save(|state| state.voter = newest).await } else { Ok(()) };
    for (set, links, usable) in opened {
        if saved.is_err() && Some(set.assignment.voter.id) > created {
            // It has not spoken to any other voter, so it may be created again.
            let _ = set.replicas.close().await;
            continue;
        }
        links.enable();
        *node.local.drive_replicas.lock() = usable.filter(|usable| !usable.is_released);
        node.replicas.send_modify(|all| all.push(set));
    }
    result.and(saved)
}

struct Opening<'a> {
    node: &'a ClusterNode,
    goal: &'a Goal,
    assignment: &'a Assignment,
    fresh: bool,
    /// Set for a voter that has or had several replicas.
    usable: Option<DriveReplicas>,
}

impl Opening<'_> {
    async fn open(&self, state: &mut State, transport: Arc<RaftLinks>) -> Result<ReplicaSet, NodeError> {
        let Opening { node, goal, assignment, fresh, .. } = *self;
        let voter = assignment.voter;
        let layout =
            goal.topology.layout.as_ref().ok_or_else(|| NodeError::failed("the cluster has no layout"))?;
        if self.usable.is_some() {
            // No later start may count the replicas that the voter stops writing now.
            node.save(|_| {}).await?;
        }
        let placed = self.usable.clone().unwrap_or_else(|| only_replica(&goal.topology, voter));
        let mut shards = self
            .shard_configs(state, &placed, &layout.slots)
            .ok_or_else(|| drive_replicas::out_of_service(voter))?;
        if crate::lost_records::is_accepted(&node.settings.data_dir) {
            metadata::skip_lost_entries(&shards).await?;
            // Only a recovery replaces the learners, and skips the ids of several owners.
            if assignment.purpose == Purpose::Shared && !lost_records::has_peers(&goal.topology, assignment) {
                metadata::accept_lost_entries(&shards).await?;
            }
        }
        if placed.is_released {
            drive_replicas::keep_own(node, voter, &placed, &mut shards).await?;
        }
        if let Some(term) = goal.forced(assignment).or_else(|| recovery::pending_term(node, voter)) {
            // No other voter could replace this one.
            metadata::force_sole_voter(&shards, term).await.map_err(NodeError::failed)?;
        }
        let founders = match &assignment.purpose {
            Purpose::Child(split) => split.voters.iter().map(|voter| voter.id).collect(),
            _ => layout.founders.clone(),
        };
        let config =
            ReplicaSetConfig { shards, fresh, founders, grouping: goal.grouping(assignment), transport };
        Ok(node.settings.platform.open_voter(config).await?)
    }

    fn shard_configs(
        &self,
        state: &mut State,
        placed: &DriveReplicas,
        slots: &SlotTable,
    ) -> Option<Vec<ShardConfig>> {
        let (local, voter, drives) = (&self.node.local, self.assignment.voter, placed.drives());
        let bytes = local
            .bays
            .read()
            .values()
            .filter(|bay| drives.contains(&bay.drive))
            .map(|bay| applied_bytes(&bay.headroom()))
            .min()?;
        let budget = state.budgets.entry(voter.drive).or_default();
        let together =
            budget.upgrade().unwrap_or_else(|| Arc::new(PersistBudget::new(APPLIED_COMMANDS_MAX, bytes)));
        *budget = Arc::downgrade(&together);
        // A log is replayed under the slots that its shard began with.
        let first_slots = Arc::new(slots.before_splits(CONTROL_SHARD));
        let config = |&id: &ShardId| {
            let logs = placed.logs.iter().filter_map(|at| local.drive(at.drive)?.log_replica(id, at.since));
            let stores = placed.stores.iter().filter_map(|at| local.drive(at.drive)?.store_replica(at.since));
            let machine: Arc<dyn Machine> =
                if id == CONTROL_SHARD { Arc::new(ControlMachine) } else { Arc::new(Namespace) };
            Some(ShardConfig {
                id,
                voter: voter.id,
                machine,
                slots: if id < CONTROL_SHARD { first_slots.clone() } else { Arc::new(SlotTable::single(id)) },
                log_replicas: Some(logs.collect::<Vec<_>>()).filter(|logs| !logs.is_empty())?,
                log_count: self.goal.topology.drive_replicas(voter).map_or(1, |all| all.logs.len()),
                stores: Some(stores.collect::<Vec<_>>()).filter(|stores| !stores.is_empty())?,
                options: OPTIONS,
                together: together.clone(),
                workers: self.node.settings.platform.workers(),
            })
        };
        self.assignment.shards.iter().map(config).collect()
    }
}

/// The log and the store of a voter that has always had one of each.
fn only_replica(topology: &Topology, voter: Voter) -> DriveReplicas {
    let adopted = topology.adopted.as_ref().filter(|_| voter.id == FIRST_VOTER);
    let epochs = adopted.map_or([voter.id; 2], |it| [it.log_since, it.store_since]);
    let [logs, stores] = epochs.map(|since| vec![ReplicaPlacement { drive: voter.drive, since }]);
    DriveReplicas { logs, stores, is_released: false }
}

/// Frees the space of the replicas that their groups have dropped. A recovery that is not confirmed keeps them.
pub(super) async fn erase_unassigned(node: &ClusterNode, state: &mut State, goal: &Goal) {
    let mut kept = BTreeSet::new();
    for Assignment { voter, shards, .. } in goal.topology.assignments(node.id) {
        kept.extend(shards.into_iter().map(|shard| (voter.drive, shard)));
    }
    state.erased.retain(|replica| !kept.contains(replica));
    if goal.topology.groups.is_none() || node.has_unconfirmed_recovery() || node.awaits_cluster_key() {
        return;
    }
    for id in goal.topology.drives_of(node.id).unwrap_or_default() {
        let Some(drive) = node.local.drive(id) else { continue };
        for shard in drive.map.shards() {
            if !kept.contains(&(id, shard))
                && state.erased.insert((id, shard))
                && let Err(error) = erase(node, &drive, shard).await
            {
                tracing::error!(drive = drive_number(id), %error, "cannot erase a metadata replica that has moved; the drive gets no further voter");
                // The erasure may still be under way.
                drive.mark_log_failed();
            }
        }
    }
}

async fn erase(node: &ClusterNode, drive: &OpenDrive, shard: ShardId) -> Result<(), NodeError> {
    let Some((log, store)) = drive.log_replica(shard, 0).zip(drive.store_replica(0)) else { return Ok(()) };
    let (done, erased) = oneshot::channel();
    // A thread of its own, since the drive may hang.
    let work = async move { drop(done.send(metadata::erase_replica(&log, &store).await)) };
    let _thread = node.settings.platform.workers().start("erase-replica", work).map_err(NodeError::failed)?;
    Ok(timeout(4 * DRIVE_TIMEOUT, erased).await.map_err(NodeError::failed)?.map_err(NodeError::failed)??)
}

/// Completes when a set has failed. Cancel-safe.
pub(super) async fn until_one_stops(node: &ClusterNode) {
    let mut sets = node.replicas.subscribe();
    loop {
        let mut stops = vec![std::future::pending::<MetadataError>().boxed()];
        let current = sets.borrow_and_update().clone();
        for set in current {
            stops.push(async move { set.replicas.stopped().await }.boxed());
        }
        tokio::select! {
            biased;
            _ = sets.changed() => {}
            _ = select_all(stops) => return,
        }
    }
}

pub(super) async fn give_up_stopped(node: &ClusterNode) {
    // Sets that were being closed in order are gone by then.
    let _running = node.local.running.lock().await;
    let sets = node.replicas.borrow().clone();
    for set in sets {
        let Some(error) = set.replicas.stopped().now_or_never() else { continue };
        // The reason for this error is the one that is reported.
        let _ = close(node, |it| it.serial == set.serial).await;
        // A record with a valid checksum is not the drive's fault.
        let blames_drive = !matches!(error, MetadataError::Map(map::MapError::Inconsistent(_)));
        report_failure(node, &set.assignment, blames_drive, &error);
    }
}

/// `blames_drive`: the drive gets no other voter until the daemon restarts.
pub(super) fn report_failure(
    node: &ClusterNode,
    assignment: &Assignment,
    blames_drive: bool,
    error: &MetadataError,
) {
    let (voter, drive) = (assignment.voter, drive_number(assignment.voter.drive));
    tracing::error!(drive, %error, "this node's metadata replica has failed; the owner will replace it");
    if blames_drive && let Some(open) = node.local.drive(voter.drive) {
        open.mark_log_failed();
    }
    node.local.failed.lock().extend(assignment.shards.iter().map(|shard| (*shard, voter.id)));
}
