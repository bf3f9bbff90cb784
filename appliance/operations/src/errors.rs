//! The errors of the storage core as the API reports them.

use admin::{ControlError, ErrorKind};
use control::documents::DocumentError;
use control::topology::TopologyError;
use node::bays::BayError;
use node::cluster_node::NodeError;
use node::drives::DriveChangeError;
use placement::MapError;

/// An error of a node of a cluster.
pub fn control_error(error: NodeError) -> ControlError {
    let kind = match &error {
        NodeError::Topology(TopologyError::NotFound(_)) => ErrorKind::NotFound,
        NodeError::Topology(TopologyError::Invalid(_) | TopologyError::Scheme(_)) => ErrorKind::Invalid,
        NodeError::Bay(BayError::Unsuitable { .. }) => ErrorKind::Invalid,
        NodeError::Bay(BayError::Occupied { .. }) => ErrorKind::Conflict,
        NodeError::Topology(_) | NodeError::Refused(_) | NodeError::Document(DocumentError::TooLarge(_)) => {
            ErrorKind::Conflict
        }
        _ => ErrorKind::Failed,
    };
    ControlError::new(kind, error.to_string())
}

/// An error of a change to a single node's drives.
pub fn drive_error(error: DriveChangeError) -> ControlError {
    let kind = match &error {
        DriveChangeError::NoSuchDrive(_) => ErrorKind::NotFound,
        DriveChangeError::AlreadyFailed(_)
        | DriveChangeError::InService(_)
        | DriveChangeError::WouldLoseData(..)
        | DriveChangeError::IdsExhausted(_)
        | DriveChangeError::Refused(_)
        | DriveChangeError::Bay(BayError::Occupied { .. }) => ErrorKind::Conflict,
        DriveChangeError::Bay(BayError::Unsuitable { .. }) => ErrorKind::Invalid,
        DriveChangeError::Map(error) => kind_of(error),
        _ => ErrorKind::Failed,
    };
    ControlError::new(kind, error.to_string())
}

/// The kind of error for a change that the cluster map refuses.
fn kind_of(error: &MapError) -> ErrorKind {
    match error {
        MapError::Scheme(_) | MapError::Refused(_) => ErrorKind::Conflict,
        _ => ErrorKind::Failed,
    }
}
