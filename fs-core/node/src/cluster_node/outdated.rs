//! Stops a node that was restored from a copy of the time when it was the only voter.
//!
//! Such a copy needs no other node to elect it, so it serves its old files until a node of the real cluster reaches it.
//! The empty file `outdated` then keeps it from starting again.

use super::witness::Replicas;
use super::{ClusterNode, NodeError, recovery};
use control::node_keys::{ANCHORS_DOCUMENT, TrustAnchors};
use std::path::Path;
use std::sync::atomic::Ordering;
use types::ShardId;

const FILE: &str = "outdated";

fn reason(id: u32, file: &Path) -> String {
    format!(
        "this data directory is a copy of node {id} from before its cluster grew; replace the node, or if no other node has the metadata, stop them all and delete {}",
        file.display()
    )
}

/// Fails if [`stop`] has been called in an earlier run.
pub(super) fn refuse_start(data_dir: &Path, id: u32) -> Result<(), NodeError> {
    let file = data_dir.join(FILE);
    if file.exists() { Err(NodeError::Refused(reason(id, &file))) } else { Ok(()) }
}

/// Ends this run of the daemon, and refuses all later ones.
pub(super) fn stop(node: &ClusterNode) {
    let file = node.directory.path.join(FILE);
    if !file.exists()
        && let Err(error) = env::durable::replace(&file, &[])
    {
        tracing::warn!(%error, "cannot record that this node is outdated; do not start it again");
    }
    node.locator.displace(reason(node.id, &file));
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
