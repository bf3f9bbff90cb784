//! Requests and reports about floating addresses.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A floating address to add.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct AddAddress {
    /// An unused address and the prefix length of its subnet, as in `192.0.2.10/24`.
    #[arg(value_name = "IP/PREFIX")]
    pub address: String,
    /// The interface, which has this name on all nodes; by default each node uses the one in the subnet.
    #[arg(long, value_name = "NAME")]
    pub interface: Option<String>,
}

/// One floating address.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AddressReport {
    /// The address and the prefix length of its subnet.
    pub address: String,
    /// The interface, if one was named.
    pub interface: Option<String>,
    /// The tenant that it serves, unless that is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The id of its NFS server.
    pub server_id: u32,
    /// The node that it is assigned to; `None` if no node that is up can hold it.
    pub node: Option<u32>,
    /// Grows whenever a node is assigned the address or begins to serve it.
    pub generation: u64,
    /// Whether it is being served.
    pub state: AddressState,
    /// The nodes that cannot hold it.
    pub problems: Vec<AddressProblem>,
}

/// What is happening to a floating address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AddressState {
    /// Its node serves it.
    Serving,
    /// Its node is about to serve it.
    Moving,
    /// It has no node.
    Unassigned,
    /// Its clients are being ended.
    Removing,
}

/// Why a node cannot hold a floating address.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AddressProblem {
    /// The node.
    pub node: u32,
    /// The reason, for people.
    pub reason: String,
}

/// `plexus address list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Addresses {
    /// All floating addresses, in the order in which they were added.
    pub addresses: Vec<AddressReport>,
}
