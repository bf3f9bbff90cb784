//! Stops a node that was restored from a copy of the time when it was the only voter.
//!
//! Such a copy needs no other node to elect it, so it serves its old files until a node of the real cluster reaches it.
//! The file `outdated` then keeps it from starting again.
//!
//! An only voter that is the owner has all that was ever committed. So any document or voter that it does not know
//! proves that it is a copy, whatever it has written since. If no other voter is known, the file holds a recovery,
//! which `plexusd accept-loss` puts in force. Otherwise the file is empty.

pub(super) mod history;
pub(super) mod notice;
#[cfg(test)]
mod tests;

use super::claims::EPOCH_DOCUMENT;
use super::local::voters::OpenSet;
use super::witness::Replicas;
use super::{ClusterNode, NodeError, recovery, topology_of};
use control::node_keys::{ANCHORS_DOCUMENT, TrustAnchors};
use control::record_file;
use control::recovery::{EPOCH_GAP, Recovery};
use control::snapshot::Snapshot;
use control::topology::groups::Purpose;
use control::topology::{self, Topology, node_of_voter};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use types::ShardId;

const FILE: &str = "outdated";
/// Much longer than a copy takes to become the owner, to compare its documents with a node's, and to stop.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(30);

/// When this node was first and last offered documents that lack one of its changes.
#[derive(Default)]
pub(super) struct Doubt(Mutex<Option<(Instant, Instant)>>);

impl Doubt {
    /// Records an offer. Returns whether the offers have gone on for longer than those of a copy.
    fn has_lasted(&self, now: Instant) -> bool {
        let mut offers = self.0.lock();
        let first = match *offers {
            Some((first, last)) if now.duration_since(last) < DOUBT_TIMEOUT => first,
            _ => now,
        };
        *offers = Some((first, now));
        now.duration_since(first) >= DOUBT_TIMEOUT
    }
}

fn has_recovery(file: &Path) -> bool {
    file.metadata().is_ok_and(|it| it.len() > 0)
}

fn reason(id: u32, file: &Path) -> String {
    if has_recovery(file) {
        return format!(
            "this data directory is an older copy of node {id}; if no other node is a voter and no newer copy exists, run `plexusd accept-loss` to go on without the later changes"
        );
    }
    format!(
        "this data directory is a copy of node {id} from before its cluster grew; replace the node, or if no other node has the metadata, stop them all and delete {}",
        file.display()
    )
}

/// Fails if an earlier run has found that this node is a copy.
pub(super) fn refuse_start(data_dir: &Path, id: u32) -> Result<(), NodeError> {
    let file = data_dir.join(FILE);
    if file.exists() { Err(NodeError::Refused(reason(id, &file))) } else { Ok(()) }
}

/// Ends this run of the daemon, and refuses all later ones.
pub(super) fn stop(node: &ClusterNode) {
    let file = node.directory.path.join(FILE);
    if (!file.exists() || has_recovery(&file))
        && let Err(error) = env::durable::replace(&file, &[])
    {
        tracing::warn!(%error, "cannot record that this node is outdated; do not start it again");
    }
    node.locator.displace(reason(node.id, &file));
}

/// Like [`stop`], but offers a recovery if the documents name no other voter.
#[env::boxed]
async fn stop_for_recovery(node: &ClusterNode) {
    // The recovery goes on with the newest documents.
    if let Err(error) = node.save(|_| {}).await {
        tracing::warn!(%error, "cannot save the cluster's configuration on this node");
    }
    let _only_one = node.state.lock().await;
    let file = node.directory.path.join(FILE);
    if file.exists() || plan(node).is_some_and(|plan| record_file::replace(&file, &plan).is_ok()) {
        node.locator.displace(reason(node.id, &file));
    } else {
        stop(node);
    }
}

/// The recovery that skips all ids, epochs and revisions that the lost changes may have used, and removes no node.
fn plan(node: &ClusterNode) -> Option<Recovery> {
    let (topology, set) = (node.topology(), node.replicas.borrow().first().cloned()?);
    let voter = set.assignment.voter;
    let term = set.replicas.progress().iter().map(|shard| shard.term).max()? + u64::from(EPOCH_GAP);
    let replacements = topology.layout.as_ref()?.replacements.saturating_add(EPOCH_GAP);
    let is_only_voter = topology.all_voters().all(|it| it.id == voter.id);
    let plan = Recovery { voter, term, replacements, lost_nodes: BTreeSet::new(), is_confirmed: false };
    is_only_voter.then_some(plan)
}

/// Lets the next start of a stopped copy recover the cluster. Returns whether a recovery was on offer.
pub(crate) fn accept(data_dir: &Path) -> io::Result<bool> {
    let file = data_dir.join(FILE);
    if !has_recovery(&file) {
        return Ok(false);
    }
    std::fs::rename(&file, data_dir.join(recovery::FILE))?;
    env::durable::sync_parent(&file)?;
    Ok(true)
}

/// Whether `set` is the only voter of all shards.
pub(super) fn is_alone(set: &OpenSet) -> bool {
    set.assignment.purpose == Purpose::Shared && set.replicas.is_only_voter()
}

fn is_only_voter(node: &ClusterNode) -> bool {
    let set = node.replicas.borrow().first().cloned();
    set.is_some_and(|set| is_alone(&set))
}

/// Whether this node has all committed documents, unless it is a copy. Read the documents after this.
pub(super) fn is_only_owner(node: &ClusterNode) -> bool {
    is_only_voter(node) && node.owner_epoch.load(Ordering::Acquire) > 0
}

/// Installs the documents that a heartbeat has brought, unless one of the two nodes follows a copy.
pub(super) async fn receive(node: &ClusterNode, theirs: Snapshot) {
    // Until it is the owner, its own documents may be behind its control shard. It reads the newest there.
    let (is_only_voter, is_owner) = (is_only_voter(node), node.owner_epoch.load(Ordering::Acquire) > 0);
    let own = node.snapshot.read().clone();
    let has_one_voter = || topology_of(&theirs).is_ok_and(|it| it.all_voters().count() == 1);
    if !is_only_voter {
        // Other nodes have to follow a majority that has lost changes. A copy from the time when further voters were
        // being filled names those too, but it soon stops.
        if theirs.revision > own.revision
            && lacks(&theirs, &own)
            && (is_owner || has_one_voter() || !node.witness.doubt.has_lasted(Instant::now()))
        {
            tracing::debug!("ignoring the configuration of an older copy of the only voter");
        } else {
            return node.install(theirs);
        }
    } else if is_owner && (theirs.revision > own.revision || lacks(&own, &theirs)) {
        let is_own = |id: u64| node.topology().voter_of(node.id).is_some_and(|voter| voter.id == id);
        if topology_of(&theirs).is_ok_and(|it| it.all_voters().all(|voter| is_own(voter.id))) {
            node.install(theirs);
            stop_for_recovery(node).await;
        } else {
            stop(node);
        }
    }
    node.call_listener();
}

/// Whether `later` lacks a change of `earlier`, although its revision is no lower.
fn lacks(later: &Snapshot, earlier: &Snapshot) -> bool {
    let recovery = |it: &Snapshot| {
        it.record::<Recovery>(control::recovery::DOCUMENT).ok().flatten().map(|last| last.term)
    };
    // A recovery gives changes up on purpose.
    if recovery(later) != recovery(earlier) {
        return false;
    }
    let is_contradicted = earlier.documents.iter().any(|(name, old)| {
        later.documents.get(name).is_none_or(|new| new.version <= earlier.revision && new != old)
    });
    // A majority, or a copy of an older release, records no tenure. It may have written those documents again, but
    // these counters never fall.
    let epoch = |it: &Snapshot| it.record::<u32>(EPOCH_DOCUMENT).ok().flatten();
    let counters = |it: Topology| {
        let (map, voters) = it.layout.as_ref().map_or((0, 0), |it| (it.map.epoch, it.replacements));
        [it.nodes.len() as u64, map, u64::from(voters)]
    };
    let has_fallen = || match (topology_of(later).map(counters), topology_of(earlier).map(counters)) {
        (Ok(new), Ok(old)) => new.into_iter().zip(old).any(|(new, old)| new < old),
        _ => false,
    };
    is_contradicted
        || history::has_forked(later, earlier)
        || epoch(later) < epoch(earlier)
        || (later.documents.get(topology::DOCUMENT) != earlier.documents.get(topology::DOCUMENT)
            && has_fallen())
}

/// Whether the last recovery went on with `voter`.
pub(super) fn has_recovered(node: &ClusterNode, voter: u64) -> bool {
    let last = node.snapshot.read().record::<Recovery>(control::recovery::DOCUMENT);
    last.is_ok_and(|last| last.is_some_and(|last| last.voter.id == voter))
}

/// Stops the only voter, whose log node `other` has seen longer. Returns without that until it has compared their documents.
pub(super) async fn stop_if_compared(node: &ClusterNode, other: u32) {
    if is_only_owner(node) && node.is_up(other) {
        node.exchange_documents().await;
        if node.is_up(other) {
            stop_for_recovery(node).await;
        }
    }
}

/// Whether the only voter may exchange Raft messages with a node whose `replicas` take themselves for voters. They may
/// have missed their removal. If they have become voters in entries that this node lacks, it stops.
pub(super) fn are_former_voters(node: &ClusterNode, replicas: &Replicas) -> bool {
    if !is_only_owner(node) {
        return false;
    }
    let topology = node.topology();
    let Some(layout) = &topology.layout else { return false };
    let has_gone_on = replicas.values().any(|(voter, progress)| {
        // A learner may have a promotion that was never committed.
        let is_promoted = progress.applied == progress.last && layout.voters.iter().any(|it| it.id == *voter);
        let is_unknown = (*voter >> 32) > u64::from(layout.replacements);
        progress.is_voter && node_of_voter(*voter) != node.id && (is_promoted || is_unknown)
    });
    if has_gone_on {
        stop(node);
    }
    !has_gone_on
}

/// Whether a certificate for node `caller` shows that a node has joined, although this node knows of no join.
///
/// An owner has all committed documents, and a node gets its certificate only after its join is committed. After a
/// revocation a certificate proves nothing, because a discarded drive has the authority's key.
pub(super) fn has_missed_join(node: &ClusterNode, caller: u32) -> bool {
    let is_owner = node.owner_epoch.load(Ordering::Acquire) > 0;
    let anchors = node.snapshot.read().record::<TrustAnchors>(ANCHORS_DOCUMENT);
    is_owner
        && caller != node.id
        && !node.is_standalone()
        && node.topology().nodes.len() == 1
        && anchors.is_ok_and(|anchors| anchors.is_some_and(|anchors| anchors.seeds.is_empty()))
}

/// Whether another node's `replicas` include a voter of `shards`, other than `own`, that no recovery has shut out.
pub(super) fn has_other_voter(node: &ClusterNode, replicas: &Replicas, shards: &[ShardId], own: u64) -> bool {
    replicas.iter().any(|(shard, (voter, progress))| {
        shards.contains(shard) && *voter != own && progress.is_voter && recovery::admits(node, *shard, *voter)
    })
}
