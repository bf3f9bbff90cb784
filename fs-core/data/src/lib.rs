//! Stripes: erasure code, parallel write, verified read, reconstruction.

#![forbid(unsafe_code)]

mod codec;
mod error;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod health;
mod near;
mod parts;
mod peer;
mod place;
mod store;

pub use codec::{Cauchy, Codec};
pub use drive::Purpose;
pub use error::DataError;
pub use near::NearRead;
pub use parts::Parts;
pub use peer::{ChunkPeer, PeerFuture, RemoteDrive, register_drive};
pub use place::StripePlace;
pub use store::{
    Capacity, CellCopies, Counters, DriveContents, ListedStripe, PlannedStripe, RepairReport, Strays,
    StripeCursor, StripeListing, StripeStore, StripeStoreConfig,
};
pub use store::{
    Dispatcher, MOVE_ENDED, NodeWork, Outcome, SiblingCall, SiblingFuture, Siblings, Task, WorkerDrive,
    WorkerFuture, Workers,
};
