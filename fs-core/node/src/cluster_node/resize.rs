//! Adds drives to this node.

use super::{ClusterNode, NodeError};
use control::topology::drive_number;
use placement::DriveState;
use std::path::Path;
use types::DriveId;

fn require_drive_role(node: &ClusterNode) -> Result<(), NodeError> {
    let why = "this node's cluster.roles do not include \"drive\"";
    if node.roles.drive { Ok(()) } else { Err(NodeError::Refused(why.to_owned())) }
}

impl ClusterNode {
    /// Fails if this node cannot take another drive.
    pub fn check_add_drive(&self) -> Result<(), NodeError> {
        require_drive_role(self)?;
        self.topology().next_drive(self.id)?;
        Ok(())
    }

    /// Creates a drive in the directory `path` of this node. If the drive there is draining, it stays.
    #[env::boxed]
    pub async fn add_drive(&self, path: &Path, size: Option<u64>) -> Result<DriveId, NodeError> {
        require_drive_role(self)?;
        let topology = self.topology();
        let drives = topology.node(self.id).map_or(&[][..], |node| &node.drives);
        let known = self.settings.bay_at(path, drives.len() as u16).map(|bay| drives[usize::from(bay)]);
        let Some(drive) = known.filter(|drive| !topology.is(*drive, DriveState::Removed)) else {
            return self.create_drive(path, size).await;
        };
        if !topology.is(drive, DriveState::Draining) {
            return Err(NodeError::Refused(format!(
                "{} is drive {} already",
                path.display(),
                drive_number(drive)
            )));
        }
        let keep = self.update_topology(|topology| {
            topology.layout.iter_mut().for_each(|layout| layout.map.cancel_drain(drive));
            Ok(drive)
        });
        keep.await
    }
}
