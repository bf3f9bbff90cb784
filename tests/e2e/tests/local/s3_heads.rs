//! Two S3 heads with different clocks on one real frontend, as on two nodes of a cluster.

#![allow(clippy::unwrap_used, reason = "these are tests, helpers included")]

mod access;
mod events;
mod fixture;
mod writes;
