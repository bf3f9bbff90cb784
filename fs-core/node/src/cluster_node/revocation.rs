//! Ends the connections of revoked keys, and keeps those of a node that has only replaced its key.

use super::{ClusterNode, wire};
use bytes::Bytes;
use control::node_keys::{DOCUMENT, NodeKeys};
use fabric::{Access, FabricError, Handler, KeyedConnections, Link, Peer, Query};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::Feature;

const SERVICE: &str = "rekey/1";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const ATTEMPTS: usize = 3;

/// The ids of the caller's connections with the callee.
#[derive(Serialize, Deserialize)]
struct Rekey(Vec<[u8; 32]>);

impl Query for Rekey {}

struct Service(KeyedConnections);

impl Handler<Rekey, ()> for Service {
    async fn handle(&self, peer: &Peer, request: Rekey, _: Bytes) -> ((), Bytes) {
        self.0.rekey(peer, &request.0);
        ((), Bytes::new())
    }
}

/// Runs until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    let service = Arc::new(Service(node.identity.connections().clone()));
    let _service = node.port.register(SERVICE, Access::Nodes, service, wire::limits());
    loop {
        env::ticks::tick(POLL_INTERVAL).await;
        // A node of an earlier release would lose its own connections with each new key.
        if node.supports(Feature::ClosedRevokedConnections) {
            close_unlisted(&node);
        }
    }
}

fn close_unlisted(node: &ClusterNode) {
    // The keys are read last, so they are no older than those that admitted the connections.
    let connections = node.identity.connections().list();
    let has_owner = !connections.is_empty() && node.owner().is_some();
    let Ok(Some(keys)) = node.snapshot.read().record::<NodeKeys>(DOCUMENT) else { return };
    for connection in connections {
        // Without an owner, only a reply can bring this node the current list.
        if (has_owner || connection.is_incoming()) && !keys.accepts(connection.node, &connection.key()) {
            tracing::info!(node = connection.node, "closing a connection whose key is not listed");
            connection.close();
        }
    }
}

/// Moves this node's connections to its new key. A node that misses this closes them, and they are made again.
pub(super) async fn keep_connections(node: &ClusterNode) {
    let mut left: BTreeSet<u32> = node.identity.connections().list().iter().map(|it| it.node).collect();
    for _ in 0..ATTEMPTS {
        left.retain(|other| node.is_up(*other));
        if left.is_empty() {
            return;
        }
        // Each end must know the other's newest key.
        node.exchange_documents().await;
        let calls: Vec<_> = left.iter().map(|other| rekey(node, *other)).collect();
        let results = join_all(calls).await;
        left = left
            .into_iter()
            .zip(results)
            .filter_map(|(other, result)| result.is_err().then_some(other))
            .collect();
    }
}

async fn rekey(node: &ClusterNode, other: u32) -> Result<(), FabricError> {
    let address = node.address_of(other).ok_or(FabricError::Closed)?;
    let link = Link::<Rekey, ()>::new(address, SERVICE.to_owned(), wire::limits());
    let client = link.client().await?;
    let ids =
        node.identity.connections().list().iter().filter(|it| it.node == other).map(|it| it.id).collect();
    client.call(Rekey(ids), Bytes::new(), Some(CALL_TIMEOUT)).await.map(drop)
}
