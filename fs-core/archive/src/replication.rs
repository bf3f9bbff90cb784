//! Replication: snapshots go from a source to a read-only copy, over any [`Link`].
//!
//! This file has the side of the copy, `sender` that of the source, and [`message`] what passes between them. Neither
//! side keeps state in memory. The reasons are in `docs/internals/replication.md`.

pub mod message;
mod sender;

pub use message::MESSAGE_BYTES_MAX;
pub use sender::{Link, SendOptions, Sent};

use crate::{ArchiveError, Result};
use bytes::Bytes;
use frontend::{Frontend, QuotaTarget, SnapshotInfo, TENANT_QUOTAS, run_to_completion};
use message::{Request, Response};
use server::Coherent;
use std::sync::Arc;
use types::{Feature, FsError, FsId};

/// How the copy keeps a snapshot that it receives. The sender has no say in this.
#[derive(Clone, Debug, Default)]
pub struct Keep {
    /// Its [`SnapshotInfo::schedule`].
    pub schedule: Option<String>,
    /// Its [`SnapshotInfo::locked_until`].
    pub locked_until: Option<i64>,
}

/// What a copy has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The snapshot that clients see, unless it has no name.
    pub shown: Option<SnapshotInfo>,
    /// The snapshot that has partly arrived.
    pub incoming: Option<String>,
}

/// Both sides of replication, on the first owner. It keeps that owner's frontend alive.
#[derive(Clone)]
pub struct Replicator {
    files: Arc<Frontend>,
    shared: Arc<Coherent>,
}

/// Why the copy has refused a request, for the administrator of the source.
fn refusal(error: FsError) -> String {
    match error {
        FsError::Invalid => {
            "the snapshot's records are not valid: run `plexus fsck` at the source".to_owned()
        }
        FsError::Busy => "another transfer or a promotion has ended this transfer".to_owned(),
        FsError::Exists => "it has a snapshot of this name already: send a newer one".to_owned(),
        error => error.to_string(),
    }
}

impl Replicator {
    /// Both belong to the first owner.
    #[must_use]
    pub fn new(files: &Arc<Frontend>, shared: &Arc<Coherent>) -> Replicator {
        Replicator { files: files.clone(), shared: shared.clone() }
    }

    /// `None` if the filesystem is writable.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn status(&self, fs: FsId) -> Result<Option<ReplicaStatus>> {
        let state = self.files.snapshots().replica_state(fs).await?;
        Ok(state.map(|it| ReplicaStatus { shown: it.shown, incoming: it.incoming.map(|mark| mark.name) }))
    }

    /// Makes a filesystem a copy, and keeps its content in the snapshot `keep_as`. Without that name, the first
    /// transfer discards the content. Does nothing to a copy.
    ///
    /// # Errors
    /// Those of [`frontend::Snapshots::make_replica`]. [`ArchiveError::Conflict`] if a mount keeps buffered writes,
    /// which a copy would refuse.
    #[env::boxed]
    pub async fn make_copy(&self, fs: FsId, keep_as: Option<&str>) -> Result<()> {
        self.files.require(Feature::Replication)?;
        let (Replicator { files, shared }, name) = (self.clone(), keep_as.map(str::to_owned));
        if !shared.fetch_buffered(fs).await? {
            return Err(ArchiveError::Conflict(
                "a FUSE mount has not sent its buffered writes: try again when it answers, or discard them \
                 with `plexus client close`; a disconnected mount loses them after nfs.lease"
                    .to_owned(),
            ));
        }
        let made = run_to_completion(async move {
            shared.recall_filesystem(fs).await?;
            files.snapshots().make_replica(fs, name.as_deref()).await?;
            shared.recall_filesystem(fs).await
        });
        Ok(made.await?)
    }

    /// Makes a copy writable, with the content that it shows. All its snapshots stay.
    ///
    /// # Errors
    /// Those of [`frontend::Snapshots::promote_replica`].
    #[env::boxed]
    pub async fn promote(&self, fs: FsId) -> Result<()> {
        let files = self.files.clone();
        Ok(run_to_completion(async move { files.snapshots().promote_replica(fs).await }).await?)
    }

    /// Answers one request of a sender that may write to the copy `fs`. Refusals are in the reply.
    #[env::boxed]
    pub async fn receive(&self, fs: FsId, request: Bytes, keep: &Keep) -> Bytes {
        match Request::decode(&request) {
            Err(error) => Response::Refused(error.to_string()).encode(),
            Ok((request, data)) => self.respond(fs, request, data, keep).await.encode(),
        }
    }

    /// Like [`Self::receive`], for a caller that has decoded the request.
    #[env::boxed]
    pub async fn respond(&self, fs: FsId, request: Request, data: Bytes, keep: &Keep) -> Response {
        if !self.files.snapshots().is_replica(fs) {
            return Response::Refused("it is writable, and receives no snapshots".to_owned());
        }
        match self.answer(fs, request, data, keep).await {
            Ok(response) => response,
            Err(FsError::QuotaExceeded) => {
                Response::Refused(self.exceeded_limit(fs).await.unwrap_or_else(refusal))
            }
            Err(error) => Response::Refused(refusal(error)),
        }
    }

    /// Names the limits that can have refused a request.
    async fn exceeded_limit(&self, fs: FsId) -> Result<String, FsError> {
        let all = self.files.snapshots().list(fs);
        let count = all.snapshots.len() + all.deleting + all.kept_for_clones;
        if count >= namespace::snapshots::SNAPSHOTS_MAX {
            return Ok(format!("it has {count} snapshots: shorten its retention, or delete some"));
        }
        let (name, _) =
            self.files.filesystems().await?.into_iter().find(|it| it.1 == fs).ok_or(FsError::Stale)?;
        let (tenant, mut limits) = (vfs::tenant::of(&name), Vec::new());
        for (book, target, what) in [
            (TENANT_QUOTAS, QuotaTarget::tenant(tenant), format!("tenant {tenant}")),
            (fs, QuotaTarget::Filesystem, format!("filesystem {name}")),
        ] {
            if !self.files.quotas().list(book, Some(target)).await?.quotas.is_empty() {
                limits.push(what);
            }
        }
        Ok(format!("the quota of {} at the receiver is exceeded", limits.join(" or of ")))
    }

    async fn answer(
        &self,
        fs: FsId,
        request: Request,
        data: Bytes,
        keep: &Keep,
    ) -> Result<Response, FsError> {
        let snapshots = self.files.snapshots();
        match request {
            Request::Incoming => {
                Ok(Response::Incoming(snapshots.replica_state(fs).await?.and_then(|it| it.incoming)))
            }
            Request::Missing if !self.files.supports(Feature::MissingBlocks) => Ok(Response::Missing(None)),
            Request::Missing => Ok(Response::Missing(Some(snapshots.missing_ranges(fs, true).await?))),
            Request::Offer(offer) => {
                let key = crate::format::digest_of(crypto::Key::generate().as_bytes());
                snapshots.accept(fs, offer, key).await.map(Response::Accepted)
            }
            Request::Deliver(delivery) => {
                snapshots.admit_delivery(fs, delivery, data).await.map(|()| Response::Done)
            }
            Request::Finish { epoch } => {
                let (Replicator { files, shared }, Keep { schedule, locked_until }) =
                    (self.clone(), keep.clone());
                let finished = run_to_completion(async move {
                    let finished = files.snapshots().finish_transfer(fs, epoch, locked_until, schedule).await;
                    if matches!(finished, Ok(()) | Err(FsError::Uncertain)) {
                        shared.recall_filesystem(fs).await?;
                    }
                    finished
                });
                finished.await.map(|()| Response::Done)
            }
        }
    }
}
