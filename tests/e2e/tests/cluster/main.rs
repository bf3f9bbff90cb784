//! Clusters of real daemons: forming and administering them, losing nodes and drives, and serving from every node.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests fail by panicking")]

mod console;
mod demo;
mod drives;
mod fixture;
mod forming;
mod grants;
mod growth;
mod keys;
mod main_job;
#[allow(dead_code, reason = "shared with the NFS tests, which use the rest")]
#[path = "../local/nfs/client.rs"]
mod nfs_client;
mod nodes;
mod remote_mounts;
mod settings;
mod writer;
