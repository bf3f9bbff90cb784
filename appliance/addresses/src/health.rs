//! The health of the nodes' networks.
//!
//! Once a second, each node's [`monitor`] checks the links of its ports, sends echo requests on the networks of the
//! floating addresses, and reads the retransmissions of its connections to other nodes. One node cannot tell its own
//! fault from another's. So the first owner's [`Survey`] collects the reports, and compares them.

mod echo;
mod loss;
mod ports;
mod survey;

pub use survey::Survey;

use crate::AddressStore;
use crate::interfaces::{self, Interface};
use crate::table::{AddressTable, Entry};
use bytes::Bytes;
use echo::{Prober, Reach};
use fabric::{Access, Handler, Limits, Peer, Query};
use ipnet::IpNet;
use node::cluster_node::{ClusterNode, neighbours};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Other nodes are asked only with `Feature::PortSurvey`.
const SERVICE: &str = "network/1";
/// The length of a round. The limits in this module count rounds, so that a paused daemon finds no fault.
const INTERVAL: Duration = Duration::from_secs(1);

/// Asks for a node's [`Report`].
#[derive(Serialize, Deserialize)]
struct Request {
    /// Addresses of other nodes, to which the node is to send echo requests.
    peers: Vec<IpAddr>,
}

impl Query for Request {}

/// What a node has observed.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Report {
    /// The interfaces that are in use and have no link.
    dead_ports: Vec<String>,
    /// The network of each floating address, by its server id.
    networks: BTreeMap<u32, Reach>,
    /// For each node with enough traffic, whether many packets to that node are lost.
    lossy: BTreeMap<u32, bool>,
}

fn limits() -> Limits {
    Limits { payload_bytes: 0, ..Limits::default() }
}

#[derive(Default)]
struct Service {
    peers: Mutex<Vec<IpAddr>>,
    report: Mutex<Report>,
}

impl Handler<Request, Report> for Service {
    async fn handle(&self, _: &Peer, request: Request, _: Bytes) -> (Report, Bytes) {
        // The first request of a new owner names no peers.
        if !request.peers.is_empty() {
            *self.peers.lock() = request.peers;
        }
        let report = self.report.lock().clone();
        (report, Bytes::new())
    }
}

/// Observes this node's network, and answers the first owner. Runs until the task is aborted.
#[env::boxed]
pub async fn monitor(node: Arc<ClusterNode>, store: Arc<AddressStore>) {
    let service = Arc::new(Service::default());
    let _registration = node.port().register(SERVICE, Access::Nodes, service.clone(), limits());
    let observer = Arc::new(Mutex::new(Observer::default()));
    loop {
        let (observer, table, nodes) = (observer.clone(), store.table(), cluster_ports(&node));
        let peers = service.peers.lock().clone();
        let round = tokio::task::spawn_blocking(move || observer.lock().round(&table, &peers, &nodes));
        let report = round.await.unwrap_or_default();
        *service.report.lock() = report;
        env::ticks::tick(INTERVAL).await;
    }
}

/// The cluster ports of the other nodes that are up.
fn cluster_ports(node: &ClusterNode) -> BTreeMap<SocketAddr, u32> {
    let topology = node.topology();
    let first = topology.members().map(|member| (member.id, member.address));
    let all = first.chain(neighbours(node).second_addresses);
    all.filter(|(id, _)| *id != node.id() && node.is_up(*id)).map(|(id, address)| (address, id)).collect()
}

#[derive(Default)]
struct Observer {
    ports: ports::Ports,
    loss: loss::Meter,
    /// By the interface's index and the node's own address on it.
    probers: BTreeMap<(u32, IpNet), Prober>,
}

impl Observer {
    fn round(&mut self, table: &AddressTable, peers: &[IpAddr], nodes: &BTreeMap<SocketAddr, u32>) -> Report {
        let all = interfaces::all().unwrap_or_default();
        let (mut former, mut networks) = (std::mem::take(&mut self.probers), BTreeMap::new());
        for entry in &table.entries {
            let Some((interface, own)) = own_address(&all, table, entry) else { continue };
            let prober = match self.probers.entry((interface.index, own)) {
                Slot::Occupied(slot) => slot.into_mut(),
                Slot::Vacant(slot) => {
                    // A daemon without CAP_NET_RAW cannot probe, and holds no floating address either.
                    let known = former.remove(slot.key());
                    let Some(mut prober) = known.or_else(|| Prober::open(&interface.name, own).ok()) else {
                        continue;
                    };
                    prober.round(echo::gateway(&interface.name, own.addr()), peers);
                    slot.insert(prober)
                }
            };
            networks.insert(entry.server_id, prober.reach());
        }
        Report { dead_ports: self.ports.round(&all), networks, lossy: self.loss.round(nodes) }
    }
}

/// This node's own address on the network of a floating address.
fn own_address<'a>(
    all: &'a [Interface],
    table: &AddressTable,
    entry: &Entry,
) -> Option<(&'a Interface, IpNet)> {
    let is_named =
        |interface: &Interface| entry.interface.as_ref().is_none_or(|name| *name == interface.name);
    let is_own = |subnet: &IpNet| subnet.contains(&entry.address.ip()) && table.find(subnet.addr()).is_none();
    let usable = all.iter().filter(|it| it.is_up && it.ethernet.is_some() && is_named(it));
    let own = usable.filter_map(|interface| Some((interface, interface.subnets().find(is_own)?)));
    own.max_by_key(|(_, subnet)| subnet.prefix_len())
}
