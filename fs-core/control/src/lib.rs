//! Cluster identity and configuration state.
//!
//! A single node keeps them in its [`data_directory`] and [`cluster_map`]. A cluster keeps them in replicated
//! [`documents`], above all its [`topology`], and each node has a [`node_directory`].

#![forbid(unsafe_code)]

pub mod authority;
pub mod cluster_map;
pub mod data_directory;
pub mod delta;
pub mod documents;
pub mod id_scan;
pub mod node_directory;
pub mod node_keys;
pub mod owners;
pub mod permissions;
pub mod record_file;
pub mod recovery;
pub mod snapshot;
pub mod tokens;
pub mod topology;
