//! Recovers the groups that have lost their majority, in a cluster with voters for each group.
//!
//! The decision is a set of documents with a far higher revision, which heartbeats spread. Its topology begins a new
//! generation, and lists one voter for each such group. Each later step can be repeated after a crash:
//!
//! 1. Each survivor's node saves the documents, and makes its voter the only one.
//! 2. [`restore_documents`] puts them into the control shard.
//! 3. [`finish`] skips the ids of all shards, and reconciles them. No owner serves before, since any may create an inode in any slot.

use super::{POLL_INTERVAL, RecoveryPlan, check_skipped, lost_stripe_groups, refuse, skip_commands, survey};
use crate::cluster_node::claims::EPOCH_DOCUMENT;
use crate::cluster_node::shard_service::{self, Answer, Question};
use crate::cluster_node::witness::Replicas;
use crate::cluster_node::{ClusterNode, NodeError, Ownership, groups, topology_of};
use control::recovery::{DOCUMENT, EPOCH_GAP, REVISION_GAP, Recovery};
use control::snapshot::{self, Snapshot};
use control::topology::groups::GroupVoters;
use control::topology::{self, Topology, Voter, node_of_voter};
use metadata::{Course, LeaderShard, ShardProgress, Tenure};
use placement::BLOCK_SLOTS;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{FsId, ShardId, Slot};

/// An owner resigns 7 s after the loss of its majority, and the next heartbeat shows the resignation.
const RESIGNATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a recovery has been decided, and the ids have not been skipped yet.
pub(super) fn is_pending(topology: &Topology) -> bool {
    topology.groups.as_ref().is_some_and(|layout| !layout.forced.is_empty())
}

/// The voters of a group that answer and are complete, with their progress in its shards.
fn complete_voters(
    group: &GroupVoters,
    replicas: &BTreeMap<u32, Replicas>,
) -> Vec<(Voter, Vec<ShardProgress>)> {
    let progress = |voter: Voter| {
        let own = replicas.get(&node_of_voter(voter.id))?;
        let shards = group
            .shards
            .iter()
            .map(|shard| own.get(shard).filter(|(id, it)| *id == voter.id && it.is_voter).map(|it| it.1));
        Some((voter, shards.collect::<Option<Vec<_>>>()?))
    };
    group.all().filter_map(progress).collect()
}

/// During a move, the shards may need a majority of the old voters as well as one of the new voters.
fn has_majority(group: &GroupVoters, complete: &[(Voter, Vec<ShardProgress>)]) -> bool {
    let votes = |voter: &Voter| {
        complete.iter().any(|(it, shards)| it == voter && shards.iter().all(|shard| !shard.is_reverted))
    };
    let (all, voters) = (group.all().count(), group.voters.len());
    // The topology does not list a voter that was replaced on its own node, but the shards may still count it.
    let new_id =
        group.voters.iter().map(|it| it.id).max().filter(|_| group.is_moving && group.retiring.is_empty());
    let old_votes = group.all().filter(|voter| Some(voter.id) != new_id).filter(votes).count();
    // The only voter cannot get lost entries back, although all voters answer.
    (complete.len() == all && (voters > 1 || group.voters.iter().all(votes)))
        || (2 * old_votes > all && 2 * group.all().take(voters).filter(votes).count() > voters)
}

/// The groups that seem to lack a majority, but are served. Either a move has been completed without the first owner's
/// knowledge, or the owner is about to resign.
fn served_without_majority(node: &ClusterNode, replicas: &BTreeMap<u32, Replicas>) -> BTreeSet<usize> {
    let topology = node.topology();
    let groups = topology.groups.iter().flat_map(|layout| &layout.groups).zip(node.group_owners());
    let found = groups.enumerate().filter(|(_, (group, (_, serves)))| {
        group.is_moving && *serves && !has_majority(group, &complete_voters(group, replicas))
    });
    found.map(|(index, _)| index).collect()
}

/// Plans the recovery once every owner that has lost its majority has resigned. `replicas` is a recent survey.
pub(super) async fn plan(
    node: &ClusterNode,
    replicas: BTreeMap<u32, Replicas>,
) -> Result<RecoveryPlan, NodeError> {
    let is_in_doubt = || !served_without_majority(node, &replicas).is_empty();
    if !is_in_doubt() {
        return plan_from(node, &replicas);
    }
    let deadline = Instant::now() + RESIGNATION_TIMEOUT;
    while is_in_doubt() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    plan_from(node, &survey(node).await?)
}

fn plan_from(node: &ClusterNode, replicas: &BTreeMap<u32, Replicas>) -> Result<RecoveryPlan, NodeError> {
    let (topology, owners) = (node.topology(), node.group_owners());
    let (Some(layout), Some(groups)) = (&topology.layout, &topology.groups) else {
        return refuse("the cluster is still forming");
    };
    let moved = served_without_majority(node, replicas);
    let (mut survivors, mut lost_nodes) = (BTreeMap::new(), BTreeSet::new());
    for (index, group) in groups.groups.iter().enumerate() {
        let complete = complete_voters(group, replicas);
        if moved.contains(&index) || has_majority(group, &complete) {
            continue;
        }
        let nodes: BTreeSet<u32> = group.all().map(|voter| node_of_voter(voter.id)).collect();
        let best = complete.iter().max_by_key(|(voter, shards)| {
            (shards[0].last_term, shards.iter().map(|it| it.last).sum::<u64>(), voter.id)
        });
        let Some((best, _)) = best else {
            return refuse(format!(
                "shard group {index} has no complete voter that answers; start one of the nodes {nodes:?}, or restore a backup"
            ));
        };
        survivors.insert(index, *best);
        lost_nodes
            .extend(topology.members().map(|it| it.id).filter(|id| nodes.contains(id) && !node.is_up(*id)));
    }
    if survivors.is_empty() {
        return refuse(
            "a majority of the voters works in each shard group, so the cluster needs no recovery; an election can take a minute",
        );
    }
    // One node decides, and no other has newer documents.
    let is_last_owner = |voter: &Voter| owners.first().is_some_and(|(id, _)| *id == node_of_voter(voter.id));
    let working =
        || complete_voters(&groups.groups[0], replicas).into_iter().map(|it| it.0).max_by_key(is_last_owner);
    let voter = survivors.get(&0).copied().or_else(working).unwrap_or(groups.groups[0].voters[0]);
    if node_of_voter(voter.id) != node.id {
        return refuse(format!("node {} has the newest metadata; run this there", node_of_voter(voter.id)));
    }
    let terms = replicas.values().flat_map(|own| own.values()).map(|(_, shard)| shard.term);
    let term = terms.chain(groups.forced.values().copied()).max().unwrap_or(0) + u64::from(EPOCH_GAP);
    let recovery = Recovery {
        voter,
        term,
        replacements: layout.replacements.saturating_add(EPOCH_GAP),
        lost_nodes,
        is_confirmed: false,
    };
    recovery.apply(&mut Topology::clone(&topology))?;
    Ok(RecoveryPlan {
        recovery,
        groups: layout.map.groups.len(),
        lost_groups: lost_stripe_groups(node, layout),
        survivors,
        planned_for: Some(groups.clone()),
    })
}

/// Installs the decision before it saves it, so that nothing which the control shard commits meanwhile takes effect.
pub(super) async fn decide(node: &ClusterNode, plan: &RecoveryPlan) -> Result<(), NodeError> {
    let mut next = Snapshot::clone(&node.snapshot.read());
    let mut topology = topology_of(&next).map_err(NodeError::Failed)?;
    let Some(mut layout) = topology.groups.clone().filter(|now| Some(now) == plan.planned_for.as_ref())
    else {
        return refuse("the voters have just changed; nothing was done, try again");
    };
    let epoch =
        next.record::<u32>(EPOCH_DOCUMENT).map_err(NodeError::Failed)?.unwrap_or(0).saturating_add(EPOCH_GAP);
    (layout.generation, layout.first_epoch) = (layout.generation + u64::from(EPOCH_GAP), epoch);
    // A child may have what its parent's survivor lacks.
    layout.splits.clear();
    for (index, survivor) in &plan.survivors {
        layout.force(*index, *survivor, plan.recovery.term);
    }
    plan.recovery.apply(&mut topology)?;
    topology.set_groups(layout);
    next.revision += REVISION_GAP;
    for (name, content) in topology::pages::documents(&next, topology.encode())? {
        next.set(&name, content)?;
    }
    next.set(EPOCH_DOCUMENT, snapshot::encode(&epoch))?;
    crate::cluster_node::key_rotation::add_anchor(&mut next, &*node.settings.random)?;
    next.set(DOCUMENT, snapshot::encode(&plan.recovery))?;
    tracing::warn!(lost_nodes = ?plan.recovery.lost_nodes, groups = ?plan.survivors.keys(), "recovering shard groups from one voter each");
    node.install(next);
    node.save(|_| {}).await?;
    node.exchange_documents().await;
    Ok(())
}

/// Call before a tenure reads the control shard. A tenure of the recovery's generation has only successors that know
/// the decision, and so repeat this if it is interrupted.
pub(in crate::cluster_node) async fn restore_documents(
    node: &ClusterNode,
    tenure: &Tenure,
    shard: &LeaderShard,
) -> Result<(), NodeError> {
    let own = node.snapshot.read().clone();
    if !is_pending(&node.topology()) || tenure.generation() != groups::generation(node) {
        return Ok(());
    }
    super::restore_if_behind(shard, &own).await
}

/// Call when an owner offers its shards to the others, before it gives out any id.
pub(in crate::cluster_node) async fn finish(ownership: &Ownership) -> Result<(), NodeError> {
    let node = ownership.node();
    if !ownership.owners().is_first() || !is_pending(&node.topology()) {
        while is_pending(&node.topology()) {
            sleep(POLL_INTERVAL).await;
        }
        return Ok(());
    }
    let (runs, mut floor) = (Vec::from_iter(ownership.slots().runs()), 0_u64);
    for (first, _, shard) in runs {
        loop {
            if let Ok(Answer::Floor(least)) = shard_service::ask(node, shard, Question::Floor(first)).await {
                floor = floor.max(least);
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    // Slot 0 comes last, since each repetition there skips further numbers.
    for block in (0..=u16::MAX / BLOCK_SLOTS).rev() {
        let slot = Slot(block * BLOCK_SLOTS);
        for command in skip_commands(node, slot, floor)? {
            check_skipped(&ownership.shards().submit(slot, command, Course::Home).await?)?;
        }
    }
    let ask = |shard: ShardId, first: Slot, filesystems: Vec<FsId>| async move {
        match shard_service::ask(node, shard, Question::Survey(first, filesystems)).await? {
            Answer::Survey(findings) => Ok(findings),
            _ => Err(NodeError::failed("unexpected reply of a shard's owner")),
        }
    };
    super::reconcile_shards(node, ownership.shards(), ownership.slots(), ask).await?;
    let finished = ownership.change(|topology, _| {
        let own = topology.groups.iter_mut().filter(|layout| layout.generation == ownership.generation());
        own.for_each(|layout| layout.forced.clear());
        Ok(())
    });
    finished.await?;
    tracing::warn!("the cluster is recovered; it frees nothing until `plexus cluster recover --confirm`");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(id: u64) -> Voter {
        Voter { id, drive: types::DriveId(0) }
    }

    fn is_majority(group: &GroupVoters, ids: &[u64]) -> bool {
        let shard =
            ShardProgress { term: 1, last: 1, last_term: 1, applied: 1, is_voter: true, is_reverted: false };
        has_majority(group, &Vec::from_iter(ids.iter().map(|id| (voter(*id), vec![shard]))))
    }

    #[test]
    fn a_voter_that_replaces_another_on_its_node_does_not_count_for_the_old_voters() {
        let new = (1 << 32) | 3;
        let mut group = GroupVoters { voters: [1, 2, new].map(voter).into(), ..GroupVoters::default() };
        assert!(is_majority(&group, &[1, new]));
        group.is_moving = true;
        assert!(is_majority(&group, &[1, 2]));
        assert!(!is_majority(&group, &[1, new]));
    }
}
