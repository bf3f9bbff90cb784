//! Brings back a member that was off during a recovery, and knows of a revocation that the survivors have missed.
//!
//! Each side may then refuse the other's key, and neither can tell the other from the holder of the discarded drive. So
//! the administrator carries a join token across. Its anchor is no older than the recovery and proves the cluster, and
//! its secret proves the member. The member comes back with a new key, and keeps its id and its drives.

use super::{CONNECT_TIMEOUT, JOIN_TIMEOUT, TOKENS_DOCUMENT, limits};
use crate::cluster_node::{ClusterNode, NodeError, key_rotation};
use bytes::Bytes;
use control::node_keys::NodeKey;
use control::recovery::Recovery;
use control::snapshot::Snapshot;
use control::tokens::{IssuedJoinTokens, JoinToken};
use env::Clock;
use fabric::{Access, Address, Client, FabricError, Handler, Peer, Query, Registration, Trust};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::time::timeout;

const SERVICE: &str = "rejoin/1";

#[derive(Serialize, Deserialize)]
struct Rejoin {
    secret: [u8; 32],
    node: u32,
    /// The fingerprint of the member's new key.
    key: [u8; 32],
    /// The term of the last recovery that the member knows of.
    recovery: Option<u64>,
}

impl Query for Rejoin {}

/// The cluster's documents, or the reason for a refusal.
type RejoinReply = Result<Snapshot, String>;

/// Whether `node` may be locked out of the cluster that has made `token`.
#[must_use]
pub fn applies(node: &ClusterNode, token: &JoinToken) -> bool {
    token.fingerprint == node.identity.fingerprint() && token.anchor.is_some() && node.owner().is_none()
}

/// Redeems `token` at the first of its nodes that proves itself, and adopts that node's documents.
#[env::boxed]
pub async fn rejoin(node: &ClusterNode, token: &JoinToken) -> Result<(), NodeError> {
    let client = connect(token).await?;
    let _only_one = node.renewing.lock().await;
    let credentials =
        node.authority()?.issue(node.id, node.clock().now().seconds).map_err(NodeError::failed)?;
    let key = fabric::key_fingerprint(&credentials.certificate)
        .ok_or_else(|| NodeError::failed("this node's new certificate is malformed"))?;
    let request = Rejoin { secret: token.secret, node: node.id, key, recovery: last_recovery(node)? };
    let (reply, _) =
        client.call(request, Bytes::new(), Some(JOIN_TIMEOUT)).await.map_err(NodeError::failed)?;
    let documents = reply.map_err(NodeError::Refused)?;
    // The key comes first: a node that has an owner removes all keys but its present one from its entry.
    node.use_credentials(credentials).await?;
    node.install(documents);
    node.save(|_| {}).await
}

fn last_recovery(node: &ClusterNode) -> Result<Option<u64>, NodeError> {
    let record = node.snapshot.read().record::<Recovery>(control::recovery::DOCUMENT);
    Ok(record.map_err(NodeError::Failed)?.map(|recovery| recovery.term))
}

async fn connect(token: &JoinToken) -> Result<Client<Rejoin, RejoinReply>, NodeError> {
    let mut failures = Vec::new();
    for &address in &token.addresses {
        let pinned =
            Address::Pinned { address, fingerprint: token.fingerprint, trust: Trust::new(token.anchor) };
        let connected =
            timeout(CONNECT_TIMEOUT, pinned.connect::<Rejoin, RejoinReply>(SERVICE, limits())).await;
        match connected.unwrap_or(Err(FabricError::TimedOut)) {
            Ok(client) => return Ok(client),
            Err(error) => failures.push(format!("{address}: {error}")),
        }
    }
    Err(NodeError::Failed(format!("cannot reach the token's cluster: {}", failures.join("; "))))
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(SERVICE, Access::Anyone, Arc::new(Service(node.clone())), limits())
}

struct Service(Arc<ClusterNode>);

impl Service {
    async fn admit(&self, peer: &Peer, request: Rejoin) -> Result<Snapshot, NodeError> {
        let (node, Rejoin { secret, node: id, key, recovery }) = (&self.0, request);
        let now = env::steady::time(node.clock().now().seconds);
        let redeem = |tokens: &mut IssuedJoinTokens| {
            tokens.redeem(&secret, now).map_err(|error| NodeError::Refused(error.to_string()))
        };
        // A trial first: a stranger learns nothing of the topology, and a refused member keeps the token.
        redeem(&mut node.read(TOKENS_DOCUMENT)?.1)?;
        peer.set_authenticated();
        let refuse = |why: &str| Err(NodeError::Refused(format!("node {id} cannot join again: {why}")));
        if node.topology().node(id).is_none_or(|member| member.removed) {
            return refuse("it was removed; to use the machine again, empty its data directory and join");
        }
        // An old copy of a member is refused for a good reason: its voter has forgotten what it has acknowledged.
        if last_recovery(node)?.is_none_or(|last| Some(last) == recovery) {
            return refuse("it is still a member, and has missed no recovery");
        }
        if node.is_up(id) {
            return refuse("a daemon with that id is up");
        }
        node.update(TOKENS_DOCUMENT, redeem).await?;
        let added = NodeKey { fingerprints: [key].into(), ..NodeKey::default() };
        key_rotation::list(node, id, &added).await?;
        tracing::info!(node = id, "a node that missed a recovery has joined again");
        let documents = Snapshot::clone(&node.snapshot.read());
        Ok(documents)
    }
}

impl Handler<Rejoin, RejoinReply> for Service {
    async fn handle(&self, peer: &Peer, request: Rejoin, _: Bytes) -> (RejoinReply, Bytes) {
        (self.admit(peer, request).await.map_err(|error| error.to_string()), Bytes::new())
    }
}

#[cfg(test)]
mod tests;
