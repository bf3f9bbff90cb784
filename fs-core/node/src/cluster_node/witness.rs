//! Detects a voter that was put back from an older copy.
//!
//! Such a voter cannot know that by itself. So every node polls the voters for the entries that they have
//! applied, remembers those in its file `voters-seen`, and reminds the voters of them. A voter whose log ends
//! earlier abstains. It exchanges no Raft message with a node before it has had that node's reminder.

use super::{ClusterNode, wire};
use bytes::Bytes;
use control::record_file;
use control::topology::node_of_voter;
use fabric::{Access, FabricError, Handler, Link, Query, Registration, Who};
use futures_util::future::join_all;
use metadata::ShardProgress;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Releases before cluster version 6 lack it.
const SERVICE: &str = "witness/1";
const FILE: &str = "voters-seen";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A voter's id, and the last entry that it has applied in each shard.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
struct Seen {
    voter: u64,
    applied: Vec<u64>,
}

impl Query for Seen {}

/// A node's reply to a reminder.
#[derive(Serialize, Deserialize)]
pub(super) struct Testimony {
    /// What it remembers of the caller's voter.
    of_caller: Seen,
    /// Its own voter, if one runs and has taken note of the reminder.
    pub(super) voter: Option<(u64, Vec<ShardProgress>)>,
    /// The nodes that answer it.
    pub(super) up: BTreeSet<u32>,
}

#[derive(Default)]
pub(super) struct Witness {
    /// By node.
    seen: Mutex<BTreeMap<u32, Seen>>,
    /// The nodes whose reminder this node's voter has had in this run of the daemon.
    consulted: Mutex<BTreeSet<u32>>,
    links: Mutex<BTreeMap<u32, Arc<Link<Seen, Testimony>>>>,
}

impl Witness {
    pub(super) fn load(data_dir: &Path) -> Witness {
        let seen = record_file::read(&data_dir.join(FILE)).unwrap_or_else(|error| {
            tracing::warn!(%error, "this node has forgotten how far the voters were");
            None
        });
        Witness { seen: Mutex::new(seen.unwrap_or_default()), ..Witness::default() }
    }

    fn of(&self, node: u32) -> Seen {
        self.seen.lock().get(&node).cloned().unwrap_or_default()
    }
}

/// Whether this node's voter has had the reminder of `other`. Asks for it if not.
pub(super) async fn consult(node: &ClusterNode, other: u32) -> bool {
    let is_consulted = || node.witness.consulted.lock().contains(&other);
    if !is_consulted()
        && let Err(FabricError::Refused(reason)) = ask(node, other).await
        && reason == fabric::not_offered(other, SERVICE)
    {
        node.witness.consulted.lock().insert(other);
    }
    is_consulted()
}

/// Exchanges reminders with `other`, and remembers the progress of its voter.
pub(super) async fn ask(node: &ClusterNode, other: u32) -> Result<Testimony, FabricError> {
    let address = node.address_of(other).ok_or(FabricError::Closed)?;
    let new_link = || Arc::new(Link::new(address, SERVICE.to_owned(), wire::limits()));
    let link = node.witness.links.lock().entry(other).or_insert_with(new_link).clone();
    let before = node.witness.of(other);
    let (testimony, _) = link.call(before.clone(), Bytes::new(), Some(CALL_TIMEOUT)).await?;
    check_own_voter(node, other, &testimony.of_caller).await;
    if let Some((voter, progress)) = &testimony.voter {
        // A restarted voter applies its entries again. One whose log is shorter has recorded that by now.
        let earlier =
            |at: usize| before.applied.get(at).copied().filter(|_| before.voter == *voter).unwrap_or(0);
        let applied = progress.iter().enumerate().map(|(at, now)| earlier(at).max(now.applied).min(now.last));
        node.witness.seen.lock().insert(other, Seen { voter: *voter, applied: applied.collect() });
    }
    Ok(testimony)
}

/// Whether this node's voter, which is one of `voters`, soon applies all that a majority of them has logged by now.
pub(super) async fn catches_up_with(node: &ClusterNode, voters: &[u64]) -> bool {
    let Some(replicas) = node.replicas.borrow().clone() else { return false };
    let others =
        voters.iter().map(|voter| node_of_voter(*voter)).filter(|id| *id != node.id && node.is_up(*id));
    let replies = join_all(others.map(|id| ask(node, id))).await;
    let others: Vec<_> = replies.into_iter().filter_map(|reply| reply.ok()?.voter).collect();
    let is_reached = |(voter, progress): &&(u64, Vec<ShardProgress>)| {
        voters.contains(voter)
            && replicas.progress().iter().zip(progress).all(|(own, it)| own.applied >= it.last)
    };
    let caught_up = async {
        while others.iter().filter(is_reached).count() < voters.len() / 2 {
            tokio::time::sleep(POLL_INTERVAL / 10).await;
        }
    };
    tokio::time::timeout(CALL_TIMEOUT, caught_up).await.is_ok()
}

/// Compares this node's voter with what `other` has `seen` of it. Returns its id and progress.
async fn check_own_voter(node: &ClusterNode, other: u32, seen: &Seen) -> Option<(u64, Vec<ShardProgress>)> {
    let replicas = node.replicas.borrow().clone()?;
    let is_shorter = replicas.progress().iter().zip(&seen.applied).any(|(now, applied)| now.last < *applied);
    if seen.voter == replicas.voter() && is_shorter {
        tracing::warn!(
            "node {other} has seen log entries on this voter that are gone; was it restored from a copy?"
        );
        replicas.mark_reverted().await.ok()?;
    }
    node.witness.consulted.lock().insert(other);
    Some((replicas.voter(), replicas.progress()))
}

/// Polls the voters, until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let (mut saved, mut is_failing) = (node.witness.seen.lock().clone(), false);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let topology = node.topology();
        let mut voters = Vec::new();
        if let Some(layout) = &topology.layout {
            voters.extend(layout.voters.iter().chain(&layout.retiring).map(|voter| node_of_voter(voter.id)));
        }
        node.witness.seen.lock().retain(|id, _| voters.contains(id));
        voters.retain(|id| *id != node.id && node.is_up(*id));
        join_all(voters.into_iter().map(|id| ask(&node, id))).await;
        let (seen, path) = (node.witness.seen.lock().clone(), node.directory.path.join(FILE));
        if seen != saved {
            match node.blocking(move || record_file::overwrite(&path, &seen).map(|()| seen)).await {
                Ok(Ok(seen)) => (saved, is_failing) = (seen, false),
                Ok(Err(error)) if !is_failing => {
                    tracing::warn!(%error, "cannot record how far the voters are; will retry");
                    is_failing = true;
                }
                _ => {}
            }
        }
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), wire::limits())
}

struct Service(Arc<ClusterNode>);

impl Handler<Seen, Testimony> for Service {
    async fn handle(&self, peer: &fabric::Peer, seen: Seen, _: Bytes) -> (Testimony, Bytes) {
        let (node, caller) = (&self.0, if let Who::Node(id) = peer.who { id } else { 0 });
        let voter = check_own_voter(node, caller, &seen).await;
        let up = node.topology().members().map(|member| member.id).filter(|id| node.is_up(*id)).collect();
        (Testimony { of_caller: node.witness.of(caller), voter, up }, Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen() {
        let seen = BTreeMap::from([(2_u32, Seen { voter: 3, applied: vec![4, 5] })]);
        assert_eq!(control::snapshot::encode(&seen), [1, 1, 2, 3, 2, 4, 5][..]);
    }
}
