//! One drive: its identity, chunks, log and map in one directory.

#![deny(unsafe_op_in_unsafe_fn)]

pub mod chunk;
pub mod directory;
mod disk_threads;
pub mod footprint;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod headroom;
#[cfg(test)]
mod histories;
mod index;
mod journal;
pub mod log;
pub mod map;
mod scan;
pub mod service;
mod space;
mod store;
mod superblock;
#[doc(hidden)]
pub mod synthetic;

pub use chunk::{ChunkInfo, ChunkKey, Incarnation, Shape};
pub use directory::{Devices, DriveDirectory, DriveIdentity, IdentityError};
pub use disk_threads::DiskThreads;
pub use service::{ChunkData, DriveError, DriveReply, DriveRequest, DriveStat, Purpose, WriteChunk, Writer};
pub use store::{ChunkStore, SplitGate};

/// How long after a sync the log and the chunk journal store a mark that proves it. With the mark's own sync, that
/// takes 100 ms. Until then, a damaged last record cannot be told from a torn one.
const MARK_DELAY: std::time::Duration = std::time::Duration::from_millis(90);
