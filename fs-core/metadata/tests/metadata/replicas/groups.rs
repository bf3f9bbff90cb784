//! Shard groups, one behaviour at a time.

use crate::replicas::cluster::Cluster;
use crate::replicas::journal::{append, configs, read};
use futures_util::FutureExt;
use metadata::sim::ReplicationBug;
use metadata::{Grouping, Tenure};
use std::time::Duration;
use types::ShardId;

const SECOND: Duration = Duration::from_secs(1);

type Owner = (u64, Tenure);

/// Groups 1 and up have the shard of their number.
fn grouping(generation: u64, groups: u16) -> Grouping {
    Grouping { generation, first: 0, split_off: (1..groups).map(|shard| vec![ShardId(shard)]).collect() }
}

/// Gives each running voter a group.
fn divide(cluster: &mut Cluster, generation: u64) -> Vec<Owner> {
    let running = cluster.running();
    running.iter().for_each(|voter| cluster.regroup(*voter, grouping(generation, running.len() as u16)));
    cluster.wait(5 * SECOND);
    let place = |(group, wanted): (usize, &u64)| {
        let (voter, tenure) = cluster.tenure_of(group, &running);
        if voter != *wanted {
            tenure.hand_over([*wanted].into());
        }
        cluster.tenure_of(group, &[*wanted])
    };
    running.iter().enumerate().map(place).collect()
}

fn write(cluster: &mut Cluster, owners: &[Owner], value: u64) {
    for (voter, tenure) in owners {
        let (shard, tenure) = (tenure.group() as u16, tenure.clone());
        assert_eq!(
            cluster.run(*voter, async move { append(&tenure, shard, value).await }).unwrap(),
            value + 1
        );
    }
}

fn has_ended((_, tenure): &Owner) -> bool {
    tenure.ended().now_or_never().is_some()
}

fn has_lease(cluster: &Cluster, (voter, tenure): &Owner) -> bool {
    cluster.at(*voter, || tenure.has_lease())
}

#[test]
fn each_group_serves_its_shards_and_the_next_generation_has_all_commands() {
    let mut cluster = Cluster::started(3, 3);
    let owners = divide(&mut cluster, 1);
    assert!(owners[0].1.member(ShardId(1)).is_none() && owners[1].1.member(ShardId(0)).is_none());
    write(&mut cluster, &owners, 0);
    (1..=3).for_each(|voter| cluster.regroup(voter, grouping(2, 1)));
    cluster.wait(SECOND / 10);
    assert!(owners.iter().all(has_ended));
    let (_, tenure) = cluster.tenure();
    (0..3).for_each(|shard| assert_eq!(read(&tenure, shard).unwrap(), [0]));
}

#[test]
fn the_loss_of_any_owner_leaves_the_other_groups_alone() {
    for lost in 0..3 {
        let mut cluster = Cluster::started(3, 3);
        let mut owners = divide(&mut cluster, 1);
        write(&mut cluster, &owners, 0);
        let (voter, began) = (owners.remove(lost).0, cluster.elapsed);
        cluster.isolate(voter);
        cluster.crash(voter);
        write(&mut cluster, &owners, 1);
        assert!(cluster.elapsed - began < SECOND);
        let (_, successor) = cluster.tenure_of(lost, &cluster.running());
        assert!(cluster.elapsed - began < 3 * SECOND, "{:?}", cluster.elapsed - began);
        assert_eq!(read(&successor, lost as u16).unwrap(), [0]);
        cluster.heal();
        cluster.start(voter, false).unwrap();
        cluster.wait(10 * SECOND);
        assert!(owners.iter().all(|owner| has_lease(&cluster, owner)));
        assert_eq!(cluster.at(owners[0].0, || owners[0].1.current_voters()), [1, 2, 3]);
    }
}

/// Merges the groups without the owner of group 1. Returns whether that still has its lease when they are served.
fn two_leases_overlap(bug: Option<ReplicationBug>, restarts: bool) -> bool {
    let mut cluster = Cluster::new(1, 3, 3, configs);
    cluster.bug = bug;
    (1..=3).for_each(|voter| cluster.start(voter, true).unwrap());
    let owners = divide(&mut cluster, 1);
    cluster.isolate(2);
    cluster.network.lock().refuses.insert(2);
    [1, 3].into_iter().for_each(|voter| cluster.regroup(voter, grouping(2, 1)));
    if restarts {
        cluster.crash(3);
        cluster.start(3, false).unwrap();
    }
    cluster.wait(SECOND / 10);
    assert!(has_lease(&cluster, &owners[1]));
    assert_eq!(cluster.tenure_among(&[1, 3]).1.generation(), 2);
    has_lease(&cluster, &owners[1])
}

#[test]
fn an_owner_that_misses_a_regrouping_has_no_lease_when_the_next_tenure_begins() {
    assert!(!two_leases_overlap(None, false) && !two_leases_overlap(None, true));
}

#[test]
fn a_regrouping_that_does_not_wait_for_promises_is_found() {
    assert!(two_leases_overlap(Some(ReplicationBug::Regrouping), false));
}

#[test]
fn each_group_changes_its_voters_by_itself() {
    let mut cluster = Cluster::started(3, 3);
    let owners = divide(&mut cluster, 1);
    cluster.regroup(4, grouping(1, 3));
    cluster.start(4, true).unwrap();
    for (voter, tenure) in owners.clone() {
        assert!(!owners[0].1.has_voters(&[1, 2, 3, 4]));
        cluster.run(voter, async move { tenure.set_voters(&[1, 2, 3, 4]).await }).unwrap();
    }
    assert!(cluster.until(|_| owners[0].1.has_voters(&[1, 2, 3, 4])));
    write(&mut cluster, &owners, 0);
}

#[test]
fn an_owner_whose_disk_stalls_hands_its_group_on_within_ten_seconds() {
    let mut cluster = Cluster::started(3, 3);
    let owners = divide(&mut cluster, 1);
    let ((voter, tenure), began) = (owners[1].clone(), cluster.elapsed);
    cluster.drives[&voter].log.set_faults(|faults| faults.delay = 600 * SECOND);
    cluster.spawn(voter, async move { append(&tenure, 1, 0).await });
    cluster.tenure_of(1, &[1, 3]);
    assert!(cluster.elapsed - began < 10 * SECOND, "{:?}", cluster.elapsed - began);
    assert!(has_lease(&cluster, &owners[0]) && has_lease(&cluster, &owners[2]));
}

#[test]
fn no_group_moves_when_all_disks_are_slow() {
    let mut cluster = Cluster::started(3, 3);
    let owners = divide(&mut cluster, 1);
    cluster.drives.values().for_each(|drive| drive.log.set_faults(|faults| faults.delay = 8 * SECOND));
    write(&mut cluster, &owners[..1], 0);
    assert!(!owners.iter().any(has_ended));
}

#[test]
fn an_owner_whose_entries_are_blocked_hands_its_group_on_within_ten_seconds_each_time() {
    let mut cluster = Cluster::started(3, 3);
    let owners = divide(&mut cluster, 1);
    let ((voter, tenure), began) = (owners[1].clone(), cluster.elapsed);
    cluster.network.lock().cut_bulk = [(voter, 1), (voter, 3)].into();
    cluster.spawn(voter, async move { append(&tenure, 1, 0).await });
    let (_, successor) = cluster.tenure_of(1, &[1, 3]);
    assert!(cluster.elapsed - began < 10 * SECOND, "{:?}", cluster.elapsed - began);

    cluster.wait(SECOND);
    let (set, began) = (cluster.set(voter), cluster.elapsed);
    cluster.spawn(voter, async move { set.tenure(1).await.is_ok() });
    successor.hand_over([voter].into());
    cluster.wait(SECOND);
    cluster.tenure_of(1, &[1, 3]);
    assert!(cluster.elapsed - began < 10 * SECOND, "{:?}", cluster.elapsed - began);
    assert!(has_lease(&cluster, &owners[0]) && has_lease(&cluster, &owners[2]));
}
