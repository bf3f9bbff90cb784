//! Shards, their replicas, and transactions between shards.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod replicas;
mod shard;
mod transactions;
