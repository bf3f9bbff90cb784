//! The data servers of pNFS: the document in which each node publishes its NFS addresses, and the choice among them.
//!
//! A client of a floating address is sent to floating addresses, and a client of a node's own address to those of the
//! other nodes, always within its subnet and tenant. Format: docs/formats/nfs-handles.md.

use crate::holder::Context;
use crate::{Heads, Host};
use addresses::table::AddressTable;
use addresses::{AddressStore, Cidr};
use control::documents::Documents;
use control::snapshot;
use env::{Random, SystemRandom};
use nfs::{DataServer, DataServers};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::tenants::Tenants;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::Feature;

pub(crate) const DOCUMENT: &str = "nfs-servers";
/// Addresses of one node. With these, the document holds over a thousand nodes.
const ADDRESSES_MAX: usize = 8;
/// How often a node compares its entry with its interfaces, and how long it waits for a change of the document.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
pub(crate) struct ServerTable {
    /// Signs the handles of layouts.
    key: [u8; 16],
    nodes: BTreeMap<u32, Listener>,
}

/// Where a node serves NFS to other machines.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Listener {
    /// Random for each run of its servers.
    generation: u64,
    port: u16,
    /// Without floating addresses and those of tenants.
    addresses: Vec<Cidr>,
}

impl ServerTable {
    fn subnet_of(&self, floating: &AddressTable, called: IpAddr) -> Option<Cidr> {
        let fixed = self.nodes.values().flat_map(|listener| &listener.addresses);
        floating.entries.iter().map(|entry| &entry.address).chain(fixed).find(|it| it.ip() == called).copied()
    }

    /// Behind a router or a proxy, the other addresses may be filtered, or be those of other machines. A tunnel that
    /// ends on the node must not be bypassed either.
    fn is_near(&self, floating: &AddressTable, client: IpAddr, called: IpAddr) -> bool {
        client != called && self.subnet_of(floating, called).is_some_and(|subnet| subnet.contains(client))
    }

    /// The servers of the same kind and subnet as `called`, each with its node.
    fn peers_of(&self, floating: &AddressTable, called: IpAddr) -> Vec<(u32, DataServer)> {
        let Some(subnet) = self.subnet_of(floating, called) else { return Vec::new() };
        let server = |node: u32, at: Cidr, generation: u64| {
            let address = SocketAddr::new(at.ip(), self.nodes.get(&node)?.port);
            subnet.contains(at.ip()).then_some((node, DataServer { address, generation }))
        };
        if floating.find(called).is_some() {
            let served = floating.entries.iter().filter(|entry| entry.is_served && !entry.is_removed);
            return served.filter_map(|entry| server(entry.node?, entry.address, entry.generation)).collect();
        }
        let nodes = self.nodes.iter();
        nodes
            .filter_map(|(node, it)| it.addresses.iter().find_map(|at| server(*node, *at, it.generation)))
            .collect()
    }
}

/// This node's view of the data servers, for the NFS servers of all its addresses and tenants.
pub(crate) struct DataServerList {
    host: Arc<dyn Host>,
    addresses: Arc<AddressStore>,
    tenants: Arc<Tenants>,
    /// The version that was decoded last, because a data server needs the key for every request.
    decoded: Mutex<(u64, Option<Arc<ServerTable>>)>,
}

impl DataServerList {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        addresses: Arc<AddressStore>,
        tenants: Arc<Tenants>,
    ) -> DataServerList {
        DataServerList { host, addresses, tenants, decoded: Mutex::default() }
    }

    fn table(&self) -> Option<Arc<ServerTable>> {
        let document = self.host.get(DOCUMENT)?;
        let mut decoded = self.decoded.lock();
        if decoded.0 != document.version {
            let table = snapshot::decode::<ServerTable>(&document.content);
            if let Err(error) = &table {
                tracing::error!(%error, "cannot read the list of NFS servers: this node offers no pNFS");
            }
            *decoded = (document.version, table.ok().map(Arc::new));
        }
        decoded.1.clone()
    }
}

impl DataServers for DataServerList {
    fn key(&self) -> Option<[u8; 16]> {
        self.table().map(|table| table.key)
    }

    fn are_near(&self, client: IpAddr, called: SocketAddr) -> bool {
        self.table().is_some_and(|table| table.is_near(&self.addresses.table(), client, called.ip()))
    }

    fn list(&self, called: SocketAddr) -> Vec<DataServer> {
        let Some(table) = self.table() else { return Vec::new() };
        let tenant = self.tenants.at(called.ip());
        // By address, since all nodes may have the same one on a bridge for containers.
        let mut servers = BTreeMap::new();
        for (node, server) in table.peers_of(&self.addresses.table(), called.ip()) {
            if self.host.is_node_up(node) && Arc::ptr_eq(&self.tenants.at(server.address.ip()), &tenant) {
                servers.insert(server.address, server);
            }
        }
        servers.into_values().collect()
    }
}

/// Keeps this node's entry in line with its NFS listener and its interfaces. Never returns.
pub(crate) async fn publish_forever(context: &Context, heads: &Heads) {
    let (node, generation) = (&*context.node, SystemRandom.next());
    loop {
        if node.has_joined() && Feature::ParallelNfs.is_in(node.version()) && node.reaches_majority() {
            let bound = heads.ports.own.nfs.address().filter(|bound| !bound.ip().is_loopback());
            let listener = bound.map(|bound| Listener {
                generation,
                port: bound.port(),
                addresses: addresses_of(context, bound.ip()),
            });
            publish(node, node.node_run().node, listener).await;
        }
        env::ticks::tick(PUBLISH_INTERVAL).await;
    }
}

/// The node's own addresses that lead to a listener on `bound`, and whose subnets have room for clients.
fn addresses_of(context: &Context, bound: IpAddr) -> Vec<Cidr> {
    let default = context.tenants.default_tenancy();
    let is_served = |ip: IpAddr| {
        (ip == bound || bound.is_unspecified() && (bound.is_ipv6() || ip.is_ipv4()))
            && !context.addresses.contains(ip)
            && Arc::ptr_eq(&context.tenants.at(ip), &default)
    };
    let interfaces = addresses::host::list().unwrap_or_default().into_iter().filter(|it| it.up);
    let mut all: Vec<Cidr> =
        interfaces.flat_map(|it| it.addresses).filter_map(|it| it.parse().ok()).collect();
    all.retain(|at| is_served(at.ip()) && at.prefix() < if at.ip().is_ipv4() { 31 } else { 127 });
    all.sort_unstable();
    all.truncate(ADDRESSES_MAX);
    all
}

/// Tries once to set or remove the entry of the node `id`.
pub(crate) async fn publish(documents: &dyn Documents, id: u32, listener: Option<Listener>) {
    let (version, table) = match documents.get(DOCUMENT) {
        Some(document) => (document.version, snapshot::decode::<ServerTable>(&document.content).ok()),
        None => {
            let key = crate::random_id(&SystemRandom).to_be_bytes();
            (0, Some(ServerTable { key, nodes: BTreeMap::new() }))
        }
    };
    let Some(mut table) = table.filter(|table| table.nodes.get(&id) != listener.as_ref()) else { return };
    table.nodes.remove(&id);
    table.nodes.extend(listener.map(|listener| (id, listener)));
    let put = documents.put(DOCUMENT, version, snapshot::encode(&table));
    if let Ok(Err(error)) = timeout(PUBLISH_INTERVAL, put).await {
        tracing::debug!(%error, "cannot publish this node's NFS addresses; will retry");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use addresses::table::Entry;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Two nodes on two networks, with a floating address each. That of node 2 is moving.
    fn tables() -> (ServerTable, AddressTable) {
        let (mut nodes, mut floating) = (BTreeMap::new(), AddressTable::default());
        for node in 1..=2_u32 {
            let at = |start: &str| format!("{start}{node}/24").parse::<Cidr>().unwrap();
            nodes.insert(
                node,
                Listener { generation: 1, port: 2049, addresses: vec![at("192.0.2."), at("198.51.100.")] },
            );
            floating.entries.push(Entry {
                address: at("192.0.2.2"),
                interface: None,
                server_id: node,
                node: Some(node),
                generation: 1,
                is_served: node == 1,
                is_removed: false,
                checks: BTreeMap::new(),
            });
        }
        (ServerTable { key: [0; 16], nodes }, floating)
    }

    #[test]
    fn only_other_machines_in_the_subnet_are_near() {
        let (table, floating) = tables();
        let is_near = |client, called| table.is_near(&floating, ip(client), ip(called));
        assert!(is_near("192.0.2.99", "192.0.2.1") && is_near("192.0.2.99", "192.0.2.21"));
        for client in ["192.0.2.1", "127.0.0.1", "198.51.100.99"] {
            assert!(!is_near(client, "192.0.2.1"), "{client}");
        }
        assert!(!is_near("127.0.0.2", "127.0.0.1"));
    }

    #[test]
    fn data_servers_have_the_kind_and_subnet_of_the_called_address() {
        let (table, floating) = tables();
        let peers = |called| -> Vec<IpAddr> {
            table.peers_of(&floating, ip(called)).iter().map(|(_, server)| server.address.ip()).collect()
        };
        assert_eq!(peers("198.51.100.2"), [ip("198.51.100.1"), ip("198.51.100.2")]);
        assert_eq!(peers("192.0.2.21"), [ip("192.0.2.21")]);
    }
}
