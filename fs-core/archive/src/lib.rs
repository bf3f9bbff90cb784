//! Archives: snapshots in an object store, from which any cluster can restore them with the locator and the key.
//!
//! An archived snapshot is a table of its inodes, whose pages and data blocks are sealed *blobs* in large objects,
//! the *packs*. An upload writes only the blobs that the previous one lacks.
//!
//! - `format`: what the store holds. `record`: what the cluster remembers.
//! - `repository`: reading, writing and pruning objects. `packs`: reading and checking pages and blocks.
//! - `claim`: which copy of a cluster may write. `catalog`: the snapshots in a store, and their order.
//! - `upload`, `restore`: one snapshot each way.
//! - `staged`, `reader`: a restore that is served before its data have arrived, and reading these.
//! - `verify`, `verify_schedule`: checking an archive without a restore. `damage`: what is known to be damaged.
//! - [`Archiver`]: the operations. `jobs`, `worker`: the background task, and one upload, restore or pruning.
//! - [`Replicator`]: sends the same diff to a replica in another cluster, and receives it there.
//!
//! The reasons are in `docs/internals/archive.md`, the bytes in `docs/formats/archive.md`.

#![forbid(unsafe_code)]

mod archiver;
mod catalog;
mod claim;
mod damage;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod jobs;
mod packs;
mod reader;
mod record;
mod replication;
mod repository;
mod restore;
mod staged;
#[cfg(test)]
mod tests;
mod upload;
mod verify;
mod verify_schedule;
mod worker;

pub use archiver::{Activity, Archiver, Status};
pub use catalog::Catalog;
pub use format::Summary;
pub use reader::open_archive;
pub use record::{Retention, VerifySchedule, has_archives, user_of_store};
pub use replication::{Keep, Link, MESSAGE_BYTES_MAX, ReplicaStatus, Replicator, SendOptions, Sent, message};
pub use verify::Verification;

use objects::StoreError;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{FsError, NeedsUpgrade};

/// Why an operation or a job failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The request does not fit the present state.
    #[error("{0}")]
    Conflict(String),
    /// A replica may have newer files than its source.
    #[error("{0}")]
    Diverged(String),
    /// The content of a snapshot keeps it from being replicated. A later snapshot may pass.
    #[error("{0}")]
    Blocked(String),
    /// Something that the request names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// An object is missing, has been changed, or is of a newer format.
    #[error("the archive is damaged: {0}")]
    Damaged(String),
    /// An error of the object store.
    #[error("object store: {0}")]
    Store(#[from] StoreError),
    /// An error of the filesystem.
    #[error(transparent)]
    Fs(#[from] FsError),
}

impl ArchiveError {
    /// Whether one object is unreadable, while the store works.
    fn is_of_object(&self) -> bool {
        matches!(self, ArchiveError::Damaged(_))
            || matches!(self, ArchiveError::Store(error) if error.is_cold())
    }
}

impl From<NeedsUpgrade> for ArchiveError {
    fn from(refusal: NeedsUpgrade) -> ArchiveError {
        ArchiveError::Conflict(refusal.to_string())
    }
}

type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// What a job has done so far.
#[derive(Default)]
struct Progress {
    files: AtomicU64,
    bytes: AtomicU64,
    /// The bytes that a restore has yet to fetch, once it has counted them.
    missing: parking_lot::Mutex<Option<u64>>,
    /// The first files that the last upload could not read.
    unreadable: parking_lot::Mutex<Vec<String>>,
    /// Whether the store works, if the job has learnt that since the background task last took this.
    store: parking_lot::Mutex<Option<Result<(), StoreError>>>,
}

impl Progress {
    fn add(&self, bytes: u64) {
        self.files.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn note_store(&self, result: Result<(), StoreError>) {
        *self.store.lock() = Some(result);
    }

    fn read(&self) -> (u64, u64) {
        (self.files.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}
