//! Decides what a cluster's node does with a log that is damaged, or ends before its synced mark.

use crate::bays::{BayError, Inspected};
use crate::cluster_node::{ClusterNode, NodeError};
use control::topology::drive_replicas::{DriveReplicas, STALE};
use control::topology::groups::{Assignment, Purpose};
use control::topology::{Topology, drive_number};
use drive::log::DriveLog;
use std::path::PathBuf;

impl ClusterNode {
    /// Whether a voter of this node is known to lack log entries that it has acknowledged.
    pub fn has_incomplete_log(&self) -> bool {
        let sets = self.replicas.borrow().clone();
        sets.iter().any(|set| set.replicas.progress().iter().any(|shard| shard.is_reverted))
    }
}

/// Prepares a drive for service. If its log has lost records:
///
/// - One of several replicas on this node's drives stays damaged, and is refilled from the others.
/// - A voter with peers keeps the shortened log, and abstains until it has compared it with theirs. If they are
///   all learners, it waits for a recovery.
/// - Without another copy, this fails with [`BayError::LostRecords`].
///
/// Any other damage to a log fails in the same way if a voter of this node has no other copy. Otherwise the log is replaced.
pub(super) async fn resolve(node: &ClusterNode, inspected: Inspected) -> Result<Inspected, NodeError> {
    if !inspected.has_damaged_log() {
        return Ok(inspected);
    }
    let (topology, drive) = (node.topology(), inspected.drive);
    let is_lost = inspected.has_lost_records();
    if !is_lost && topology.assignments(node.id).iter().all(|it| has_peers(&topology, it)) {
        return Ok(inspected);
    }
    let loss = format!("drive {}: {}", drive_number(drive), inspected.damage().join("; "));
    let replicas = topology.voter_of(node.id).and_then(|voter| topology.drive_replicas(voter));
    if let Some(replicas) = replicas.filter(|replicas| !replicas.is_released) {
        let logs = log_directories(node, &topology, replicas);
        let counting = node.blocking(move || logs.iter().filter(|log| DriveLog::verify(log).is_ok()).count());
        let intact = counting.await.map_err(NodeError::failed)?;
        if intact >= metadata::log_quorum(replicas.logs.len()) {
            return Ok(inspected);
        }
    } else if topology
        .assignments(node.id)
        .iter()
        .all(|it| it.voter.drive != drive || has_peers(&topology, it))
    {
        if !is_lost {
            return Ok(inspected);
        }
        tracing::error!(%loss, "the other voters have to supply the lost records");
        return node.blocking(move || inspected.accept_loss()).await.map_err(NodeError::failed);
    }
    Err(BayError::LostRecords(loss).into())
}

/// The directories of the log replicas that count towards a quorum.
fn log_directories(node: &ClusterNode, topology: &Topology, replicas: &DriveReplicas) -> Vec<PathBuf> {
    let drives = topology.node(node.id).map_or(&[][..], |own| &own.drives);
    let mut logs = Vec::new();
    for (bay, &drive) in (0..).zip(drives) {
        if !topology.has_failed(drive)
            && replicas.logs.iter().any(|at| at.drive == drive && at.since != STALE)
        {
            logs.push(node.settings.path(bay).join("log"));
        }
    }
    logs
}

/// Whether the shards of `assignment` have another voter, which may still be a learner.
pub(super) fn has_peers(topology: &Topology, assignment: &Assignment) -> bool {
    match (&assignment.purpose, &topology.groups) {
        (Purpose::Group(index), Some(layout)) => {
            layout.groups.get(*index).is_some_and(|group| group.all().any(|it| it.id != assignment.voter.id))
        }
        (Purpose::Child(split), _) => split.voters.len() > 1,
        _ => topology.all_voters().any(|it| it.id != assignment.voter.id),
    }
}
