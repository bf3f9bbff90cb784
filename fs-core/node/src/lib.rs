//! Makes this node's drives and metadata replicas match the cluster map.
//!
//! [`bays`] opens single drives, [`drives`] applies changes to the set of them, and [`shards`] runs the
//! metadata shards on top. [`replica_monitor`] moves failed replicas, and [`headrooms`] reserves space for
//! metadata. These serve a standalone node. Once it has created or joined a cluster, [`cluster_node`] follows the
//! topology in the place of [`drives`] and [`replica_monitor`].

#![forbid(unsafe_code)]

pub mod bays;
pub mod cluster_node;
pub mod drives;
pub mod headrooms;
pub mod lost_records;
pub mod lost_stripes;
pub mod platform;
pub mod replica_monitor;
pub mod shards;
