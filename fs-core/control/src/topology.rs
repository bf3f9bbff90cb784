//! The document `topology`: the cluster's nodes and drives, its cluster map, and its voters.
//!
//! Everything here is pure. [`repair`] decides how the topology changes when nodes and drives fail.
//! Format: docs/formats/cluster.md.

pub mod domains;
pub mod drive_replicas;
pub mod groups;
pub mod outage;
pub mod pages;
pub mod repair;
mod resize;
#[cfg(test)]
mod size_tests;
mod stored;
#[cfg(test)]
mod tests;

use crate::cluster_map::{SHARDS, weight};
use placement::{ClusterMap, DomainId, DriveInfo, DriveState, MapError, Scheme, SchemeError, SlotTable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use types::DriveId;

/// The document's name.
pub const DOCUMENT: &str = "topology";
/// The most drives of one node. A drive's number is its node's id times this, plus its bay.
pub const BAYS_MAX: u16 = 100;
/// The highest node id. Ids are never reused.
pub const NODES_MAX: u32 = 999;
/// The distance between the ids of successive drives in one bay; above every drive number.
pub const GENERATION_STEP: u32 = 100_000;

/// The nodes of a cluster, and where its data and metadata are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Topology {
    /// The cluster's identity.
    pub cluster: [u8; 16],
    /// Its protection. The cluster map has another while a former single node waits for more nodes.
    pub scheme: Scheme,
    /// The number of nodes at which the layout is planned.
    pub founding_nodes: u16,
    /// Every node that ever joined; the first has id 1.
    pub nodes: Vec<NodeRecord>,
    /// `None` while the cluster is forming.
    pub layout: Option<Layout>,
    /// Set if the cluster has grown out of a single node with data.
    #[serde(skip)]
    pub adopted: Option<Adopted>,
    /// Set once each shard group has voters of its own. The layout then repeats those of group 0.
    #[serde(skip)]
    pub groups: Option<groups::GroupLayout>,
    /// The nodes that have yet to enter the racks that their labels name; see [`domains`].
    #[serde(skip)]
    pub entering: BTreeSet<u32>,
}

/// The single node's metadata replicas that became voter 1: the epochs of their placements.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Adopted {
    /// Of the log.
    pub log_since: u64,
    /// Of the store.
    pub store_since: u64,
    /// From cluster version 8 on, all replicas of a node that had several. They take the place of the two epochs.
    #[serde(skip)]
    pub replicas: Option<drive_replicas::DriveReplicas>,
}

/// One node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its id.
    pub id: u32,
    /// Its cluster port.
    pub address: SocketAddr,
    /// Names its rack and zone; see [`domains`].
    pub label: Option<String>,
    /// It was removed, and its certificate is refused.
    pub removed: bool,
    /// The size of each drive that it joined with.
    pub drive_bytes: u64,
    /// The drive in each bay. A drive that is not in the cluster map is a spare.
    pub drives: Vec<DriveId>,
}

/// The placement of data and metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// The drives and stripe groups.
    pub map: ClusterMap,
    /// The assignment of slots to shards.
    pub slots: SlotTable,
    /// The first Raft membership.
    pub founders: Vec<u64>,
    /// The 2P + 1 voters that the shards have, or are moving to, each in another failure domain.
    pub voters: Vec<Voter>,
    /// Replaced voters, which keep running until the shards have dropped them.
    pub retiring: Vec<Voter>,
    /// Counts the voters that replaced others.
    pub replacements: u32,
}

/// A replica of all shards, or of those of one group, with its log and store on one drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Voter {
    /// The Raft id, never reused. Its low half is the node's id.
    pub id: u64,
    /// Its drive.
    pub drive: DriveId,
}

/// What a node brings when it joins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Applicant {
    /// Its cluster port.
    pub address: SocketAddr,
    /// Its failure domain's label.
    pub label: Option<String>,
    /// The number of its drives.
    pub bays: u16,
    /// The size of each.
    pub drive_bytes: u64,
}

/// Why the topology cannot be changed so.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TopologyError {
    /// The protection does not fit the failure domains.
    #[error(transparent)]
    Scheme(#[from] SchemeError),
    /// The cluster map cannot be planned or changed.
    #[error(transparent)]
    Map(#[from] MapError),
    /// The node or drive does not exist.
    #[error("there is no {0}")]
    NotFound(String),
    /// The request makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// The request does not fit the cluster's state.
    #[error("{0}")]
    Conflict(String),
}

/// The node that runs a voter.
pub fn node_of_voter(voter: u64) -> u32 {
    (voter & u64::from(u32::MAX)) as u32
}

/// The number by which administrators know a drive; its successors in the bay keep it.
pub fn drive_number(drive: DriveId) -> u32 {
    drive.0 % GENERATION_STEP
}

/// The node that has a drive. A single node that became node 1 has kept its drives' numbers, which start at 0.
pub fn node_of_drive(drive: DriveId) -> u32 {
    (drive_number(drive) / u32::from(BAYS_MAX)).max(1)
}

impl Topology {
    /// A cluster without nodes. Without a `scheme` it gets 2+1, or 4+2 from six nodes.
    pub fn new(cluster: [u8; 16], nodes: u16, scheme: Option<Scheme>) -> Result<Topology, TopologyError> {
        if !(1..=NODES_MAX).contains(&u32::from(nodes)) {
            return Err(TopologyError::Invalid(format!("a cluster has 1 to {NODES_MAX} nodes")));
        }
        let scheme = match scheme {
            Some(scheme) => scheme,
            None if nodes >= 6 => Scheme::new(4, 2)?,
            None => Scheme::new(2, 1)?,
        };
        scheme.check_domains(usize::from(nodes))?;
        Ok(Topology {
            cluster,
            scheme,
            founding_nodes: nodes,
            nodes: Vec::new(),
            layout: None,
            adopted: None,
            groups: None,
            entering: BTreeSet::new(),
        })
    }

    /// The nodes that have not been removed.
    pub fn members(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.iter().filter(|node| !node.removed)
    }

    /// A node, also a removed one.
    pub fn node(&self, id: u32) -> Option<&NodeRecord> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The voter of group 0 that `node` must run.
    pub fn voter_of(&self, node: u32) -> Option<Voter> {
        let layout = self.layout.as_ref()?;
        let mut all = layout.voters.iter().chain(layout.retiring.iter().rev()).copied();
        all.find(|voter| node_of_voter(voter.id) == node)
    }

    /// Whether the cluster map has given up this drive for good.
    pub fn has_failed(&self, drive: DriveId) -> bool {
        let info = self.layout.as_ref().and_then(|layout| layout.map.drive(drive));
        info.is_some_and(|info| !info.state.is_in_service())
    }

    /// Whether the cluster map has this state for a drive.
    pub fn is(&self, drive: DriveId, state: DriveState) -> bool {
        self.layout.as_ref().is_some_and(|layout| layout.map.is(drive, state))
    }

    /// The size to format a drive with: that of its predecessor in the bay, or else its node's.
    pub fn bytes_of(&self, drive: DriveId) -> u64 {
        let of_node = self.node(node_of_drive(drive)).map_or(0, |node| node.drive_bytes);
        let mut drives = self.layout.iter().flat_map(|layout| &layout.map.drives);
        let last = drives.rfind(|info| drive_number(info.id) == drive_number(drive));
        last.filter(|info| info.weight != weight(of_node))
            .map_or(of_node, |info| u64::from(info.weight) << 20)
    }

    /// Says how far forming has come; `None` once it is complete.
    pub fn forming(&self) -> Option<String> {
        let (joined, wanted) = (self.members().count(), self.founding_nodes);
        self.layout
            .is_none()
            .then(|| format!("the cluster is forming: {joined} of {wanted} nodes have joined"))
    }

    /// Adds a node and returns its id. The last founding node completes the layout.
    pub fn admit(&mut self, applicant: &Applicant) -> Result<u32, TopologyError> {
        self.check(applicant)?;
        let id = self.nodes.len() as u32 + 1;
        let first_drive = id * u32::from(BAYS_MAX);
        self.nodes.push(NodeRecord {
            id,
            address: applicant.address,
            label: applicant.label.clone(),
            removed: false,
            drive_bytes: applicant.drive_bytes,
            drives: (0..applicant.bays).map(|bay| DriveId(first_drive + u32::from(bay))).collect(),
        });
        if self.layout.is_none() {
            let domains: BTreeSet<DomainId> = self.members().map(|node| self.domain(node.id)).collect();
            let missing = usize::from(self.founding_nodes).saturating_sub(self.members().count());
            let (scheme, possible) = (self.scheme, domains.len() + missing);
            // The protection cannot be changed while the cluster forms, so no other is offered.
            if possible < scheme.domains_needed() {
                return Err(TopologyError::Invalid(format!(
                    "protection {scheme} needs {} failure domains, and with this node in the rack of another there would be {possible}; join with another --domain",
                    scheme.domains_needed()
                )));
            }
            if missing == 0 {
                self.layout = Some(self.plan()?);
            }
        }
        self.locate_drives();
        Ok(id)
    }

    /// Like [`Topology::admit`]. If that completes the layout, it has voters for so many `owners` from the start.
    pub fn admit_for(&mut self, applicant: &Applicant, owners: usize) -> Result<u32, TopologyError> {
        let is_forming = self.layout.is_none();
        let id = self.admit(applicant)?;
        if let (Some(voters), Some(layout)) = (is_forming.then(|| self.founders(owners)), &mut self.layout) {
            layout.founders = voters.iter().map(|voter| voter.id).collect();
            layout.voters = voters;
        }
        Ok(id)
    }

    fn check(&self, applicant: &Applicant) -> Result<(), TopologyError> {
        let invalid = |why: String| Err(TopologyError::Invalid(why));
        let Applicant { address, label, bays, .. } = applicant;
        domains::check_label(label.as_deref())?;
        self.check_zone(label.as_deref())?;
        if *bays > BAYS_MAX || (*bays == 0 && self.layout.is_none()) {
            return invalid(format!(
                "a node of a cluster has 1 to {BAYS_MAX} drives; one that joins later may have none"
            ));
        }
        if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
            return invalid(format!("other nodes cannot connect to {address}; give this node's own address"));
        }
        if let Some(other) = self.members().find(|node| node.address == *address) {
            let id = other.id;
            return Err(TopologyError::Conflict(format!(
                "node {id} has the address {address}; if this machine replaces it, run `plexus node remove {id}` first"
            )));
        }
        if self.members().any(|node| node.address.ip().is_loopback() != address.ip().is_loopback()) {
            return invalid(format!("{address}: either all nodes have loopback addresses, or none"));
        }
        if self.nodes.len() >= NODES_MAX as usize {
            return Err(TopologyError::Conflict(format!(
                "{NODES_MAX} nodes have joined, which is the limit"
            )));
        }
        Ok(())
    }

    /// One voter in each failure domain, up to 2P + 1 or the number of `owners`.
    fn founders(&self, owners: usize) -> Vec<Voter> {
        let mut domains = BTreeSet::new();
        (self.members().filter(|node| domains.insert(self.domain(node.id))))
            .map(|node| Voter { id: u64::from(node.id), drive: node.drives[0] })
            .take(owners.max(2 * self.scheme.parity() + 1))
            .collect()
    }

    fn plan(&self) -> Result<Layout, TopologyError> {
        let drives = self.members().flat_map(|node| node.drives.iter().map(|drive| self.drive_info(*drive)));
        let map =
            ClusterMap::create_in_zones(self.cluster, self.scheme, drives.collect(), self.locations(&[]))?;
        let voters = self.founders(0);
        let founders = voters.iter().map(|voter| voter.id).collect();
        let slots = SlotTable::even(SHARDS)?;
        Ok(Layout { map, slots, founders, voters, retiring: Vec::new(), replacements: 0 })
    }

    /// The rack that a node is in, or is entering.
    fn domain(&self, node: u32) -> DomainId {
        self.location(node).rack
    }

    fn drive_info(&self, id: DriveId) -> DriveInfo {
        let node = node_of_drive(id);
        let weight = weight(self.bytes_of(id));
        DriveInfo { id, domain: self.present_domain(node), weight, state: DriveState::Up }
    }
}
