//! Moves this node to a new address, and finds the nodes that have moved.
//!
//! The topology cannot change before a majority has found each other, so nodes also pass addresses on directly.
//! Such an address is only a hint: it becomes a node's route once that node's certificate has answered there.
//! Each node then puts its own address into the topology.

pub(super) mod networks;

use super::{ClusterNode, NodeError, wire};
use crate::platform::{Listener, Platform};
use bytes::Bytes;
use control::record_file;
use control::topology::{Topology, TopologyError};
use fabric::{Access, Address, Client, FabricError, Handler, Identity, Query, Registration};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const SERVICE: &str = "locator/1";
const FILE: &str = "listen";
const INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The file `listen`. A node that joined with `--address` may have had another `cluster.listen` all along, so
/// only a change of that option moves it.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct LastStart {
    configured: Option<SocketAddr>,
    bound: SocketAddr,
}

/// The addresses at which the caller reaches nodes, with its own. The reply is the callee's run.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
struct Routes(BTreeMap<u32, SocketAddr>);

impl Query for Routes {}

pub(super) struct Locator {
    caller: Caller,
    /// Once the cluster port is open: this node's address in the topology at that time, and the one that it has bound.
    addresses: OnceLock<(SocketAddr, SocketAddr)>,
    hints: Mutex<BTreeMap<u32, SocketAddr>>,
    /// The error when this node is a copy that must not run.
    displaced: watch::Sender<Option<String>>,
}

impl Locator {
    pub(super) fn new(identity: &Identity, platform: Arc<dyn Platform>) -> Locator {
        let caller = Caller { identity: identity.without_routes(), platform };
        Locator {
            caller,
            addresses: OnceLock::new(),
            hints: Mutex::default(),
            displaced: watch::Sender::new(None),
        }
    }

    /// Opens the cluster port. The topology has this node at `recorded`, and `cluster.listen` is `configured`.
    pub(super) async fn open(
        &self,
        node: &ClusterNode,
        recorded: SocketAddr,
        configured: Option<SocketAddr>,
    ) -> Result<Listener, NodeError> {
        let (id, path, platform) = (node.id, node.directory.path.join(FILE), &self.caller.platform);
        let last: Option<LastStart> = record_file::read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "this node has forgotten its last cluster.listen");
            None
        });
        let is_gone = last.is_none()
            && configured.is_some_and(|new| new != recorded)
            && platform.listen(recorded).await.is_err_and(|it| it.kind() == ErrorKind::AddrNotAvailable);
        let bound = match (last, configured) {
            (Some(last), Some(new)) if last.configured != configured => new,
            (Some(last), _) => last.bound,
            (None, Some(new)) if is_gone => new,
            (None, _) => recorded,
        };
        if bound.ip().is_loopback() && !recorded.ip().is_loopback() {
            return Err(NodeError::Refused(format!(
                "node {id} cannot move from {recorded} to {bound} (cluster.listen): other machines cannot reach that"
            )));
        }
        let listener = platform.listen(bound).await;
        if (bound != recorded || listener.is_err()) && self.caller.answers(id, recorded).await {
            return Err(NodeError::Refused(is_a_copy(id, recorded)));
        }
        let listener = listener.map_err(|error| {
            let advice = match error.kind() {
                ErrorKind::AddrNotAvailable => {
                    "give this machine that address, or move the node by changing cluster.listen"
                }
                _ => "free the port, or move the node by changing cluster.listen",
            };
            NodeError::Refused(format!(
                "cannot open the cluster port {bound} of node {id}: {error}; {advice}"
            ))
        })?;
        self.record(node, bound, configured);
        Ok(listener)
    }

    /// Notes that the cluster port is open at `bound`.
    pub(super) fn record(&self, node: &ClusterNode, bound: SocketAddr, configured: Option<SocketAddr>) {
        let (now, path) = (LastStart { configured, bound }, node.directory.path.join(FILE));
        if record_file::read::<LastStart>(&path).ok().flatten() != Some(now)
            && let Err(error) = record_file::replace(&path, &now)
        {
            tracing::warn!(%error, "cannot record cluster.listen; its next change may go unnoticed");
        }
        node.identity.set_route(node.id, bound);
        self.addresses
            .get_or_init(|| (node.topology().node(node.id).map_or(bound, |own| own.address), bound));
    }

    /// Completes [`Locator::displaced`] with this error.
    pub(super) fn displace(&self, why: String) {
        self.displaced.send_replace(Some(why));
    }

    /// Waits until this node turns out to be a copy that must not run. Cancel-safe.
    pub(super) async fn displaced(&self) -> NodeError {
        let why = self.displaced.subscribe().wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        NodeError::Refused(why.unwrap_or_default())
    }
}

fn is_a_copy(id: u32, address: SocketAddr) -> String {
    format!(
        "this data directory is a copy of node {id}, which runs at {address}; to add this machine, empty the directory and join"
    )
}

/// Calls a node at a given address, whatever its route is.
struct Caller {
    identity: Identity,
    platform: Arc<dyn Platform>,
}

impl Caller {
    async fn send(&self, node: u32, address: SocketAddr, routes: Routes) -> Result<u64, FabricError> {
        let address = self.platform.route(Address::Node { address, node, identity: self.identity.clone() });
        let call = async {
            let client: Client<Routes, u64> = address.connect(SERVICE, wire::limits()).await?;
            Ok(client.call(routes, Bytes::new(), None).await?.0)
        };
        timeout(CALL_TIMEOUT, call).await.unwrap_or(Err(FabricError::TimedOut))
    }

    /// Whether `node` runs at `address`, also if it has removed this node.
    async fn answers(&self, node: u32, address: SocketAddr) -> bool {
        match self.send(node, address, Routes::default()).await {
            Err(FabricError::Refused(why)) => why == fabric::not_a_member(self.identity.node()),
            reply => reply.is_ok(),
        }
    }
}

/// Where `peer` is if it has moved like this node, which went from `old` to `new`: into another network with
/// the same host part, or to another port.
fn moved_alike(old: SocketAddr, new: SocketAddr, peer: SocketAddr) -> Option<SocketAddr> {
    fn renumber<const N: usize>(old: [u8; N], new: [u8; N], mut peer: [u8; N]) -> Option<[u8; N]> {
        let prefix = (0..N).rposition(|at| old[at] != new[at]).map_or(0, |at| at + 1);
        let is_neighbour = peer[..prefix] == old[..prefix];
        peer[..prefix].copy_from_slice(&new[..prefix]);
        is_neighbour.then_some(peer)
    }
    let ip: IpAddr = match (old.ip(), new.ip(), peer.ip()) {
        (IpAddr::V4(old), IpAddr::V4(new), IpAddr::V4(peer)) => {
            renumber(old.octets(), new.octets(), peer.octets())?.into()
        }
        (IpAddr::V6(old), IpAddr::V6(new), IpAddr::V6(peer)) => {
            renumber(old.octets(), new.octets(), peer.octets())?.into()
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, if peer.port() == old.port() { new.port() } else { peer.port() }))
}

impl ClusterNode {
    /// Reaches node `id` at `address` from now on, if it answers there.
    #[env::boxed]
    pub async fn locate(&self, id: u32, address: SocketAddr) -> Result<(), NodeError> {
        if !self.topology().members().any(|member| member.id == id) {
            return Err(TopologyError::NotFound(format!("node {id}")).into());
        }
        let run = self.locator.caller.send(id, address, Routes::default()).await.map_err(|error| {
            NodeError::Refused(format!(
                "node {id} does not answer at {address}: {error}; set its cluster.listen and start it"
            ))
        })?;
        if self.reports().get(&id).is_some_and(|report| report.run != run) {
            return Err(NodeError::Refused(format!(
                "{address} is a copy of node {id}, which is up; stop one of them"
            )));
        }
        self.identity.set_route(id, address);
        Ok(())
    }
}

/// Runs until the task is aborted.
pub(super) async fn run(node: Arc<ClusterNode>) {
    tokio::join!(networks::follow(&node), find_others(&node), record_own_address(&node));
}

async fn find_others(node: &ClusterNode) {
    // For each node, the run that has had the current routes.
    let (mut routes, mut informed) = (Routes::default(), BTreeMap::new());
    loop {
        let members: Vec<_> = node.topology().members().map(|member| (member.id, member.address)).collect();
        join_all(members.into_iter().map(|(id, recorded)| find(node, id, recorded))).await;
        let up = node.reports();
        let now: BTreeMap<_, _> = up.keys().filter_map(|id| Some((*id, node.identity.route(*id)?))).collect();
        if now.iter().any(|(id, address)| routes.0.get(id) != Some(address)) {
            informed.clear();
        }
        routes = Routes(now);
        for (&id, &address) in &routes.0 {
            if id != node.id
                && informed.get(&id) != Some(&up[&id].run)
                && let Ok(_) | Err(FabricError::Refused(_)) =
                    node.locator.caller.send(id, address, routes.clone()).await
            {
                informed.insert(id, up[&id].run);
            }
        }
        env::ticks::tick(INTERVAL).await;
    }
}

/// Tries the other addresses of a node that does not answer.
async fn find(node: &ClusterNode, id: u32, recorded: SocketAddr) {
    let Some(route) = node.identity.route(id) else { return node.identity.set_route(id, recorded) };
    let Some((former, bound)) = node.locator.addresses.get() else { return };
    let hint = node.locator.hints.lock().get(&id).copied();
    let candidates: BTreeSet<_> =
        [Some(recorded), hint, moved_alike(*former, *bound, recorded)].into_iter().flatten().collect();
    // A node that has moved stays up if it has a second network.
    let has_left = recorded != route
        && node.identity.neighbours().second_addresses.contains_key(&id)
        && !node.locator.caller.answers(id, route).await;
    for address in candidates {
        if address != route && (has_left || !node.is_up(id)) && node.locator.caller.answers(id, address).await
        {
            tracing::info!(node = id, %address, "found the node at a new address");
            return node.identity.set_route(id, address);
        }
    }
}

async fn record_own_address(node: &ClusterNode) {
    let Some(&(_, bound)) = node.locator.addresses.get() else { return };
    let mut topology = node.watch_topology();
    let address_in = |topology: &Topology| topology.node(node.id).map_or(bound, |own| own.address);
    loop {
        let moved = topology.wait_for(|now| address_in(now) != bound).await.map(|now| address_in(&now));
        let Ok(recorded) = moved else { return };
        if node
            .locator
            .caller
            .send(node.id, recorded, Routes::default())
            .await
            .is_ok_and(|run| run != node.run)
        {
            node.locator.displace(is_a_copy(node.id, recorded));
            return;
        }
        let record = node.update_topology(|now| {
            now.nodes.iter_mut().filter(|it| it.id == node.id).for_each(|own| own.address = bound);
            Ok(())
        });
        match record.await {
            Ok(()) => tracing::info!("this node has moved from {recorded} to {bound}"),
            Err(error) => tracing::warn!(
                %error,
                "cannot record this node's new address yet; if others have moved too, run `plexus node locate ID ADDRESS` for each"
            ),
        }
        sleep(INTERVAL).await;
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), wire::limits())
}

struct Service(Arc<ClusterNode>);

impl Handler<Routes, u64> for Service {
    async fn handle(&self, _: &fabric::Peer, Routes(mut routes): Routes, _: Bytes) -> (u64, Bytes) {
        let (node, topology) = (&self.0, self.0.topology());
        routes.retain(|id, address| topology.node(*id).is_some_and(|known| known.address != *address));
        node.locator.hints.lock().extend(routes);
        (node.run, Bytes::new())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[test]
    fn only_neighbours_are_expected_to_move_alike() {
        for (old, new, peer, expected) in [
            ("10.0.0.1:7", "10.1.2.1:7", "10.0.0.9:7", "10.1.2.9:7"),
            ("10.0.0.1:7", "10.0.0.1:8", "10.0.0.9:7", "10.0.0.9:8"),
            ("[fd00::1]:7", "[fd01::1]:7", "[fd00::9]:8", "[fd01::9]:8"),
            ("10.0.0.1:7", "10.1.2.1:7", "10.0.5.9:7", ""),
            ("10.0.0.1:7", "10.1.2.3:7", "10.0.0.9:7", ""),
        ] {
            let [old, new, peer] = [old, new, peer].map(|text| text.parse().unwrap());
            assert_eq!(moved_alike(old, new, peer), expected.parse().ok());
        }
    }

    #[test]
    fn the_record_is_frozen() {
        let last = LastStart { configured: None, bound: "10.0.0.1:7".parse().unwrap() };
        assert_eq!(control::snapshot::encode(&last), [1, 0, 0, 10, 0, 0, 1, 7][..]);
    }
}
