//! Keeps this node's entry in the document `node-keys`, and replaces its key when a drive leaves the service.
//!
//! A new key is listed beside the old one, then stored and used, and then listed alone. A crash at any point
//! therefore leaves the node with a key that the others accept.

use super::{ClusterNode, NodeError};
use control::documents::Documents;
use control::node_keys::{DOCUMENT, NodeKey, NodeKeys};
use control::snapshot;
use control::topology::Topology;
use env::{Clock, Random};
use fabric::Credentials;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::{DriveId, Feature};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Stands in an entry for the drives that left before the list existed.
const UNKNOWN_DRIVE: DriveId = DriveId(u32::MAX);

/// The entry of `node` when it has only this key.
pub(super) fn entry(topology: &Topology, node: u32, credentials: &Credentials) -> NodeKey {
    let drives = topology.node(node).into_iter().flat_map(|node| node.drives.iter().copied());
    NodeKey {
        fingerprints: fabric::key_fingerprint(&credentials.certificate).into_iter().collect(),
        drives: drives.filter(|drive| !topology.has_failed(*drive)).collect(),
    }
}

pub(super) fn secret(random: &dyn Random) -> [u8; 32] {
    let mut secret = [0; 32];
    random.fill(&mut secret);
    secret
}

/// Refuses connections from and to keys that are not listed.
pub(super) fn guard_connections(node: &Arc<ClusterNode>) {
    let weak = Arc::downgrade(node);
    node.port.check_keys(move |id, key| weak.upgrade().is_some_and(|node| is_listed(&node, id, key)));
    let weak = Arc::downgrade(node);
    // Without an owner the list may be out of date, and only the reply to a heartbeat brings the current one.
    node.identity.check_server_keys(move |id, key| {
        weak.upgrade().is_some_and(|node| is_listed(&node, id, key) || node.owner().is_none())
    });
}

fn is_listed(node: &ClusterNode, id: u32, key: &[u8; 32]) -> bool {
    let keys = node.snapshot.read().record::<NodeKeys>(DOCUMENT);
    keys.is_ok_and(|keys| keys.is_none_or(|keys| keys.accepts(id, key)))
}

/// Adds the keys and drives of `added` to the entry of node `id`, if the cluster has a list.
pub(super) async fn list(node: &ClusterNode, id: u32, added: &NodeKey) -> Result<(), NodeError> {
    if node.get(DOCUMENT).is_none() {
        return Ok(());
    }
    let add = |keys: &mut NodeKeys| {
        let entry = keys.nodes.entry(id).or_default();
        entry.fingerprints.extend(&added.fingerprints);
        entry.drives.extend(&added.drives);
        Ok(())
    };
    node.update(DOCUMENT, add).await
}

/// Follows the documents, until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let mut changes = node.changes();
    loop {
        if node.owner().is_none() {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if let Err(error) = converge(&node).await {
            tracing::warn!(%error, "cannot update the list of the nodes' keys; will retry");
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn converge(node: &Arc<ClusterNode>) -> Result<(), NodeError> {
    if !node.supports(Feature::NodeKeyRotation) {
        return Ok(());
    }
    let (topology, grant_secret) = (node.topology(), secret(&*node.settings.random));
    if node.get(DOCUMENT).is_none() {
        let keys = NodeKeys { older_nodes: topology.nodes.len() as u32, grant_secret, ..NodeKeys::default() };
        return match node.put(DOCUMENT, 0, snapshot::encode(&keys)).await {
            Err(control::documents::DocumentError::Conflict) => Ok(()),
            created => Ok(created?),
        };
    }
    let (_, keys) = node.read::<NodeKeys>(DOCUMENT)?;
    let (listed, mut wanted) = (keys.nodes.get(&node.id), entry(&topology, node.id, &node.credentials()));
    if listed.is_none_or(|listed| !listed.drives.is_subset(&wanted.drives)) {
        wanted.fingerprints = rotate(node, wanted.fingerprints).await?;
    }
    let is_removed = |id: &u32| topology.node(*id).is_some_and(|node| node.removed);
    if listed == Some(&wanted) && !keys.nodes.keys().any(is_removed) {
        return Ok(());
    }
    let settle = |keys: &mut NodeKeys| {
        let old = keys.nodes.insert(node.id, wanted.clone());
        if old.is_none_or(|old| old.fingerprints != wanted.fingerprints) || keys.nodes.keys().any(is_removed)
        {
            keys.grant_secret = grant_secret;
        }
        keys.nodes.retain(|id, _| !is_removed(id));
        Ok(())
    };
    node.update(DOCUMENT, settle).await
}

/// Switches from the key `old` to a new one, and returns its fingerprint. Both are listed afterwards.
async fn rotate(node: &Arc<ClusterNode>, old: BTreeSet<[u8; 32]>) -> Result<BTreeSet<[u8; 32]>, NodeError> {
    // Closes the drives that have left, so that they get no copy of the new key.
    node.converge_working_drives().await?;
    let _only_one = node.renewing.lock().await;
    let credentials =
        node.authority()?.issue(node.id, node.clock().now().seconds).map_err(NodeError::failed)?;
    let new: BTreeSet<_> = fabric::key_fingerprint(&credentials.certificate).into_iter().collect();
    let list_both = |keys: &mut NodeKeys| {
        let unlisted = NodeKey { drives: [UNKNOWN_DRIVE].into(), ..NodeKey::default() };
        keys.nodes.entry(node.id).or_insert(unlisted).fingerprints = &old | &new;
        Ok(())
    };
    node.update(DOCUMENT, list_both).await?;
    node.use_credentials(credentials).await?;
    super::revocation::keep_connections(node).await;
    tracing::info!("this node has a new key; the one on its former drives is being revoked");
    Ok(new)
}
