//! Cluster identity and configuration state: the locked data directory and the cluster map stored in it.

#![forbid(unsafe_code)]

pub mod authority;
pub mod cluster_map;
pub mod data_directory;
pub mod documents;
pub mod permissions;
pub mod tokens;
