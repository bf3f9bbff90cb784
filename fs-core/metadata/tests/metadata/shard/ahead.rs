//! Commands run before their entry is written: once, and unseen until it is durable.

use crate::shard::cluster::{Cluster, close};
use crate::shard::counter::{Counter, add, total};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMapMut};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// A [`Counter`] that says how often it has run.
struct Watched(watch::Sender<u32>);

impl Machine for Watched {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        let reply = Counter.apply(map, command);
        self.0.send_modify(|runs| *runs += 1);
        reply
    }
}

#[tokio::test]
async fn a_command_has_run_before_the_log_has_it_and_counts_only_afterwards() {
    let (running, mut runs) = watch::channel(0);
    let mut cluster = Cluster::new(1, 100_000);
    cluster.machine = Arc::new(Watched(running));
    let (logs, _maps, shard) = cluster.open(&[0]).await;
    let (shard, disk) = (Arc::new(shard.unwrap()), &cluster.drives[0].files);
    for round in 1..=3 {
        disk.hold();
        let of_task = shard.clone();
        let reply = tokio::spawn(async move { of_task.submit(add(b"n", 1)).await });
        let has_run = timeout(Duration::from_secs(30), runs.wait_for(|runs| *runs == round)).await.is_ok();
        let seen = (total(&shard.view().unwrap(), b"n"), reply.is_finished());
        disk.release();
        assert!(has_run);
        assert_eq!(seen, (u64::from(round) - 1, false));
        assert_eq!(reply.await.unwrap().unwrap(), &u64::from(round).to_be_bytes()[..]);
        assert_eq!((total(&shard.view().unwrap(), b"n"), *runs.borrow()), (u64::from(round), round));
    }
    shard.close().await.unwrap();
    close(logs).await;
}
