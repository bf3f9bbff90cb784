//! The handlers of the administration's operations on storage and on the cluster, one file for each group.
//!
//! [`ClusterMember`] passes each call to the handler of its group. The groups that
//! need the frontend are forwarded to the first owner, which runs [`serve_as_owner`].

#![forbid(unsafe_code)]

mod archives;
mod capacity;
mod chunk_locations;
mod cluster_node;
mod encryption;
mod errors;
mod file_store;
mod filesystems;
mod former_ids;
mod forward;
mod fsck;
mod imports;
mod inconsistencies;
mod layout;
pub mod master_keys;
mod missing_paths;
mod mount_tokens;
mod owner;
mod quotas;
mod recovery;
mod recycle_bin;
mod replication;
mod restore_checks;
mod snapshots;
mod space;
mod standalone_drives;
mod tier;
mod waits;

pub use cluster_node::{ClusterMember, NodeParts};
pub use errors::{control_error, drive_error};
pub use file_store::add_file_routes;
pub use filesystems::{CoreParts, filesystem_owner, follow};
pub use forward::OwnerService;
pub use fsck::answer_checks;
pub use imports::{IMPORTS_TABLE, Importer};
pub use missing_paths::watch_paths;
pub use mount_tokens::MountTokenStore;
pub use owner::serve_as_owner;
pub use replication::ReplicationNode;
pub use tier::location;
