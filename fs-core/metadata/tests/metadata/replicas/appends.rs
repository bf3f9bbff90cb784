//! The messages that a commit costs.

use crate::replicas::cluster::{Cluster, Pause};
use crate::replicas::journal::append;
use metadata::Tenure;
use std::collections::BTreeSet;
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
    // The last batch is held for 250 ms.
    cluster.wait(Duration::from_millis(330));
    let last = cluster.set(owner.0).progress()[0].last;
    assert!(last > COMMANDS);
    for voter in 1..=voters {
        assert_eq!(cluster.set(voter).progress()[0].applied, last, "voter {voter}");
    }
    let after = cluster.network.lock().sent.0;
    after - before
}

#[test]
fn a_commit_takes_one_append_for_each_follower_of_a_quorum() {
    for voters in [3, 5] {
        let sent = messages(voters);
        assert!(sent <= voters / 2 * COMMANDS * 14 / 10, "{sent} messages among {voters} voters");
    }
}

/// This is what each shard of a split directory sees of one client.
#[test]
fn commits_that_are_40_ms_apart_share_batches() {
    let (mut cluster, (voter, tenure)) = started(3);
    let (commands, before) = (50, cluster.network.lock().sent.0);
    cluster.run(voter, async move {
        for _ in 0..commands {
            append(&tenure, 0, 0).await.unwrap();
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    });
    let sent = cluster.network.lock().sent.0 - before;
    assert!(sent <= 2 * commands, "{sent} messages, with the pings");
}

#[test]
fn a_follower_that_stops_delays_only_one_commit() {
    let (mut cluster, owner) = started(3);
    let steps = |cluster: &mut Cluster| {
        let (writing, began) = (write(cluster, &owner), cluster.elapsed);
        cluster.finish(writing);
        (cluster.elapsed - began).as_millis() as u64
    };
    let usual = steps(&mut cluster);
    // The second follower is then the one that gets each entry at once.
    for follower in (1..=3).filter(|voter| *voter != owner.0) {
        cluster.pause(follower, Some(Pause::Stop));
        let taken = steps(&mut cluster);
        assert!(taken < usual + 2 * COMMANDS, "{taken} steps without voter {follower}, {usual} with it");
        cluster.pause(follower, None);
        cluster.wait(Duration::from_millis(500));
    }
}

#[test]
fn followers_apply_in_batches() {
    let (mut cluster, owner) = started(3);
    let writing = write(&cluster, &owner);
    let mut seen = BTreeSet::new();
    assert!(cluster.until(|cluster| {
        let followers = (1..=3).filter(|voter| *voter != owner.0);
        seen.extend(followers.map(|voter| (voter, cluster.set(voter).progress()[0].applied)));
        writing.is_finished()
    }));
    cluster.finish(writing);
    assert!((10..COMMANDS * 2 / 3).contains(&(seen.len() as u64)), "{} batches", seen.len());
}
