//! Replication to another cluster, above the engine in `archive`. The manual is docs/guide/replication.md.
//!
//! Every node has the tables and admits senders (`tables`, `transport`). The first owner sends (`source`), receives
//! (`replica`), reports and prunes (`monitor`, `history`), and answers administrators (`handlers`). `carried` has the
//! settings that come along. `incomplete` finds missing data in all filesystems and snapshots.

mod carried;
mod handlers;
mod history;
mod incomplete;
mod monitor;
mod replica;
mod source;
mod tables;
mod transport;

pub use tables::ReplicationNode;

use crate::quotas::QuotaAdmin;
use admin::errors::failed;
use admin::{ControlError, ErrorKind};
use archive::Replicator;
use env::{Clock, SpawnIn};
use frontend::{Frontend, SnapshotInfo};
use server::Coherent;
use std::sync::Arc;
use tokio::sync::{Mutex, RwLock};
use tokio::task::JoinSet;
use types::FsId;

/// The first owner's part. Its work ends when it is dropped.
pub(crate) struct ReplicationAdmin {
    site: Arc<Site>,
    /// Held during an administrator's change.
    changing: Mutex<()>,
    _service: fabric::Registration,
    _tasks: JoinSet<()>,
}

/// What the handlers, the receiver and the background tasks share.
struct Site {
    local: Arc<ReplicationNode>,
    files: Arc<Frontend>,
    shared: Arc<Coherent>,
    engine: Replicator,
    quotas: QuotaAdmin,
    rounds: source::Rounds,
    inboxes: replica::Inboxes,
    incomplete: parking_lot::Mutex<incomplete::Findings>,
    /// Read-locked by each request of a sender, from before its token is checked.
    receiving: RwLock<()>,
}

impl ReplicationAdmin {
    pub(crate) fn start(
        local: Arc<ReplicationNode>,
        files: &Arc<Frontend>,
        shared: &Arc<Coherent>,
        quotas: QuotaAdmin,
    ) -> ReplicationAdmin {
        let site = Arc::new(Site {
            local,
            files: files.clone(),
            shared: shared.clone(),
            engine: Replicator::new(files, shared),
            quotas,
            rounds: source::Rounds::default(),
            inboxes: replica::Inboxes::default(),
            incomplete: parking_lot::Mutex::default(),
            receiving: RwLock::new(()),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn_boxed(source::run(site.clone()));
        tasks.spawn_boxed(monitor::run(site.clone()));
        tasks.spawn_boxed(incomplete::run(site.clone()));
        ReplicationAdmin { _service: replica::serve(&site), site, changing: Mutex::new(()), _tasks: tasks }
    }

    /// Whether a filesystem or a snapshot has files with data that a source could not read.
    pub(crate) fn lacks_data(&self) -> bool {
        if !self.site.incomplete.lock().is_empty() {
            return true;
        }
        let replicas = self.site.local.replicas.rows();
        replicas.iter().any(|row| self.site.inboxes.with(row.fs(), |it| !it.missing_files.is_empty()))
    }

    /// Removes the token and the settings of a deleted filesystem.
    pub(crate) async fn forget_deleted(&self, fs: FsId) {
        let _one = self.changing.lock().await;
        self.site.remove_rows(fs).await;
    }
}

impl Site {
    async fn remove_rows(&self, fs: FsId) {
        let removed = self.local.remove_source(fs).await;
        self.rounds.restart(fs);
        self.inboxes.remove(fs);
        if let Err(error) = removed.and(self.local.remove_replica(fs).await) {
            tracing::warn!(%error, "the replication settings of a deleted filesystem stay stored");
        }
    }

    /// Removes the rows that an earlier owner has left while it deleted their filesystems.
    async fn remove_orphans(&self) {
        // The rows are read first, since a filesystem exists before its row.
        let mut listed: Vec<FsId> = self.local.sources.rows().iter().map(tables::SourceRow::fs).collect();
        listed.extend(self.local.replicas.rows().iter().map(tables::ReplicaRow::fs));
        for fs in listed {
            if self.filesystems().await.is_ok_and(|all| all.iter().all(|(_, other)| *other != fs)) {
                self.remove_rows(fs).await;
            }
        }
    }

    fn now(&self) -> i64 {
        self.local.node.clock().latest().seconds
    }

    /// The clock that stamps snapshots. After a jump back it is behind [`Self::now`].
    fn wall_time(&self) -> i64 {
        self.local.node.clock().now().seconds
    }

    fn is_read_only(&self, fs: FsId) -> bool {
        self.files.snapshots().is_replica(fs)
    }

    /// Oldest first.
    fn snapshots(&self, fs: FsId) -> Vec<SnapshotInfo> {
        self.files.snapshots().list(fs).snapshots
    }

    async fn is_encrypted(&self, fs: FsId) -> Result<bool, ControlError> {
        self.files.encodings().is_encrypted(fs).await.map_err(|error| failed("the filesystem", error))
    }

    async fn filesystems(&self) -> Result<Vec<(String, FsId)>, ControlError> {
        self.files.filesystems().await.map_err(|error| failed("filesystems", error))
    }

    async fn find(&self, name: &str) -> Result<Option<FsId>, ControlError> {
        Ok(self.filesystems().await?.into_iter().find(|(other, _)| other == name).map(|(_, fs)| fs))
    }

    async fn filesystem(&self, name: &str) -> Result<FsId, ControlError> {
        self.find(name).await?.ok_or_else(|| not_found(format!("there is no filesystem {name}")))
    }
}

fn not_found(why: String) -> ControlError {
    ControlError::new(ErrorKind::NotFound, why)
}

fn internal(error: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Failed, error.to_string())
}
