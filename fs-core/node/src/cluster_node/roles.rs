//! The roles `compute` and `drive`. They are not stored: a node without the first offers no drive for a voter, and
//! one without the second has joined with no drives, or has been drained.

use super::{ClusterNode, NodeError};
use crate::bays::DriveSettings;
use control::topology::{BAYS_MAX, Topology};
use drive::DriveIdentity;

/// What a node may hold.
#[derive(Clone, Copy, Debug)]
pub struct StorageRoles {
    /// A voter.
    pub compute: bool,
    /// Drives.
    pub drive: bool,
}

impl StorageRoles {
    /// Refuses if the cluster relies on a role that `node` has given up.
    pub(super) fn check(self, topology: &Topology, node: u32) -> Result<(), NodeError> {
        let has_drives = topology.drives_of(node).is_ok_and(|drives| !drives.is_empty());
        let (role, why) = match () {
            () if !self.drive && has_drives => ("drive", "has drives"),
            () if !self.compute && topology.layout.is_none() => ("compute", "is a founding node"),
            () if !self.compute && topology.has_voter(node) => ("compute", "is a voter"),
            () => return Ok(()),
        };
        Err(NodeError::Refused(format!(
            "node {node} {why}, so cluster.roles must include \"{role}\"; to give that role up, start the node with it and run `plexus node drain {node}`"
        )))
    }
}

impl ClusterNode {
    /// On a node that has joined without drives: erases the empty ones that it had as a single node.
    pub(super) async fn erase_former_drives(&self) {
        let cluster = self.state.lock().await.former_cluster;
        let former = DriveSettings { cluster, ..self.settings.clone() };
        for bay in 0..BAYS_MAX {
            let path = former.path(bay);
            if !DriveIdentity::read(&path).is_ok_and(|found| found.cluster == drive::directory::hex(&cluster))
            {
                continue;
            }
            match former.clear(bay, |_| true).await {
                // A mount point stays.
                Ok(()) => drop(std::fs::remove_file(path.join("lock")).and(std::fs::remove_dir(&path))),
                Err(error) => tracing::warn!(%error, "cannot erase a drive that this node does not use"),
            }
        }
    }
}
