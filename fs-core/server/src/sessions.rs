//! The sessions of mounts and heads: their connections, and their recovery after a restart.
//!
//! Each owner admits, fences and ends a session by itself. The session carries whatever concerns all owners to each.

pub(crate) mod admission;
pub(crate) mod cluster;
pub(crate) mod fence;
pub(crate) mod heads;
mod joining;
pub(crate) mod meter;
pub(crate) mod mounts;
pub(crate) mod relay;
pub(crate) mod sequence;
pub(crate) mod serve;
mod suspension;
