//! A lone voter refuses the commands that meet an undecodable record, unless another store replica has it intact.

use crate::shard::cluster::{Cluster, ID, close};
use crate::shard::counter::{Counter, add, command, total};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMapMut, WriteSet};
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
