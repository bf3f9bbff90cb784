//! What the protocol servers need of their node, whether they run in its process or in one of their own.

use crate::ServerIdentity;
use crate::clients::ClientDirectory;
use crate::data_servers::DataServerList;
use addresses::AddressStore;
use client::Address;
use control::documents::Documents;
use env::{ClusterClock, Random};
use node::cluster_node::{Availability, ClusterNode};
use serde::{Deserialize, Serialize};
use settings::tenants::Tenants;
use std::sync::Arc;
use types::Feature;

/// Identifies one run of a node.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct NodeRun {
    pub(crate) cluster: [u8; 16],
    pub(crate) node: u32,
    pub(crate) run: u64,
}

/// The node of a set of protocol servers. No method waits.
pub trait Host: Documents {
    /// Its ids.
    fn node_run(&self) -> NodeRun;
    /// The current cluster version.
    fn version(&self) -> u32;
    /// Whether it has become part of a cluster.
    fn has_joined(&self) -> bool;
    /// Whether it reaches a majority of the voters.
    fn reaches_majority(&self) -> bool;
    /// False while it is cut off from an owner.
    fn reaches_owners(&self) -> bool;
    /// Whether a node of the cluster answers heartbeats.
    fn is_node_up(&self, node: u32) -> bool;
    /// Where a head session finds the owners.
    fn owner_address(self: Arc<Self>) -> Address;
}

impl Host for ClusterNode {
    fn node_run(&self) -> NodeRun {
        NodeRun { cluster: self.cluster(), node: self.id(), run: self.run_id() }
    }

    fn version(&self) -> u32 {
        self.cluster_version()
    }

    fn has_joined(&self) -> bool {
        !self.is_standalone()
    }

    fn reaches_majority(&self) -> bool {
        let topology = self.topology();
        let voters = topology.layout.iter().flat_map(|layout| &layout.voters);
        let up = voters.clone().filter(|voter| self.is_up(control::topology::node_of_voter(voter.id)));
        2 * up.count() > voters.count()
    }

    fn reaches_owners(&self) -> bool {
        !Availability(self).is_cut_from_an_owner()
    }

    fn is_node_up(&self, node: u32) -> bool {
        self.is_up(node)
    }

    fn owner_address(self: Arc<Self>) -> Address {
        Address::Cluster(Arc::new(move || self.voter_addresses()))
    }
}

impl ServerIdentity {
    /// The identity of the servers at the own address of `host`.
    pub fn new(
        host: Arc<dyn Host>,
        tenants: Arc<Tenants>,
        addresses: Arc<AddressStore>,
        clients: Arc<ClientDirectory>,
        random: Arc<dyn Random>,
    ) -> ServerIdentity {
        let NodeRun { cluster, node, .. } = host.node_run();
        let (of_version, of_standalone, of_tags) = (host.clone(), host.clone(), host.clone());
        ServerIdentity {
            cluster_version: Arc::new(move || of_version.version()),
            is_standalone: Arc::new(move || !of_standalone.has_joined()),
            tags_nfs_paths: Arc::new(move || {
                !of_tags.has_joined() || Feature::TaggedNfsPaths.is_in(of_tags.version())
            }),
            data_servers: Arc::new(DataServerList::new(host.clone(), addresses.clone(), tenants.clone())),
            tenancy: tenants.default_tenancy(),
            tenants,
            cluster,
            clients,
            node: Some(node),
            addresses,
            clock: Arc::new(ClusterClock::default()),
            random,
        }
    }
}
