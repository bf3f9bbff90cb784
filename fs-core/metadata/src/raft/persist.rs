//! Builds a Raft snapshot by syncing all store replicas in service. No data are copied; the log may then be
//! purged.

use super::machine::{Persisted, Since};
use super::mark::Progress;
use super::types::{Snapshot, SnapshotData, TypeConfig};
use crate::gate::Gate;
use crate::stores::Stores;
use openraft::storage::RaftSnapshotBuilder;
use std::io;
use std::sync::Arc;

/// Makes the stores durable; the log is purged behind them, never before.
pub(crate) struct Persist {
    pub(super) stores: Arc<Stores>,
    pub(super) gate: Arc<Gate>,
    /// What the primary had, and the followers had been handed, when this began.
    pub(super) progress: Progress,
    pub(super) commands: u64,
    pub(super) bytes: u64,
    pub(super) since: Arc<Since>,
    pub(super) persisted: Persisted,
}

impl RaftSnapshotBuilder<TypeConfig> for Persist {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let _exclusive = self.stores.exclusive.lock().await;
        let meta = match self.stores.persist().await {
            Ok(true) => {
                self.since.settle(self.commands, self.bytes);
                self.persisted.set(self.progress.meta());
                self.progress.meta()
            }
            // Raft has this one already, so nothing more is purged.
            Ok(false) => self.persisted.get().unwrap_or_default(),
            Err(e) => {
                self.gate.stop(&e);
                return Err(io::Error::other(e));
            }
        };
        Ok(Snapshot { meta, snapshot: None })
    }
}
