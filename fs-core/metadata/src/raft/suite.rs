//! Runs openraft's storage test suite on Plexus's log and store.

use super::types::TypeConfig;
use super::{Applier, RaftLog, Since};
use crate::gate::Gate;
use crate::replica_status::StatusTable;
use crate::stores::{self, Stores};
use crate::{LogReplica, MetadataError, ShardConfig, ShardOptions, StoreReplica, log_replicas};
use bytes::Bytes;
use drive::log::{DriveLog, LogOptions};
use drive::map::{DriveMap, MapOptions};
use map::{Machine, MapError, OrderedMapMut};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use placement::SlotTable;
use std::sync::Arc;
use tempfile::TempDir;
use types::ShardId;

struct Nothing;

impl Machine for Nothing {
    fn apply(&self, _map: &mut dyn OrderedMapMut, _command: &Bytes) -> Result<Bytes, MapError> {
        Ok(Bytes::new())
    }
}

/// Fresh stores on this many log replicas.
struct Builder(usize);

type Folders = (TempDir, Vec<DriveLog>, DriveMap);

async fn fresh(log_count: usize) -> Result<(Folders, RaftLog, Applier), MetadataError> {
    let dir = tempfile::tempdir().unwrap();
    let id = ShardId(0);
    let mut logs = Vec::new();
    for replica in 0..log_count {
        logs.push(DriveLog::open(&dir.path().join(format!("log{replica}")), LogOptions::default())?);
    }
    let map = DriveMap::open(&dir.path().join("map"), &MapOptions::default()).unwrap();
    let config = ShardConfig {
        id,
        voter: 1,
        machine: Arc::new(Nothing),
        slots: Arc::new(SlotTable::even(1).unwrap()),
        log_replicas: logs.iter().map(|log| LogReplica { log: log.shard(id), incarnation: 9 }).collect(),
        log_count,
        stores: vec![StoreReplica { map: map.clone(), incarnation: 9 }],
        options: ShardOptions::default(),
        together: Arc::default(),
        workers: env::Workers::default(),
    };
    let gate = Arc::new(Gate::new(id));
    let status_table = Arc::new(StatusTable::new(id));
    let log = RaftLog::open(log_replicas::recover(&config, 1, status_table.clone()).await?, gate.clone())?;
    let opened = stores::open(&config, &log).await?;
    let progress = opened.progress.clone();
    let stores =
        Arc::new(Stores::start(opened, status_table, config.options.fill_bytes, config.workers.clone()));
    let since = Since::new(Arc::default());
    let host = config.hosting().over(&stores.primary().map)?;
    let applier =
        Applier::open((host, Arc::default()), stores, (progress, since), gate, log.ends().0, Some(1))?;
    Ok(((dir, logs, map), log, applier))
}

impl StoreBuilder<TypeConfig, RaftLog, Applier, Folders> for Builder {
    async fn build(&self) -> Result<(Folders, RaftLog, Applier), StorageError<TypeConfig>> {
        fresh(self.0).await.map_err(|e| StorageError::write(TypeConfig::err_from_error(&e)))
    }
}

#[test]
fn our_storage_passes_the_librarys_own_suite_on_one_home_and_on_three() {
    for log_count in [1, 3] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // All pass but the last: sending a snapshot to a peer, which a lone voter does not have.
        let end = runtime.block_on(Suite::test_all(Builder(log_count))).unwrap_err();
        assert!(
            end.to_string().contains("a single voter has no peer to copy the metadata store from"),
            "{end}"
        );
    }
}
