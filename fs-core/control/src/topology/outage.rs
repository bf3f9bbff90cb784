//! Nodes that are down: when they are overdue, and what their absence means for the cluster.

use super::repair::Observed;
use super::{Topology, TopologyError, node_of_drive, node_of_voter};
use placement::{Cell, CellState, ClusterMap, DriveState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use types::DriveId;

/// The name of the document that holds [`Maintenance`].
pub const MAINTENANCE_DOCUMENT: &str = "maintenance";

/// For each node in maintenance, when that ends, in seconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Maintenance(pub BTreeMap<u32, i64>);

/// What the owner knows of a node that does not answer.
#[derive(Clone, Copy, Debug)]
pub struct Absence {
    /// The time since its last reply.
    pub silence: Duration,
    /// The age of the owner's tenure. Before it, the owner itself may have been cut off.
    pub tenure: Duration,
    /// Whether the node is in maintenance.
    pub is_in_maintenance: bool,
}

impl Absence {
    /// Whether the node is to be replaced.
    pub fn is_overdue(self, replace_after: Duration) -> bool {
        !self.is_in_maintenance && self.silence.min(self.tenure) >= replace_after
    }
}

/// The state of the cluster while some nodes are down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Impact {
    /// How many further failures the data survive; `None` if some could not be read.
    pub data_failures_left: Option<usize>,
    /// How many further voters may fail; `None` without a majority.
    pub metadata_failures_left: Option<usize>,
    /// Whether enough drives are left for new stripes.
    pub can_write: bool,
}

impl Impact {
    /// Whether all files stay readable and writable.
    pub fn is_tolerable(&self) -> bool {
        self.data_failures_left.is_some() && self.metadata_failures_left.is_some() && self.can_write
    }
}

impl Observed {
    /// What would be observed if `nodes` were down too.
    pub fn without(&self, nodes: &[u32]) -> Observed {
        let mut next = self.clone();
        next.up.retain(|node| !nodes.contains(node));
        next.serving.retain(|drive| !nodes.contains(&node_of_drive(*drive)));
        next.voter_drives.retain(|drive| !nodes.contains(&node_of_drive(*drive)));
        next.current_voters.retain(|voter| !nodes.contains(&node_of_voter(*voter)));
        next
    }
}

impl Topology {
    /// The node with this id, or else the nodes of the rack or zone with this name.
    pub fn nodes_named(&self, name: &str) -> Result<Vec<u32>, TopologyError> {
        if let Some(node) = self.members().find(|node| name.parse() == Ok(node.id)) {
            return Ok(vec![node.id]);
        }
        let zone = name.strip_suffix('/').unwrap_or(name);
        let labelled =
            self.members().filter(|node| node.label.as_deref() == Some(name) || node.zone() == Some(zone));
        Some(labelled.map(|node| node.id).collect::<Vec<_>>())
            .filter(|nodes| !nodes.is_empty())
            .ok_or_else(|| TopologyError::NotFound(format!("node or failure domain {name:?}")))
    }

    /// How the cluster fares with only the drives and voters of `observed`.
    pub fn impact(&self, observed: &Observed) -> Impact {
        let Some(layout) = &self.layout else {
            return Impact { data_failures_left: None, metadata_failures_left: None, can_write: false };
        };
        let (map, parity) = (&layout.map, layout.map.scheme.parity());
        let takes = |cell: &&Cell| cell.state != CellState::Lost && observed.serving.contains(&cell.drive);
        let mut rows = map.groups[map.current_rows()].iter();
        let most = if map.has_crowded_racks() { 0 } else { parity };
        Impact {
            data_failures_left: parity.checked_sub(observed.worst_damage(map)).map(|left| left.min(most)),
            metadata_failures_left: self.voters_to_spare(observed),
            can_write: rows.any(|row| row.cells.iter().filter(takes).count() > parity),
        }
    }
}

/// Why an administrator has a drive erased.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Erasure {
    /// An empty drive takes its place, which a rebuild may need.
    Replace,
    /// Its bay is given up.
    Remove,
}

impl Erasure {
    /// Why `drive` must be kept for now, if it has failed and can still be read.
    pub fn objection(
        self,
        map: &ClusterMap,
        drive: DriveId,
        has_losses: bool,
        serves: impl Fn(DriveId) -> bool,
    ) -> Option<String> {
        let advice = match self {
            _ if !map.is(drive, DriveState::Failed) => return None,
            Erasure::Replace if map.margin(&serves) < 0 => "wait for the rebuild, or add a drive for it",
            Erasure::Remove if !map.has_cells(drive) && !map.is_complete(&serves) => {
                "wait until all data are rebuilt"
            }
            Erasure::Remove if has_losses => "first delete the files that `plexus fsck` lists as lost",
            _ => return None,
        };
        let number = super::drive_number(drive);
        Some(format!(
            "drive {number} is not erased, because it may have the last copy of some chunks; {advice}"
        ))
    }
}
