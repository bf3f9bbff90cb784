//! Runs voter 1 of a former single node on the drive replicas that the topology lists.
//!
//! A change of them reopens the voter. Once they are released, the voter drops them the next time it is opened, so
//! that clients see no pause for it.

use super::ClusterNode;
use control::cluster_map::ReplicaPlacement;
use control::topology::drive_replicas::{DriveReplicas, IntactReplicas, REMAINING, STALE};
use control::topology::{Topology, Voter, drive_number};
use metadata::{MetadataError, ShardConfig};
use placement::DriveState;
use std::sync::atomic::Ordering;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Those of `all` that can be opened.
pub(super) fn usable(node: &ClusterNode, topology: &Topology, all: &DriveReplicas) -> DriveReplicas {
    let mut usable = all.clone();
    for placements in [&mut usable.logs, &mut usable.stores] {
        placements.retain(|at| {
            at.since != STALE && !topology.has_failed(at.drive) && node.local.drive(at.drive).is_some()
        });
    }
    usable
}

/// Whether the voter runs on several drives, and must be reopened.
pub(super) fn are_outdated(node: &ClusterNode, topology: &Topology) -> bool {
    let Some(open) = node.local.drive_replicas.lock().clone() else { return false };
    let Some(all) = topology.voter_of(node.id).and_then(|voter| topology.drive_replicas(voter)) else {
        return true;
    };
    if !all.is_released {
        return usable(node, topology, all) != open;
    }
    // A follower must be able to take a snapshot.
    node.owner_epoch.load(Ordering::Acquire) == 0
        || node.group_table().is_some_and(|table| table.groups.len() > 1)
        || open.drives().into_iter().any(|drive| !topology.is(drive, DriveState::Up))
}

/// Completes when [`are_outdated`] becomes true.
pub(super) async fn until_outdated(node: &ClusterNode) {
    while node.local.drive_replicas.lock().is_some() {
        env::ticks::tick(POLL_INTERVAL).await;
        if are_outdated(node, &node.topology()) {
            return;
        }
    }
    std::future::pending().await
}

/// Reduces the closed `shards` from the `usable` replicas to those on the voter's own drive.
pub(super) async fn keep_own(
    node: &ClusterNode,
    voter: Voter,
    usable: &DriveReplicas,
    shards: &mut [ShardConfig],
) -> Result<(), MetadataError> {
    let gone = || out_of_service(voter);
    let since = |all: &[ReplicaPlacement]| all.iter().find(|at| at.drive == voter.drive).map(|at| at.since);
    let (log_since, store_since) = since(&usable.logs).zip(since(&usable.stores)).ok_or_else(gone)?;
    let drive = node.local.drive(voter.drive).ok_or_else(gone)?;
    for shard in shards {
        let mut log = drive.log_replica(shard.id, log_since).ok_or_else(gone)?;
        metadata::keep_one_log(shard, &log, drive.incarnation(REMAINING)).await?;
        log.incarnation = drive.incarnation(REMAINING);
        (shard.log_replicas, shard.log_count) = (vec![log], 1);
        shard.stores = vec![drive.store_replica(store_since).ok_or_else(gone)?];
    }
    Ok(())
}

pub(super) fn out_of_service(voter: Voter) -> MetadataError {
    MetadataError::Stopped(format!("drive {} is not in service", drive_number(voter.drive)))
}

/// Whether the voter runs on one half of a mirror.
pub(crate) fn lacks_mirror_half(node: &ClusterNode) -> bool {
    let topology = node.topology();
    let all = topology.voter_of(node.id).and_then(|voter| topology.drive_replicas(voter));
    all.is_some_and(|all| !all.is_released && all.logs.len() == metadata::MIRRORED_LOGS)
        && survey(node).logs.len() == 1
}

/// Returns the replicas that are complete, and marks the drives whose replica a shard has dropped.
pub(crate) fn survey(node: &ClusterNode) -> IntactReplicas {
    let (topology, mut intact) = (node.topology(), IntactReplicas::default());
    // The voter is not reopened while this is held.
    let open = node.local.drive_replicas.lock();
    let (Some(open), Some(voter)) = (open.as_ref(), node.replicas.borrow().first().cloned()) else {
        return intact;
    };
    let Some(all) = topology.voter_of(node.id).and_then(|voter| topology.drive_replicas(voter)) else {
        return intact;
    };
    let shards = voter.replicas.replica_status();
    let is_placed =
        |at: &ReplicaPlacement, now: &[ReplicaPlacement]| now.contains(at) && !topology.has_failed(at.drive);
    for at in open.logs.iter().filter(|at| is_placed(at, &all.logs)) {
        if node.local.drive(at.drive).is_some_and(|drive| drive.survey_log(at.since, &shards)) {
            intact.logs.insert(at.drive);
        }
    }
    for at in open.stores.iter().filter(|at| is_placed(at, &all.stores)) {
        if node.local.drive(at.drive).is_some_and(|drive| drive.survey_store(at.since, &shards)) {
            intact.stores.insert(at.drive);
        }
    }
    intact
}
