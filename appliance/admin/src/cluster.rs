//! Requests and reports about the nodes of a cluster.

use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// A cluster to create, with this daemon as its first node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct CreateCluster {
    /// The cluster serves, or spreads this node's files, once this many nodes have joined, this one included; 3 if
    /// omitted.
    #[arg(long, value_name = "N")]
    pub nodes: Option<u16>,
    /// Data and parity chunks per stripe, as `D+P`; any P failure domains may fail. If omitted 2+1, or 4+2 from six
    /// nodes.
    #[arg(long, value_name = "D+P")]
    pub protection: Option<String>,
    /// `IP` or `IP:PORT` at which the other nodes reach this node's cluster port; `cluster.listen` if omitted.
    #[arg(long, value_name = "IP[:PORT]")]
    pub address: Option<String>,
    /// This node's failure domains: `RACK`, `ZONE/RACK` or `ZONE/`; if omitted, the node is a domain of its own.
    #[arg(long, value_name = "LABEL")]
    pub domain: Option<String>,
    /// How many nodes share the metadata work: `all` (the default), or 1 to 128; see `plexus cluster owners`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "all|N")]
    pub owners: Option<String>,
}

/// How many nodes are to own metadata shards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetOwners {
    /// `all`, or a number from 1 to 128.
    pub owners: String,
}

/// `plexus cluster owners`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct OwnersReport {
    /// The setting: `all`, or a number.
    pub wanted: String,
    /// The nodes that own shards now, by id; none during a change of owners.
    pub owners: Vec<OwnerReport>,
}

/// A node that owns metadata shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct OwnerReport {
    /// Its id.
    pub node: u32,
    /// The number of its shards.
    pub shards: u32,
}

/// A one-time token that lets one node join. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenReport {
    /// The token.
    pub token: String,
    /// When it expires, in seconds since 1970.
    pub expires: i64,
}

impl fmt::Debug for JoinTokenReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinTokenReport").field("expires", &self.expires).finish_non_exhaustive()
    }
}

/// A request that this daemon join a cluster. `Debug` does not print the token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// A token from a node of the cluster.
    #[arg(skip)]
    pub token: String,
    /// `IP` or `IP:PORT` at which the other nodes reach this node's cluster port; `cluster.listen` if omitted.
    #[arg(long, value_name = "IP[:PORT]")]
    pub address: Option<String>,
    /// This node's failure domains: `RACK`, `ZONE/RACK` or `ZONE/`; if omitted, the node is a domain of its own.
    #[arg(long, value_name = "LABEL")]
    pub domain: Option<String>,
}

impl fmt::Debug for JoinCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JoinCluster { address, domain, .. } = self;
        f.debug_struct("JoinCluster")
            .field("address", address)
            .field("domain", domain)
            .finish_non_exhaustive()
    }
}

/// What `plexus cluster recover` does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RecoveryPlan {
    /// The node whose voter goes on.
    pub node: u32,
    /// The nodes that are removed for good.
    pub lost_nodes: Vec<u32>,
    /// What may be lost, in sentences.
    pub warnings: Vec<String>,
}

/// A request to recover a cluster that has lost its majority.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverCluster {
    /// The nodes to remove, as the plan has named them.
    pub lost_nodes: Vec<u32>,
}

/// A request to end a recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmRecovery {
    /// Whether to end it even if the check finds damage.
    #[serde(default)]
    pub accept_damage: bool,
}

/// The failure domains of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LabelNode {
    /// `RACK`, `ZONE/RACK` or `ZONE/`; if omitted, the node is a domain of its own.
    pub domain: Option<String>,
}

/// Where a node has moved.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LocateNode {
    /// `IP:PORT` of its cluster port, or `IP` if the port is the same as before.
    pub address: String,
}

/// Whether a node is reachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It answers.
    Up,
    /// It does not answer.
    Down,
}

/// One node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    /// Its number, from 1.
    pub id: u32,
    /// Its IP address, without a port.
    pub address: String,
    /// Its cluster port; `None` on a single node.
    pub port: Option<u16>,
    /// Whether it is reachable.
    pub state: NodeState,
    /// The label of its failure domain; `None` if the node is a domain of its own.
    pub domain: Option<String>,
    /// Whether it is the owner now; of several, the first, which also does the work for the whole cluster.
    pub owner: bool,
    /// The number of metadata shards that it owns.
    #[serde(default)]
    pub shards: u32,
    /// Whether it holds a replica of the metadata and votes in elections.
    pub voter: bool,
    /// When its maintenance ends, in seconds since 1970; absent if it is not in maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance_until: Option<i64>,
}

/// `plexus node list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Nodes {
    /// All nodes, by id.
    pub nodes: Vec<NodeReport>,
}

/// The cluster's part of `plexus status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// The number of nodes.
    pub nodes: u32,
    /// The number of nodes that are up.
    pub nodes_up: u32,
    /// The id of the node that owns the metadata shards; of several, the first owner.
    pub owner: u32,
    /// All nodes that own shards, by id.
    #[serde(default)]
    pub owners: Vec<OwnerReport>,
    /// `D+P`.
    pub protection: String,
    /// The nodes that need attention, by id.
    #[serde(default)]
    pub node_conditions: Vec<crate::NodeCondition>,
    /// The cluster was recovered from one voter, and frees no space until that is confirmed.
    #[serde(default)]
    pub recovery_unconfirmed: bool,
}
