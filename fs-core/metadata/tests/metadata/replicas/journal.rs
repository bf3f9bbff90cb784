//! A machine that keeps every command in order, so that a store shows its whole history.

use crate::replicas::cluster::Cluster;
use bytes::{Buf, Bytes};
use drive::log::DriveLog;
use drive::map::DriveMap;
use env::Workers;
use map::{Machine, MapError, OrderedMap, OrderedMapMut};
use metadata::{Locking, LogReplica, Member, MetadataError, ShardConfig, ShardOptions, StoreReplica, Tenure};
use placement::SlotTable;
use std::sync::Arc;
use types::ShardId;

/// Commands between two syncs of a store: few, so that followers soon need snapshots.
pub(crate) const PERSIST_COMMANDS: u64 = 20;

struct Journal;

impl Machine for Journal {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        let length = map.get(b"length")?.map_or(0, |mut value| value.get_u64());
        map.put(&[&b"e"[..], &length.to_be_bytes()].concat(), command.clone());
        let length = Bytes::copy_from_slice(&(length + 1).to_be_bytes());
        map.put(b"length", length.clone());
        Ok(length)
    }
}

pub(crate) fn configs(
    voter: u64,
    shards: u16,
    (log, map): (&DriveLog, &DriveMap),
    workers: &Workers,
) -> Vec<ShardConfig> {
    let config = |id| ShardConfig {
        id,
        voter,
        machine: Arc::new(Journal),
        slots: Arc::new(SlotTable::single(id)),
        log_replicas: vec![LogReplica { log: log.shard(id), incarnation: 1 }],
        log_count: 1,
        stores: vec![StoreReplica { map: map.clone(), incarnation: 1 }],
        options: ShardOptions {
            persist_commands: PERSIST_COMMANDS,
            fill_bytes: 512,
            ..ShardOptions::default()
        },
        together: Arc::default(),
        workers: workers.clone(),
    };
    (0..shards).map(ShardId).map(config).collect()
}

/// Appends `value`, and returns the journal's length with it.
pub(crate) async fn append(tenure: &Tenure, shard: u16, value: u64) -> Result<u64, MetadataError> {
    let member = tenure.member(ShardId(shard)).unwrap();
    Ok(member.submit(Bytes::copy_from_slice(&value.to_be_bytes()), value % 7 == 6).await?.get_u64())
}

/// The journal in `store`, where the machine's keys begin with `prefix`.
pub(crate) fn values(store: &dyn OrderedMap, prefix: &[u8]) -> Vec<u64> {
    let mut values = Vec::new();
    let mut visit = |_: &[u8], mut value: &[u8]| {
        values.push(value.get_u64());
        true
    };
    store.scan(&[prefix, b"e"].concat(), &[prefix, b"f"].concat(), &mut visit).unwrap();
    values
}

pub(crate) fn length(tenure: &Tenure, shard: u16) -> Result<u64, MetadataError> {
    let view = tenure.member(ShardId(shard)).unwrap().view(Locking::AllOthers(None))?;
    Ok(view.get(b"length")?.map_or(0, |mut value| value.get_u64()))
}

pub(crate) fn read(tenure: &Tenure, shard: u16) -> Result<Vec<u64>, MetadataError> {
    Ok(values(&tenure.member(ShardId(shard)).unwrap().view(Locking::AllOthers(None))?, &[]))
}

impl Cluster {
    pub(crate) fn started(founders: u64, shards: u16) -> Cluster {
        let mut cluster = Cluster::new(1, founders, shards, configs);
        (1..=founders).for_each(|voter| cluster.start(voter, true).unwrap());
        cluster
    }

    /// Stores `grouping` on a voter, which adopts it at once if it is open.
    pub(crate) fn regroup(&mut self, voter: u64, grouping: metadata::Grouping) {
        self.groupings.insert(voter, grouping.clone());
        let listener = self.network.lock().listeners.get(&voter).cloned();
        if let Some((_, set)) = listener {
            set.regroup(grouping).unwrap();
        }
    }

    /// Deletes what an abandoned snapshot transfer has left beside the stores of a voter that was closed at rest.
    pub(crate) fn delete_staged_stores(&self, voter: u64) {
        let stores = self.drives[&voter].stores.open().unwrap();
        for shard in (0..self.shards).map(ShardId) {
            let generations = stores.generations(shard);
            if let [_, staged] = generations[..] {
                stores.delete(shard, staged).unwrap();
            }
        }
    }

    /// The journal and the store generation of each shard of a voter that is not running.
    pub(crate) fn stored(&self, voter: u64) -> Vec<(Vec<u64>, u64)> {
        let stores = self.drives[&voter].stores.open().unwrap();
        let store = |shard| stores.newest(ShardId(shard)).unwrap().unwrap();
        (0..self.shards).map(store).map(|store| (values(&store, &[1]), store.generation())).collect()
    }
}
