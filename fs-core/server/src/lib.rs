//! Keeps clients' caches coherent, and serves the VFS interface over the wire.
//!
//! - `recall`: leases, delegations and their recall before a conflicting operation.
//! - `notify`: callbacks to mounts: their subscriptions and pending notifications.
//! - `sessions`: the connections of mounts and heads, and their recovery after a restart.
//! - `token_mounts`: confines mounts on machines without a daemon to what their token allows.
//! - `bin_sweeper`: purges the entries of recycle bins.
//! - `routed`: the VFS interface over all owners, for code that runs inside one of them.

#![forbid(unsafe_code)]

mod bin_sweeper;
mod notify;
mod recall;
mod routed;
mod sessions;
mod token_mounts;

pub use bin_sweeper::BinSweeper;
pub use recall::coherent::Coherent;
pub use recall::coherent::mount_list::MountClient;
pub use recall::coherent::post_op_attrs::PostOpAttrs;
pub use recall::coherent::standalone::Handover;
pub use recall::delegation_file::DelegationFile;
pub use recall::lease_marker::LeaseMarker;
pub use routed::Routed;
pub use sessions::cluster::{ClusterHandler, ClusterService, HasLease};
pub use sessions::fence::fence;
pub use sessions::mounts::{MountRegistry, SaveMounts};
pub use sessions::relay::serve_relay;
pub use sessions::serve::{ServeOptions, serve_unix};
pub use token_mounts::{MountGrant, MountTokens, MountUser, serve_mount_nodes};
