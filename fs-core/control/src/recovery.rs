//! The document `recovery`, and the topology with which one voter goes on after the majority is lost.
//!
//! Format: docs/formats/cluster.md.

use crate::topology::{NODES_MAX, NodeRecord, Topology, TopologyError, Voter};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The document's name.
pub const DOCUMENT: &str = "recovery";
/// More terms, tenures, cluster maps or replaced voters than the lost majority can have had alone.
pub const EPOCH_GAP: u32 = 1 << 20;
/// Likewise for the revision of the documents.
pub const REVISION_GAP: u64 = 1 << 40;
/// Likewise for the nodes that have joined. A cluster has few ids for them.
const NODE_GAP: u32 = 20;

/// The last recovery of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// The voter that went on alone; one of group 0 if each group has its own.
    pub voter: Voter,
    /// The Raft term in which it did.
    pub term: u64,
    /// Voters that were added afterwards have a higher replacement number.
    pub replacements: u32,
    /// The nodes that were removed.
    pub lost_nodes: BTreeSet<u32>,
    /// The administrator has accepted the result of `fsck`. Until then nothing is freed.
    pub is_confirmed: bool,
}

impl Recovery {
    /// Whether `voter` belongs to the recovered cluster. Any other may have a log that contradicts it.
    pub fn admits(&self, voter: u64) -> bool {
        voter == self.voter.id || voter >> 32 > u64::from(self.replacements)
    }

    /// Removes the lost nodes with their drives, and all other voters. Skips the ids of nodes that only they knew.
    pub fn apply(&self, topology: &mut Topology) -> Result<(), TopologyError> {
        let forming = || TopologyError::Conflict("the cluster is still forming".to_owned());
        let layout = topology.layout.as_mut().ok_or_else(forming)?;
        (layout.voters, layout.retiring, layout.replacements) =
            (vec![self.voter], Vec::new(), self.replacements);
        layout.map.epoch += u64::from(EPOCH_GAP);
        for node in topology.nodes.iter_mut().filter(|node| self.lost_nodes.contains(&node.id)) {
            node.removed = true;
            for &drive in &node.drives {
                if layout.map.drive(drive).is_some_and(|info| info.state.is_in_service()) {
                    layout.map.fail_drive(drive)?;
                }
            }
        }
        // Ids are positions in this list. Some stay free for the nodes that replace the lost ones.
        let known = topology.nodes.len() as u32;
        topology.nodes.extend((known + 1..=(known + NODE_GAP).min(NODES_MAX - NODE_GAP)).map(|id| {
            NodeRecord {
                id,
                address: (std::net::Ipv4Addr::UNSPECIFIED, 0).into(),
                label: None,
                removed: true,
                drive_bytes: 0,
                drives: Vec::new(),
            }
        }));
        Ok(layout.map.validate()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen_and_admits_only_the_survivor_and_later_voters() {
        let voter = Voter { id: 3, drive: types::DriveId(300) };
        let recovery =
            Recovery { voter, term: 7, replacements: 9, lost_nodes: [1, 2].into(), is_confirmed: true };
        assert_eq!(crate::snapshot::encode(&recovery), b"\x01\x03\xac\x02\x07\x09\x02\x01\x02\x01"[..]);
        assert_eq!(
            [3, 4, (9 << 32) + 4, (10 << 32) + 4].map(|id| recovery.admits(id)),
            [true, false, false, true]
        );
    }
}
