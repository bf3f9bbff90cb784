//! Makes this node's drives and metadata replicas match the cluster map.
//!
//! [`bays`] opens single drives, [`drives`] applies changes to the set of them, and [`shards`] runs the metadata
//! shards on top. [`copies`] moves failed replicas, [`headrooms`] reserves space for metadata, and
//! [`wires`] connects the roles.

#![forbid(unsafe_code)]

pub mod bays;
pub mod copies;
pub mod drives;
pub mod headrooms;
pub mod shards;
pub mod wires;
