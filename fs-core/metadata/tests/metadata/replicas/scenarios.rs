//! One behaviour of a replica set at a time, in simulated time.

use crate::replicas::cluster::{Cluster, Drive, Pause};
use crate::replicas::journal::{PERSIST_COMMANDS, append, configs, length, read};
use bytes::Bytes;
use drive::log::{DriveLog, LogError, LogOptions, LogRecord, LogWrite, Mark};
use futures_util::FutureExt;
use metadata::{MetadataError, Shard, Tenure};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use types::ShardId;

const SECOND: Duration = Duration::from_secs(1);

type Owner = (u64, Tenure);

/// Appends `values` to one shard, one entry each.
fn write_to(cluster: &mut Cluster, (voter, tenure): &Owner, shard: u16, values: Range<u64>) {
    let tenure = tenure.clone();
    cluster.run(*voter, async move {
        for value in values {
            assert_eq!(append(&tenure, shard, value).await.unwrap(), value + 1);
        }
    });
}

fn write(cluster: &mut Cluster, owner: &Owner, values: Range<u64>) {
    (0..cluster.shards).for_each(|shard| write_to(cluster, owner, shard, values.clone()));
}

#[track_caller]
fn assert_holds(cluster: &Cluster, (_, tenure): &Owner, length: u64) {
    for shard in 0..cluster.shards {
        assert_eq!(read(tenure, shard).unwrap(), Vec::from_iter(0..length), "shard {shard}");
    }
}

fn others(cluster: &Cluster, voter: u64) -> Vec<u64> {
    cluster.running().into_iter().filter(|other| *other != voter).collect()
}

fn has_ended(tenure: &Tenure) -> bool {
    tenure.ended().now_or_never().is_some()
}

#[track_caller]
fn until_current(cluster: &mut Cluster, (voter, tenure): &Owner, voters: &[u64]) {
    assert!(cluster.until(|cluster| cluster.at(*voter, || tenure.current_voters()) == voters));
    cluster.wait(3 * SECOND);
}

/// Closes `voter`, checks its stores, and returns the generation of the anchor's.
#[track_caller]
fn close_holding(cluster: &mut Cluster, voter: u64, length: u64) -> u64 {
    cluster.close(voter).unwrap();
    let stored = cluster.stored(voter);
    stored.iter().for_each(|(values, _)| assert_eq!(*values, Vec::from_iter(0..length)));
    stored[0].1
}

fn set_voters(cluster: &mut Cluster, (voter, tenure): &Owner, voters: &[u64]) -> Result<(), MetadataError> {
    let (tenure, voters) = (tenure.clone(), voters.to_vec());
    cluster.run(*voter, async move { tenure.set_voters(&voters).await })
}

#[test]
fn every_voter_gets_every_command_and_an_idle_cluster_only_pings() {
    let mut cluster = Cluster::started(3, 17);
    let owner = cluster.tenure();
    write(&mut cluster, &owner, 0..3);
    until_current(&mut cluster, &owner, &[1, 2, 3]);
    let before = cluster.network.lock().sent.0;
    cluster.wait(60 * SECOND);
    assert!(cluster.network.lock().sent.0 - before <= 60 * 4 * 2);
    assert!(cluster.at(owner.0, || owner.1.has_lease()) && owner.1.member(ShardId(17)).is_none());
    write(&mut cluster, &owner, 3..4);
    cluster.wait(SECOND);
    for voter in [3, 2, 1] {
        close_holding(&mut cluster, voter, 4);
    }
}

#[test]
fn another_voter_takes_over_within_three_seconds() {
    for voters in [3, 5] {
        let mut cluster = Cluster::started(voters, 4);
        let mut owner = cluster.tenure();
        for round in 0..4 {
            write(&mut cluster, &owner, round..round + 1);
            let (dead, died) = (owner.0, cluster.elapsed);
            cluster.isolate(dead);
            cluster.crash(dead);
            owner = cluster.tenure();
            assert!(cluster.elapsed - died < 3 * SECOND, "{:?}", cluster.elapsed - died);
            assert_holds(&cluster, &owner, round + 1);
            cluster.heal();
            cluster.start(dead, false).unwrap();
            until_current(&mut cluster, &owner, &Vec::from_iter(1..=voters));
        }
    }
}

#[test]
fn a_closing_leader_hands_over_at_once() {
    let mut cluster = Cluster::started(3, 4);
    let owner = cluster.tenure();
    write(&mut cluster, &owner, 0..2);
    let (set, began) = (cluster.set(owner.0), cluster.elapsed);
    cluster.close(owner.0).unwrap();
    assert!(has_ended(&owner.1) && matches!(set.tenure(0).now_or_never(), Some(Err(MetadataError::Closed))));
    let next = cluster.tenure();
    assert!(cluster.elapsed - began < SECOND, "{:?}", cluster.elapsed - began);
    assert_holds(&cluster, &next, 2);
}

#[test]
fn shards_gather_on_one_voter_when_each_has_its_longest_log_elsewhere() {
    let mut cluster = Cluster::started(3, 3);
    let owner = cluster.tenure();
    let [a, b] = others(&cluster, owner.0)[..] else { panic!() };
    write_to(&mut cluster, &owner, 0, 0..5);
    // The first follower misses the end of shard 1, the second that of shard 2.
    cluster.network.lock().cut_bulk = [(owner.0, a)].into();
    write_to(&mut cluster, &owner, 1, 0..5);
    cluster.network.lock().cut_bulk = [(owner.0, b)].into();
    write_to(&mut cluster, &owner, 2, 0..5);
    cluster.crash(owner.0);
    let next = cluster.tenure();
    assert_holds(&cluster, &next, 5);
    write(&mut cluster, &next, 5..6);
}

#[test]
fn all_voters_restart_after_a_power_loss() {
    for voters in [1, 3] {
        let mut cluster = Cluster::started(voters, 3);
        for round in 0..3 {
            let owner = cluster.tenure();
            assert_holds(&cluster, &owner, 30 * round);
            write(&mut cluster, &owner, 30 * round..30 * round + 30);
            (1..=voters).for_each(|voter| cluster.crash(voter));
            // A voter that has run is not erased, even if its node has not recorded the run.
            (1..=voters).for_each(|voter| cluster.start(voter, round == 0).unwrap());
        }
    }
}

#[test]
fn a_deposed_tenure_changes_nothing() {
    let mut cluster = Cluster::started(3, 2);
    let old = cluster.tenure();
    write(&mut cluster, &old, 0..2);
    cluster.isolate(old.0);
    let submit = |cluster: &Cluster| {
        let tenure = old.1.clone();
        cluster.spawn(old.0, async move { append(&tenure, 1, 99).await })
    };
    let logged = submit(&cluster);
    cluster.wait(SECOND);
    let queued = submit(&cluster);
    let new = cluster.tenure_among(&others(&cluster, old.0));
    assert!(!cluster.at(old.0, || old.1.has_lease()));
    write(&mut cluster, &new, 2..4);
    cluster.heal();
    assert!(cluster.finish(logged).is_err() && cluster.finish(queued).is_err());
    until_current(&mut cluster, &new, &[1, 2, 3]);

    // The same voter leads again, and its old tenure stays refused.
    set_voters(&mut cluster, &new, &[old.0]).unwrap_err();
    let again = cluster.tenure_among(&[old.0]);
    let late = submit(&cluster);
    assert!(cluster.finish(late).is_err() && read(&old.1, 1).is_err());
    assert_holds(&cluster, &again, 4);
}

#[test]
fn a_new_tenure_in_the_same_term_begins_after_the_old_ones_commands() {
    let mut cluster = Cluster::started(3, 2);
    let old = cluster.tenure();
    cluster.network.lock().faults.delay_max_ms = 100;
    let submit = |value| {
        let tenure = old.1.clone();
        cluster.spawn(old.0, async move { append(&tenure, 1, value).await })
    };
    let submitted: Vec<_> = (0..200).map(submit).collect();
    cluster.tick();
    let new = cluster.tenure_among(&[old.0]);
    let seen = read(&new.1, 1).unwrap();
    assert!(has_ended(&old.1) && (1..200).contains(&seen.len()));
    assert!(submitted.into_iter().all(|task| cluster.finish(task).is_err()));
    cluster.wait(3 * SECOND);
    assert_eq!(read(&new.1, 1).unwrap(), seen);
}

#[test]
fn commands_outlast_a_short_lapse_of_the_lease_but_not_a_long_one() {
    let mut cluster = Cluster::started(3, 2);
    let owner = cluster.tenure();
    for (lapse, survives) in [(4, true), (8, false)] {
        let (followers, tenure) = (others(&cluster, owner.0), owner.1.clone());
        followers.iter().for_each(|voter| cluster.pause(*voter, Some(Pause::Stop)));
        cluster.wait(2 * SECOND);
        assert!(!cluster.at(owner.0, || owner.1.has_lease()) && read(&owner.1, 1).is_ok());
        let waiting = cluster.spawn(owner.0, async move { append(&tenure, 1, 0).await });
        cluster.wait((lapse - 2) * SECOND);
        followers.iter().for_each(|voter| cluster.pause(*voter, None));
        assert_eq!(cluster.finish(waiting).is_ok(), survives);
        cluster.wait(SECOND);
        assert_eq!(cluster.at(owner.0, || owner.1.has_lease()), survives);
    }
    cluster.tenure();
}

#[test]
fn a_suspended_leader_wakes_without_its_lease() {
    let mut cluster = Cluster::started(3, 2);
    let old = cluster.tenure();
    cluster.pause(old.0, Some(Pause::Suspend));
    cluster.tenure_among(&others(&cluster, old.0));
    assert!(!has_ended(&old.1) && !cluster.at(old.0, || old.1.has_lease()));
    cluster.pause(old.0, None);
    assert!(cluster.until(|_| has_ended(&old.1)));
}

#[test]
fn a_restarted_follower_honours_the_lease() {
    let mut cluster = Cluster::started(3, 2);
    let old = cluster.tenure();
    let followers = others(&cluster, old.0);
    cluster.isolate(old.0);
    for voter in &followers {
        cluster.crash(*voter);
        cluster.start(*voter, false).unwrap();
    }
    assert!(cluster.at(old.0, || old.1.has_lease()));
    cluster.tenure_among(&followers);
    assert!(!cluster.at(old.0, || old.1.has_lease()));
}

#[test]
fn a_leader_that_hears_nobody_or_cannot_write_is_replaced() {
    for is_deaf in [true, false] {
        let mut cluster = Cluster::started(3, 2);
        let (old, tenure) = cluster.tenure();
        let followers = others(&cluster, old);
        if is_deaf {
            cluster.network.lock().cut.extend(followers.iter().map(|voter| (*voter, old)));
        } else {
            cluster.drives[&old].log.set_faults(|faults| faults.delay = 3600 * SECOND);
        }
        let stuck = cluster.spawn(old, async move { append(&tenure, 1, 0).await });
        cluster.tenure_among(&followers);
        assert!(cluster.finish(stuck).is_err());
    }
}

#[test]
fn a_voter_whose_drive_fails_stops_and_the_others_go_on() {
    let mut cluster = Cluster::started(3, 2);
    let (old, tenure) = cluster.tenure();
    cluster.drives[&old].log.set_faults(|faults| faults.dead = true);
    let set = cluster.set(old);
    cluster.run(old, async move {
        assert!(append(&tenure, 1, 0).await.is_err());
        assert!(matches!(set.stopped().await, MetadataError::Stopped(_)));
        assert!(set.tenure(0).await.is_err() && set.close().await.is_err());
    });
    cluster.tenure_among(&others(&cluster, old));
}

#[test]
fn a_leader_that_cannot_read_its_store_stops() {
    let mut cluster = Cluster::started(3, 2);
    let (old, tenure) = cluster.tenure();
    cluster.drives[&old].stores.set_dead(true);
    assert!(length(&tenure, 1).is_err());
    let set = cluster.set(old);
    cluster.run(old, async move { set.stopped().await });
    cluster.tenure_among(&others(&cluster, old));
}

#[test]
fn the_log_and_store_of_a_lone_voter_become_those_of_a_single_founder() {
    let mut cluster = Cluster::new(1, 1, 2, configs);
    let drive = Drive::new(1);
    cluster.drives.insert(1, drive.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let workers = env::sim::workers(drive.random.clone());
        let log = drive.log.open(LogOptions::default(), &workers).unwrap();
        for config in configs(1, 2, (&log, &drive.stores.open().unwrap()), &workers) {
            let shard = Shard::open(config).await.unwrap();
            shard.submit(Bytes::from_static(&[0; 8])).await.unwrap();
            shard.close().await.unwrap();
        }
    });
    cluster.start(1, false).unwrap();
    let founder = cluster.tenure();
    (2..=3).for_each(|voter| cluster.start(voter, true).unwrap());
    set_voters(&mut cluster, &founder, &[1, 2, 3]).unwrap();
    cluster.crash(1);
    let next = cluster.tenure();
    assert_holds(&cluster, &next, 1);
}

#[test]
fn only_a_follower_that_was_absent_for_long_needs_a_snapshot_and_all_logs_are_purged() {
    let mut cluster = Cluster::started(3, 2);
    let owner = cluster.tenure();
    let absent = others(&cluster, owner.0)[0];
    let mut length = 0;
    for (missed, needs_snapshot) in [(0, false), (PERSIST_COMMANDS - 2, false), (10 * PERSIST_COMMANDS, true)]
    {
        let generation = close_holding(&mut cluster, absent, length);
        write(&mut cluster, &owner, length..length + missed);
        cluster.wait(20 * SECOND);
        cluster.start(absent, false).unwrap();
        length += missed;
        // Slowly, as a follower checks its log once a second.
        for _ in 0..12 {
            cluster.wait(SECOND);
            write(&mut cluster, &owner, length..length + 5);
            length += 5;
        }
        until_current(&mut cluster, &owner, &[1, 2, 3]);
        assert_eq!(close_holding(&mut cluster, absent, length) > generation, needs_snapshot);
        cluster.start(absent, false).unwrap();
    }
    for voter in [3, 2, 1] {
        close_holding(&mut cluster, voter, length);
        let log = cluster.drives[&voter].log.open(LogOptions::default(), &env::Workers::default()).unwrap();
        let kept = log.shard(ShardId(1)).bounds().map_or(0, |bounds| bounds.last - bounds.first);
        assert!(kept < 4 * PERSIST_COMMANDS, "voter {voter} keeps {kept} entries");
    }
}

#[test]
fn a_crash_at_any_point_of_a_snapshot_transfer_leaves_a_voter_that_opens() {
    let length = 4 * PERSIST_COMMANDS;
    let mut outcomes = BTreeSet::new();
    for crash_after_ms in (0..72).step_by(6) {
        let mut cluster = Cluster::started(3, 1);
        let owner = cluster.tenure();
        let follower = others(&cluster, owner.0)[0];
        cluster.crash(follower);
        write(&mut cluster, &owner, 0..length);
        cluster.step = SECOND / 10;
        cluster.wait(20 * SECOND);
        let disk = cluster.drives[&follower].stores.open().unwrap();
        cluster.step = SECOND / 1000;
        cluster.start(follower, false).unwrap();
        cluster.drives[&follower].log.set_faults(|faults| faults.delay = SECOND / 100);
        let before = disk.generations(ShardId(0));
        assert!(cluster.until(|_| disk.generations(ShardId(0)).len() > 1), "no transfer begins");
        cluster.wait(crash_after_ms * cluster.step);
        // The write that is being synced is lost.
        cluster.drives[&follower].log.cut_power(false);
        cluster.crash(follower);
        let log =
            cluster.drives[&follower].log.open(LogOptions::default(), &env::Workers::default()).unwrap();
        let mark = |mark| log.shard(ShardId(0)).mark(mark).unwrap();
        let was_not_purged = mark(Mark::Purged) < mark(Mark::Snapshot);
        cluster.start(follower, false).unwrap();
        let is_installed = disk.generations(ShardId(0)) != before;
        outcomes.insert((is_installed, is_installed && was_not_purged));
        cluster.step = SECOND / 50;
        write(&mut cluster, &owner, length..length + 1);
        // A call that the crash left unanswered must time out first.
        cluster.wait(4 * SECOND);
        until_current(&mut cluster, &owner, &[1, 2, 3]);
        close_holding(&mut cluster, follower, length + 1);
    }
    assert_eq!(outcomes.len(), 3, "undone, completed at the start, and complete before: {outcomes:?}");
}

#[test]
fn a_dead_voter_is_replaced_on_its_own_drive() {
    let mut cluster = Cluster::started(3, 3);
    let owner = cluster.tenure();
    let [dead, other] = others(&cluster, owner.0)[..] else { panic!() };
    write(&mut cluster, &owner, 0..70);
    cluster.crash(dead);
    let mut voters = [owner.0, other, 4];
    voters.sort_unstable();
    assert!(set_voters(&mut cluster, &owner, &voters).unwrap_err().to_string().contains("[4] do not answer"));
    write(&mut cluster, &owner, 70..71);

    cluster.drives.insert(4, cluster.drives[&dead].clone());
    assert!(matches!(cluster.start(4, false), Err(MetadataError::Damaged(_))));
    cluster.start(4, true).unwrap();
    set_voters(&mut cluster, &owner, &voters).unwrap();
    until_current(&mut cluster, &owner, &voters);
    let tenure = owner.1.clone();
    assert!(matches!(cluster.at(owner.0, || tenure.set_voters(&voters).now_or_never()), Some(Ok(()))));

    cluster.crash(owner.0);
    let next = cluster.tenure();
    assert_holds(&cluster, &next, 71);
    write(&mut cluster, &next, 71..72);
}

#[test]
fn a_single_founder_grows_and_is_then_removed() {
    let mut cluster = Cluster::started(1, 3);
    let founder = cluster.tenure();
    write(&mut cluster, &founder, 0..5);
    (2..=4).for_each(|voter| cluster.start(voter, true).unwrap());
    // A voter that waits to be added restarts like any other.
    cluster.crash(2);
    cluster.start(2, false).unwrap();
    set_voters(&mut cluster, &founder, &[1, 2, 3]).unwrap();
    assert!(matches!(set_voters(&mut cluster, &founder, &[]), Err(MetadataError::Config(_))));
    assert!(set_voters(&mut cluster, &founder, &[2, 3, 4]).is_err() && has_ended(&founder.1));
    let next = cluster.tenure_among(&[2, 3, 4]);
    set_voters(&mut cluster, &next, &[2, 3, 4]).unwrap();
    until_current(&mut cluster, &next, &[2, 3, 4]);
    cluster.crash(1);
    cluster.crash(next.0);
    let last = cluster.tenure();
    assert_holds(&cluster, &last, 5);
}

/// Damages the synced record of a stopped voter's `count`th entry from the end, and returns its index.
/// Entry 0 is spared: its record also names the voter, which cannot open without it.
///
/// The simulated log has no bytes. So a real log with the same indices is damaged, and decides what the voter finds.
fn lose_entries(drive: &Drive, count: u64) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.unwrap().block_on(async {
        let opened = drive.log.open(LogOptions::default(), &env::sim::workers(drive.random.clone())).unwrap();
        let (log, dir) = (opened.shard(ShardId(0)), tempfile::tempdir().unwrap());
        let (bounds, dir) = (log.bounds().unwrap(), dir.path());
        let body = |index: u64| Bytes::from(format!("<entry {index}>"));
        let real = DriveLog::open(dir, LogOptions::default()).unwrap();
        let voter = LogWrite { marks: vec![(Mark::Voter, Bytes::from_static(b"v"))], ..LogWrite::default() };
        real.shard(ShardId(0)).write_durably(voter).await.unwrap();
        for index in bounds.first..=bounds.last {
            let entries = vec![LogRecord { index, term: 1, body: body(index) }];
            real.shard(ShardId(0)).write_durably(LogWrite { entries, ..LogWrite::default() }).await.unwrap();
        }
        real.close().await;

        let index = (bounds.last + 1).saturating_sub(count).max(1);
        let (file, damaged) = (dir.join("0000000000000001.raftlog"), body(index));
        let mut bytes = std::fs::read(&file).unwrap();
        let at = bytes.windows(damaged.len()).position(|window| *window == damaged[..]).unwrap();
        bytes[at] ^= 0xff;
        std::fs::write(&file, bytes).unwrap();
        // A node accepts the loss of the log's end by itself. Damage before the end needs an administrator.
        match DriveLog::verify(dir) {
            Err(LogError::Lost(_)) => DriveLog::accept_loss(dir).unwrap(),
            Err(LogError::Damaged(_)) => DriveLog::salvage(dir).unwrap(),
            other => other.unwrap(),
        }

        let real = DriveLog::open(dir, LogOptions::default()).unwrap();
        let cut_from = Some(real.shard(ShardId(0)).bounds().map_or(bounds.first, |left| left.last + 1));
        let why = real.shard(ShardId(0)).mark(Mark::Incomplete).unwrap().unwrap_or_default();
        real.close().await;
        let marks = vec![(Mark::Incomplete, why)];
        log.write_durably(LogWrite { cut_from, marks, ..LogWrite::default() }).await.unwrap();
        index
    })
}

/// Whether no voter gets a tenure, for longer than a voter waits after a torn tail.
fn has_no_owner(cluster: &mut Cluster) -> bool {
    let ask = |voter: u64| {
        let set = cluster.set(voter);
        cluster.spawn(voter, async move { drop(set.tenure(0).await) })
    };
    let asked: Vec<_> = cluster.running().into_iter().map(ask).collect();
    cluster.wait(55 * SECOND);
    let is_waiting = asked.iter().all(|task| !task.is_finished());
    asked.iter().for_each(|task| task.abort());
    is_waiting
}

#[test]
fn after_a_proven_loss_the_cluster_waits_or_has_every_acknowledged_entry() {
    for (count, absent) in (1..).flat_map(|count| (0..4).map(move |absent| (count, absent))) {
        let mut cluster = Cluster::started(3, 1);
        let owner = cluster.tenure();
        until_current(&mut cluster, &owner, &[1, 2, 3]);
        let [damaged, behind] = others(&cluster, owner.0)[..] else { panic!() };
        cluster.crash(behind);
        write(&mut cluster, &owner, 0..2);
        cluster.crash(owner.0);
        cluster.crash(damaged);
        let index = lose_entries(&cluster.drives[&damaged], count);
        let is_absent = |voter: &u64| absent & (if *voter == behind { 1 } else { 2 }) != 0;
        let (late, early): (Vec<u64>, Vec<u64>) = [owner.0, behind].into_iter().partition(is_absent);
        for voter in early.into_iter().chain([damaged]) {
            cluster.start(voter, false).unwrap();
        }
        if !late.is_empty() {
            assert!(has_no_owner(&mut cluster), "entry {index} damaged, {late:?} absent");
        }
        late.into_iter().for_each(|voter| cluster.start(voter, false).unwrap());
        let next = cluster.tenure();
        assert_holds(&cluster, &next, 2);
        if (index, absent) == (1, 3) {
            break;
        }
    }
}

/// Leaves the stopped `voter` with a proven loss, empty stores and its first `kept` entries.
fn revert_to(cluster: &mut Cluster, voter: u64, kept: u64) {
    let drive = cluster.drives.get_mut(&voter).unwrap();
    drive.stores = Drive::new(1).stores;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let workers = env::sim::workers(drive.random.clone());
        let log = drive.log.open(LogOptions::default(), &workers).unwrap();
        let marks = vec![(Mark::Incomplete, Bytes::from_static(Mark::REVERTED))];
        let loss = LogWrite { cut_from: Some(kept), marks, ..LogWrite::default() };
        log.shard(ShardId(0)).write_durably(loss).await.unwrap();
    });
}

#[test]
fn two_voters_with_empty_logs_elect_the_third() {
    let mut cluster = Cluster::started(1, 1);
    let founder = cluster.tenure();
    (2..=3).for_each(|voter| cluster.start(voter, true).unwrap());
    set_voters(&mut cluster, &founder, &[1, 2, 3]).unwrap();
    write(&mut cluster, &founder, 0..2);
    until_current(&mut cluster, &founder, &[1, 2, 3]);
    (1..=3).for_each(|voter| cluster.crash(voter));
    (2..=3).for_each(|voter| revert_to(&mut cluster, voter, 0));
    (1..=3).for_each(|voter| cluster.start(voter, false).unwrap());
    let next = cluster.tenure();
    assert_holds(&cluster, &next, 2);
}

#[test]
fn a_voter_that_has_lost_its_promotion_waits_for_a_leader() {
    // Entry 0 names only the founder. Without it, the voter knows no membership.
    for kept in [0, 1] {
        let mut cluster = Cluster::started(1, 1);
        let founder = cluster.tenure();
        (2..=3).for_each(|voter| cluster.start(voter, true).unwrap());
        set_voters(&mut cluster, &founder, &[1, 2, 3]).unwrap();
        until_current(&mut cluster, &founder, &[1, 2, 3]);
        cluster.crash(1);
        let owner = cluster.tenure();
        let damaged = others(&cluster, owner.0)[0];
        write(&mut cluster, &owner, 0..2);
        cluster.crash(owner.0);
        cluster.crash(damaged);

        revert_to(&mut cluster, damaged, kept);
        cluster.start(1, false).unwrap();
        cluster.start(damaged, false).unwrap();
        assert!(has_no_owner(&mut cluster), "{kept} entries kept");
        cluster.start(owner.0, false).unwrap();
        let next = cluster.tenure();
        assert_holds(&cluster, &next, 2);
        assert!(cluster.until(|cluster| !cluster.set(damaged).progress()[0].is_reverted));
    }
}

#[test]
fn a_voter_that_has_lost_a_growth_waits_for_the_new_voters() {
    let mut cluster = Cluster::started(3, 1);
    let owner = cluster.tenure();
    until_current(&mut cluster, &owner, &[1, 2, 3]);
    let [joint, behind] = others(&cluster, owner.0)[..] else { panic!() };
    let last = |cluster: &Cluster, voter: u64| cluster.set(voter).progress()[0].last;
    let before = last(&cluster, owner.0);
    cluster.crash(behind);
    (4..=5).for_each(|voter| cluster.start(voter, true).unwrap());
    let tenure = owner.1.clone();
    let growing = cluster.spawn(owner.0, async move { tenure.set_voters(&[1, 2, 3, 4, 5]).await });
    // The first entry adds the learners, and the second is the joint configuration.
    assert!(cluster.until(|cluster| last(cluster, joint) >= before + 2));
    cluster.network.lock().cut.insert((owner.0, joint));
    cluster.finish(growing).unwrap();
    write(&mut cluster, &owner, 0..2);
    let lost = last(&cluster, owner.0) - before;
    cluster.running().into_iter().for_each(|voter| cluster.crash(voter));
    cluster.heal();

    cluster.drives.get_mut(&owner.0).unwrap().stores = Drive::new(1).stores;
    lose_entries(&cluster.drives[&owner.0], lost);
    (1..=3).for_each(|voter| cluster.start(voter, false).unwrap());
    assert!(has_no_owner(&mut cluster));
    cluster.start(4, false).unwrap();
    let next = cluster.tenure();
    assert_holds(&cluster, &next, 2);
    assert!(cluster.until(|cluster| !cluster.set(owner.0).progress()[0].is_reverted));
}

/// Cuts the power of voter 1, whose store has synced nothing yet.
fn crash_before_store_sync(cluster: &mut Cluster) {
    cluster.crash(1);
    cluster.drives.get_mut(&1).unwrap().stores = Drive::new(1).stores;
}

/// What `cluster recover` does to the stopped voter 1.
fn recover(drive: &Drive) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let workers = env::sim::workers(drive.random.clone());
        let log = drive.log.open(LogOptions::default(), &workers).unwrap();
        let shards = configs(1, 1, (&log, &drive.stores.open().unwrap()), &workers);
        metadata::force_sole_voter(&shards, 1000).await.unwrap();
    });
}

#[test]
fn after_a_proven_loss_the_only_voter_waits_for_a_recovery() {
    for is_store_ahead in [false, true] {
        let mut cluster = Cluster::started(1, 1);
        let founder = cluster.tenure();
        cluster.start(2, true).unwrap();
        // Voter 3 never answers, so voter 2 stays a learner.
        assert!(set_voters(&mut cluster, &founder, &[1, 2, 3]).is_err());
        write(&mut cluster, &founder, 0..3);
        drop(founder);
        if is_store_ahead {
            cluster.close(1).unwrap();
        } else {
            crash_before_store_sync(&mut cluster);
        }
        lose_entries(&cluster.drives[&1], 1);
        // The loss outlasts a restart.
        for _ in 0..2 {
            cluster.start(1, false).unwrap();
            assert!(has_no_owner(&mut cluster));
            assert!(cluster.set(1).progress()[0].is_reverted);
            cluster.crash(1);
        }
        recover(&cluster.drives[&1]);
        cluster.start(1, false).unwrap();
        let next = cluster.tenure_among(&[1]);
        assert!(!cluster.set(1).progress()[0].is_reverted);
        assert_holds(&cluster, &next, if is_store_ahead { 3 } else { 2 });
    }
}

#[test]
fn after_a_proven_loss_a_learner_that_has_become_a_voter_supplies_the_entries() {
    let mut cluster = Cluster::started(1, 1);
    let founder = cluster.tenure();
    cluster.start(2, true).unwrap();
    set_voters(&mut cluster, &founder, &[1, 2]).unwrap();
    write(&mut cluster, &founder, 0..2);
    crash_before_store_sync(&mut cluster);
    cluster.crash(2);
    // These include the joint and the final membership, so the founder takes itself for the only voter.
    lose_entries(&cluster.drives[&1], 4);
    cluster.start(1, false).unwrap();
    assert!(has_no_owner(&mut cluster));
    cluster.start(2, false).unwrap();
    let next = cluster.tenure();
    assert_holds(&cluster, &next, 2);
    assert!(cluster.until(|cluster| !cluster.set(1).progress()[0].is_reverted));
}

#[test]
fn a_wiped_voter_does_not_open() {
    let mut cluster = Cluster::new(1, 3, 2, configs);
    assert!(matches!(cluster.start(1, false), Err(MetadataError::Damaged(_))));
}

#[test]
fn malformed_and_misdirected_messages_get_an_error_reply() {
    let mut cluster = Cluster::started(3, 2);
    let owner = cluster.tenure();
    write(&mut cluster, &owner, 0..1);
    let append = cluster.network.lock().sent.1.clone();
    let set = cluster.set(owner.0);
    let mut messages: Vec<Bytes> = (0..=append.len()).map(|length| append.slice(..length)).collect();
    messages.extend([vec![2, 1, 2, 3], vec![1; 5 << 20], vec![0xff; 100]].map(Bytes::from));
    cluster.run(owner.0, async move {
        for message in messages {
            assert_eq!(set.handle(message).await[..2], [1, 0], "version 1, an error");
        }
    });
    write(&mut cluster, &owner, 1..2);
}
