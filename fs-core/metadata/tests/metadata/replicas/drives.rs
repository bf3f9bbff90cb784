//! Replica sets on threads, real logs and real stores.

use crate::replicas::journal::{PERSIST_COMMANDS, append, configs, read};
use bytes::Bytes;
use drive::log::{DriveLog, LogOptions};
use drive::map::{DriveMap, MapOptions};
use futures_util::future::select_all;
use metadata::{Member, RaftTransport, ReplicaSet, ReplicaSetConfig, Tenure, TransportFuture};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use types::ShardId;
use types::limits::COMMAND_BYTES_MAX;

const SHARDS: u16 = 2;

#[derive(Default)]
struct Direct(Mutex<BTreeMap<u64, (ReplicaSet, DriveLog)>>);

impl RaftTransport for Direct {
    fn call(&self, to: u64, _urgent: bool, message: Bytes) -> TransportFuture {
        let set = self.0.lock().get(&to).map(|(set, _)| set.clone());
        Box::pin(async move { Ok(set.ok_or(io::ErrorKind::ConnectionRefused)?.handle(message).await) })
    }
}

impl Direct {
    async fn start(self: &Arc<Self>, voter: u64, (dir, map): &(&Path, DriveMap), fresh: bool) {
        let log = DriveLog::open(&dir.join("log"), LogOptions::default()).unwrap();
        let shards = configs(voter, SHARDS, (&log, map), &env::Workers::default());
        let config = ReplicaSetConfig {
            shards,
            fresh,
            founders: vec![1],
            grouping: metadata::Grouping::default(),
            transport: self.clone(),
        };
        let set = ReplicaSet::open(config).await.unwrap();
        self.0.lock().insert(voter, (set, log));
    }

    async fn stop(&self, voter: u64) {
        let set = self.0.lock()[&voter].0.clone();
        set.close().await.unwrap();
        let (_, log) = self.0.lock().remove(&voter).unwrap();
        log.close().await;
    }

    /// A tenure in which `voters` are the voters.
    async fn tenure(&self, voters: &[u64]) -> Tenure {
        let sets: Vec<ReplicaSet> = self.0.lock().values().map(|(set, _)| set.clone()).collect();
        loop {
            let tenure = select_all(sets.iter().map(|set| Box::pin(set.tenure(0)))).await.0.unwrap();
            if tenure.set_voters(voters).await.is_ok() {
                return tenure;
            }
        }
    }
}

#[tokio::test]
async fn the_shards_move_by_snapshot_to_another_drive_and_back_to_the_first() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let open = |dir: &Path| DriveMap::open(&dir.join("map"), &MapOptions::default()).unwrap();
    let drives = dirs.each_ref().map(|dir| (dir.path(), open(dir.path())));
    let network = Arc::new(Direct::default());
    network.start(1, &drives[0], true).await;
    let tenure = network.tenure(&[1]).await;
    let length = 5 * PERSIST_COMMANDS;
    for value in 0..length {
        // The snapshot takes several messages.
        let mut command = value.to_be_bytes().to_vec();
        command.resize(if value % 10 == 0 { COMMAND_BYTES_MAX } else { 8 }, 0);
        tenure.member(ShardId(1)).unwrap().submit(command.into(), false).await.unwrap();
    }
    append(&tenure, 0, 7).await.unwrap();
    drop(tenure);
    for (voter, drive) in [(2, &drives[1]), (3, &drives[0])] {
        network.start(voter, drive, true).await;
        let tenure = network.tenure(&[voter]).await;
        assert_eq!(read(&tenure, 0).unwrap(), [7]);
        assert_eq!(read(&tenure, 1).unwrap(), Vec::from_iter(0..length));
        network.stop(voter - 1).await;
    }
    network.stop(3).await;
    network.start(3, &drives[0], false).await;
    let tenure = network.tenure(&[3]).await;
    assert_eq!(append(&tenure, 1, length).await.unwrap(), length + 1);
    assert_eq!(drives[0].1.generations(ShardId(1)).len(), 1);
    network.stop(3).await;
}
