//! The steps of rebuilding, moving and re-encoding, in a form that any node can run.
//!
//! A worker may still run a task long after the planner has given up on it. That is harmless because a task only
//! writes chunks, with the one content that their keys can have. A worker's store cannot free.

use super::{StripeStore, moves};
use crate::peer::{ChunkPeer, PeerFuture};
use crate::{DataError, RepairReport, StripePlace};
use drive::{ChunkInfo, DriveError, DriveRequest, Purpose};
use placement::CellState;
use serde::{Deserialize, Serialize};
use types::DriveId;

/// One step. It is sent between nodes, so variants are only appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Task {
    /// [`StripeStore::repair`].
    Repair(StripePlace),
    /// Copies a chunk to another drive.
    Copy {
        /// The chunk.
        chunk: ChunkInfo,
        /// The drive that has it.
        from: DriveId,
        /// The drive that gets it.
        to: DriveId,
    },
    /// [`StripeStore::reencode`].
    Reencode(StripePlace, Purpose),
}

/// The result of a [`Task`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// Of [`Task::Repair`].
    Repaired(RepairReport),
    /// Of [`Task::Copy`].
    Copied,
    /// Of [`Task::Copy`]: the chunk has been freed.
    Gone,
    /// Of [`Task::Reencode`].
    Reencoded(StripePlace),
}

impl StripeStore {
    /// The writer of this store, as which its workers write too.
    #[must_use]
    pub fn writer(&self) -> drive::Writer {
        self.inner.writer
    }

    /// Runs a task here.
    ///
    /// # Errors
    /// Those of reading and writing stripes.
    #[env::boxed]
    pub async fn perform(&self, task: Task) -> Result<Outcome, DataError> {
        if let Some(bytes) = self.deferrable_bytes(task) {
            env::share::yield_to_applications(bytes).await;
        }
        match task {
            Task::Repair(place) => self.repair(&place).await.map(Outcome::Repaired),
            Task::Copy { chunk, from, to } => moves::copy_chunk(&self.inner, chunk, from, to).await,
            Task::Reencode(old, purpose) => self.reencode(purpose, &old).await.map(Outcome::Reencoded),
        }
    }

    /// The bytes that a task handles. `None` if it is urgent: one more failure could lose its stripe.
    fn deferrable_bytes(&self, task: Task) -> Option<u64> {
        match task {
            Task::Repair(place) => {
                let cells = place.cells(&self.inner.view().map).ok()?;
                let missing = cells.iter().filter(|cell| cell.state != CellState::Serving).count();
                (missing < place.scheme.parity()).then(|| place.stored_bytes())
            }
            Task::Copy { chunk, .. } => Some(moves::stored_bytes(&chunk)),
            Task::Reencode(old, _) => Some(old.stored_bytes()),
        }
    }
}

/// A drive as a worker's store sees it: it refuses to free chunks.
pub struct WorkerDrive<P>(pub P);

impl<P: ChunkPeer> ChunkPeer for WorkerDrive<P> {
    fn is_near(&self) -> bool {
        self.0.is_near()
    }

    fn call(&self, request: DriveRequest) -> PeerFuture {
        match request {
            DriveRequest::Free { .. } => {
                Box::pin(std::future::ready(Err(DriveError::Invalid("only an owner frees chunks".into()))))
            }
            request => self.0.call(request),
        }
    }
}
