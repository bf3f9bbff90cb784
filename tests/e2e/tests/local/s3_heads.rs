//! Two S3 heads with different clocks on one real frontend, as on two nodes of a cluster.

mod access;
mod events;
mod fixture;
mod writes;
