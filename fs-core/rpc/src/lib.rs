//! The wire form of the VFS interface, and what both of its ends must agree on. It holds no state.

#![forbid(unsafe_code)]

pub mod callback;
mod cluster_endpoint;
pub mod delegation;
#[cfg(feature = "example")]
pub mod example;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod head_session;
pub mod reads;
pub mod relay;
pub mod route;
pub mod token_mount;
pub mod tree;
pub mod wire;

pub use cluster_endpoint::ClusterEndpoint;

/// Name of the Unix socket for mounts in a single node's data directory.
pub const SOCKET: &str = "vfs.sock";
/// The same for a node of a cluster, which offers the services of its cluster port there.
pub const NODE_SOCKET: &str = "node.sock";
