//! Reports about the clients of the file protocols, and what they hold.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An NFSv4 client, an SMB session or a FUSE mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClientReport {
    /// Names it to `plexus client close`.
    pub id: String,
    /// `nfs`, `smb` or `fuse`.
    pub protocol: String,
    /// Its address and port; for a local mount, its process or node. Absent while it is disconnected.
    pub address: Option<String>,
    /// The SMB user, or the user id that runs a local mount.
    pub user: Option<String>,
    /// The node that serves it; for a mount, the owner. Absent on a single node.
    pub node: Option<u32>,
    /// When that node first saw it, in seconds since 1970.
    pub since: i64,
    /// Its opens.
    pub open_files: u64,
}

/// `plexus client list`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Clients {
    /// The clients of all nodes, sorted by id.
    pub clients: Vec<ClientReport>,
    /// The nodes that did not answer.
    pub unreachable: Vec<u32>,
}

/// Something that a client holds on a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct HolderReport {
    /// `open`, `lease`, `oplock`, `delegation`, `write-behind`, `lock` (mandatory, SMB), `fcntl` or `flock`.
    pub kind: String,
    /// The access of an open, the state of a lease or delegation, or `shared` or `exclusive`.
    pub mode: String,
    /// What an open denies to others: `read`, `write`, `delete`.
    pub denies: Vec<String>,
    /// The first byte of a lock.
    pub offset: Option<u64>,
    /// The length of a lock; absent if it runs to the end of the file.
    pub length: Option<u64>,
    /// The holder. Absent for an S3 request, an NFSv3 lock, or a client whose node is down.
    pub client: Option<ClientReport>,
}

/// `plexus explain locks`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct FileLocks {
    /// The opens, leases, delegations and locks.
    pub holders: Vec<HolderReport>,
    /// The number of NFS and FUSE lock requests that wait.
    pub waiting: u64,
    /// Whether the file is deleted when its last SMB open closes.
    pub delete_pending: bool,
}
