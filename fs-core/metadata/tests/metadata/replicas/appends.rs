//! The messages that a commit costs.

use crate::replicas::cluster::Cluster;
use crate::replicas::journal::append;
use metadata::Tenure;
use std::time::Duration;
use tokio::task::JoinHandle;

const COMMANDS: u64 = 200;

type Owner = (u64, Tenure);

/// A cluster with one shard and a fast network, at rest.
fn started(voters: u64) -> (Cluster, Owner) {
    let mut cluster = Cluster::started(voters, 1);
    let owner = cluster.tenure();
    cluster.wait(Duration::from_secs(1));
    cluster.step = Duration::from_millis(1);
    (cluster, owner)
}

/// Submits [`COMMANDS`] commands, one after the other.
fn write(cluster: &Cluster, (voter, tenure): &Owner) -> JoinHandle<()> {
    let tenure = tenure.clone();
    cluster.spawn(*voter, async move {
        for _ in 0..COMMANDS {
            append(&tenure, 0, 0).await.unwrap();
        }
    })
}

/// Writes, and checks that all voters apply the commands. Returns the number of messages, with the pings.
fn messages(voters: u64) -> u64 {
    let (mut cluster, owner) = started(voters);
    let before = cluster.network.lock().sent.0;
    let writing = write(&cluster, &owner);
    cluster.finish(writing);
    cluster.wait(Duration::from_millis(100));
    let last = cluster.set(owner.0).progress()[0].last;
    assert!(last > COMMANDS);
    for voter in 1..=voters {
        assert_eq!(cluster.set(voter).progress()[0].applied, last, "voter {voter}");
    }
    let after = cluster.network.lock().sent.0;
    after - before
}

#[test]
fn no_append_only_announces_a_commit() {
    let sent = messages(3);
    assert!(sent <= COMMANDS * 22 / 10, "{sent} messages");
}
