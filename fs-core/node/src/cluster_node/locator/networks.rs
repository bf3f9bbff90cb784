//! A node's second network, and the [`Neighbours`] that its connections and reads follow.
//!
//! A connection on a network that fails ends for want of keep-alives, and its successor takes the other network.

use super::{ClusterNode, INTERVAL};
use control::documents::Documents;
use control::snapshot;
use fabric::Neighbours;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::Feature;

/// Holds [`Addresses`].
const DOCUMENT: &str = "second-addresses";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Addresses = BTreeMap<u32, SocketAddr>;

/// The other nodes according to this node's documents.
pub fn neighbours(node: &ClusterNode) -> Neighbours {
    let topology = node.topology();
    let zone = topology.node(node.id).and_then(|own| own.zone());
    let in_zone = topology.members().filter(|member| zone.is_some() && member.zone() == zone);
    let (_, all) = node.read::<Addresses>(DOCUMENT).unwrap_or_default();
    Neighbours {
        in_zone: in_zone.map(|member| member.id).collect(),
        second_addresses: topology.members().filter_map(|it| Some((it.id, *all.get(&it.id)?))).collect(),
    }
}

/// Keeps the node's identity up to date. Never returns.
pub(super) async fn follow(node: &ClusterNode) {
    let mut changes = node.changes();
    loop {
        node.identity.set_neighbours(neighbours(node));
        // The sender is a part of the node.
        let _ = changes.changed().await;
    }
}

/// Serves the cluster port at a second address too, or withdraws a former one. Runs until the task is aborted.
#[env::boxed]
pub async fn serve_second_network(node: Arc<ClusterNode>, address: Option<SocketAddr>) {
    let is_local = node.topology().node(node.id).is_some_and(|own| own.address.ip().is_loopback());
    match address {
        Some(address) if address.ip().is_loopback() && !is_local => {
            tracing::error!("ignoring cluster.second_listen: other machines cannot reach {address}");
        }
        Some(address) => {
            tokio::join!(listen(&node, address), publish(&node, Some(address)), check_networks(&node));
        }
        None => {}
    }
    publish(&node, None).await;
}

/// The network may be down when the node starts.
async fn listen(node: &ClusterNode, address: SocketAddr) {
    loop {
        match node.settings.platform.listen(address).await {
            Ok(listener) => return listener(node.port.clone()).await,
            Err(error) => tracing::warn!(%error, "cannot open {address} (cluster.second_listen); will retry"),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Keeps this node's entry in the document. Never returns.
async fn publish(node: &ClusterNode, address: Option<SocketAddr>) {
    let mut changes = node.changes();
    loop {
        let (version, mut all) = node.read::<Addresses>(DOCUMENT).unwrap_or_default();
        if all.remove(&node.id) == address || !node.supports(Feature::SecondNetwork) {
            // The sender is a part of the node.
            let _ = changes.changed().await;
            continue;
        }
        all.extend(address.map(|address| (node.id, address)));
        if let Err(error) = node.put(DOCUMENT, version, snapshot::encode(&all)).await {
            tracing::debug!(%error, "cannot record this node's second address yet");
        }
        sleep(INTERVAL).await;
    }
}

/// Tries both addresses of the next node that is up, since a failed network would otherwise go unnoticed until the
/// other fails too. Never returns.
async fn check_networks(node: &ClusterNode) {
    let mut failed = BTreeSet::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some((id, second)) = next_node(node) else { continue };
        for address in [node.identity.route(id).unwrap_or(second), second] {
            if node.locator.caller.answers(id, address).await {
                if failed.remove(&address) {
                    tracing::info!("node {id} answers at {address} again");
                }
            } else if node.is_up(id) && failed.insert(address) {
                tracing::warn!("node {id} is up, but does not answer at {address}; check that network");
            }
        }
    }
}

fn next_node(node: &ClusterNode) -> Option<(u32, SocketAddr)> {
    let others =
        neighbours(node).second_addresses.into_iter().filter(|(id, _)| *id != node.id && node.is_up(*id));
    others.min_by_key(|(id, _)| id.wrapping_sub(node.id))
}
