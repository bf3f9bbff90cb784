//! Nodes that are down, or are going to be: their conditions, maintenance, and the effect of a failure.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Something that the owner has to report about a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeCondition {
    /// The node.
    pub node: u32,
    /// `down`, `clients_wait`, `regrouping`, `older_mounts`, `starting`, `voter_behind`, `metadata_full`, `port_down`, `packet_loss`, `entering_rack`, `zone_needed` or `maintenance`; later releases may add kinds.
    pub kind: String,
    /// What it means, and what to do.
    pub message: String,
}

impl NodeCondition {
    /// The kind for a node that does not serve its shard group, or does not reach the owner of another.
    pub const CLIENTS_WAIT: &str = "clients_wait";
}

impl crate::Status {
    /// Why some clients wait for a shard group, if any do.
    #[must_use]
    pub fn why_clients_wait(&self) -> Option<String> {
        let mut conditions = self.cluster.iter().flat_map(|cluster| &cluster.node_conditions);
        let found = conditions.find(|it| it.kind == NodeCondition::CLIENTS_WAIT)?;
        Some(format!("node {} {}", found.node, found.message))
    }
}

/// `plexus node maintenance`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginMaintenance {
    /// For how long from now the node is not replaced; at most 365 days.
    pub seconds: u64,
    /// Begin it even if the node cannot be spared.
    #[serde(default)]
    pub force: bool,
}

/// A maintenance that has begun.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MaintenanceReport {
    /// When it ends, in seconds since 1970.
    pub until: i64,
    /// The state of the cluster while the node is down.
    pub impact: FailureImpact,
}

/// `plexus explain failure`: the state of the cluster if some nodes failed now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct FailureImpact {
    /// Those nodes.
    pub nodes: Vec<u32>,
    /// The other nodes that count as absent, because they are down or in maintenance.
    pub also_absent: Vec<u32>,
    /// Whether all intact files would stay readable and writable.
    pub can_be_spared: bool,
    /// Why not.
    pub reasons: Vec<String>,
    /// How many further failures the data would survive; absent if some could not be read.
    pub data_failures_left: Option<u32>,
    /// How many further voters could fail; absent if no majority would be left.
    pub metadata_failures_left: Option<u32>,
    /// The stripes that cannot be read even with those nodes.
    #[serde(default)]
    pub lost_stripes: u64,
    /// Bytes of data that could not be read, including those stripes.
    pub unreadable_bytes: u64,
    /// Bytes of data that would survive 0, 1, 2 ... more failures.
    pub bytes_by_failures_left: Vec<u64>,
    /// Why their data could not be rebuilt on other nodes; absent if they could.
    pub rebuild_obstacle: Option<String>,
}
