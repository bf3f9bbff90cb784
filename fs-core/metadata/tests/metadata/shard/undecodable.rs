//! A lone voter refuses the commands that meet an undecodable record, unless another store replica has it intact.

use crate::shard::cluster::{Cluster, ID, close, settled};
use crate::shard::counter::{Counter, add, command, total};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMapMut, WriteSet};
use metadata::{ShardConfig, StoreReplica};
use placement::SlotTable;
use std::sync::Arc;

const REFUSED: &[u8] = b"refused";

/// A [`Counter`] that checks the value of the key `n` before it adds to it.
struct Checking;

impl Machine for Checking {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        if command.ends_with(b"n") && map.get(b"n")?.is_some_and(|value| value.is_empty()) {
            return Err(MapError::Inconsistent("no counter".to_owned()));
        }
        Counter.apply(map, command)
    }

    fn refusal(&self) -> Option<Bytes> {
        Some(Bytes::from_static(REFUSED))
    }
}

fn three_drives() -> Cluster {
    let mut cluster = Cluster::new(3, 100_000);
    cluster.machine = Arc::new(Checking);
    cluster
}

#[tokio::test]
async fn a_refused_command_costs_no_store_and_no_other_command_of_its_batch() {
    let cluster = three_drives();
    let (logs, _stores, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    shard.submit(command(b'0', 0, b"n")).await.unwrap();
    let submits = [b"n", b"a", b"n", b"a"].map(|key| shard.submit(add(key, 1)));
    let replies = futures_util::future::try_join_all(submits).await.unwrap();
    assert_eq!(replies, [REFUSED, &1_u64.to_be_bytes()[..], REFUSED, &2_u64.to_be_bytes()[..]]);
    assert_eq!(total(&shard.view().unwrap(), b"a"), 2);
    assert_eq!(shard.status().borrow().maps_whole(), 2);
    shard.close().await.unwrap();
    close(logs).await;
}

#[tokio::test]
async fn a_primary_store_that_alone_has_the_damage_is_replaced() {
    let cluster = three_drives();
    let (logs, stores, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    shard.submit(add(b"n", 1)).await.unwrap();
    shard.close().await.unwrap();
    let (primary, mut damage) = (stores[0].newest(ID).unwrap().unwrap(), WriteSet::default());
    damage.record(b"\x01n", Some(Bytes::new()));
    primary.commit(&damage, &primary.mark().unwrap().unwrap()).unwrap();
    primary.persist().unwrap();
    drop((primary, shard, stores));
    close(logs).await;

    let (logs, _stores, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    assert_eq!(shard.submit(add(b"n", 1)).await.unwrap(), &2_u64.to_be_bytes()[..]);
    assert_eq!(shard.status().borrow().maps_whole(), 1);
    shard.close().await.unwrap();
    close(logs).await;
}

/// Three drives after one command. The stores on `damaged` have a prepared transaction that cannot be decoded.
async fn with_damaged_transaction(damaged: &[usize]) -> Cluster {
    let cluster = three_drives();
    let (logs, stores, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    shard.submit(add(b"n", 1)).await.unwrap();
    shard.close().await.unwrap();
    for drive in damaged {
        let (store, mut damage) = (stores[*drive].newest(ID).unwrap().unwrap(), WriteSet::default());
        damage.record(b"\0p0123456789abcdef", Some(Bytes::from_static(&[1])));
        store.commit(&damage, &store.mark().unwrap().unwrap()).unwrap();
        store.persist().unwrap();
    }
    drop((shard, stores));
    close(logs).await;
    cluster
}

async fn must_go_on(cluster: &Cluster) {
    let (logs, _stores, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    assert_eq!(shard.submit(add(b"n", 1)).await.unwrap(), &2_u64.to_be_bytes()[..]);
    assert_eq!(settled(&shard).await.maps_whole(), 2);
    shard.close().await.unwrap();
    close(logs).await;
}

#[tokio::test]
async fn a_store_with_a_damaged_transaction_is_refilled_at_the_start() {
    let cluster = with_damaged_transaction(&[0]).await;
    must_go_on(&cluster).await;
}

#[tokio::test]
async fn a_transaction_without_an_intact_copy_is_discarded_once_its_loss_is_accepted() {
    let cluster = with_damaged_transaction(&[0, 1]).await;
    let (logs, stores, shard) = cluster.open(&[0, 1, 2]).await;
    assert!(shard.err().unwrap().to_string().contains("accept-loss"));
    assert_eq!(metadata::undecodable_transactions(&stores[0]), [ID]);
    let stores = stores.into_iter().zip(&cluster.drives);
    let config = ShardConfig {
        id: ID,
        voter: 1,
        machine: cluster.machine.clone(),
        slots: Arc::new(SlotTable::even(1).unwrap()),
        log_replicas: Vec::new(),
        log_count: 3,
        stores: stores.map(|(map, drive)| StoreReplica { map, incarnation: drive.incarnation }).collect(),
        options: cluster.options,
        together: Arc::default(),
        workers: env::Workers::default(),
    };
    metadata::accept_lost_entries(std::slice::from_ref(&config)).await.unwrap();
    drop(config);
    close(logs).await;
    must_go_on(&cluster).await;
}
