//! Clusters with voters for each group: splits and moves under power losses, lost domains, recovery, and counts.

use super::check::assert_clean;
use super::site::{Founding, LIMIT, Shape, Site, is_protected};
use super::workload::{User, directories_in_slots, head_client, start_heads};
use crate::heads::requests::{name, of};
use crate::replay::{self, note};
use bytes::Bytes;
use client::{ClientOptions, VfsClient};
use control::owners::{OWNERS_MAX, OwnerCount};
use control::topology::node_of_voter;
use env::SeededRandom;
use futures_util::future::try_join_all;
use map::OrderedMap;
use placement::{Scheme, SlotTable};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::{FileId, Mode, SetAttr, ShardId, Slot};
use vfs::{BreakCursor, GetAttr, Lookup, Mknod, NodeKind, PollBreaks, Vfs};

/// For all rounds of splits and moves.
const GROWTH_LIMIT: Duration = Duration::from_secs(1800);
/// The nodes of [`sweep`]. Each is a victim, and so are all together.
const SWEEP_NODES: u32 = 5;
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// Half a minute of moments. Each further run of so many seeds has the next victim for each moment.
const SWEEP_MOMENTS: u32 = 300;
/// Begins the line with the results of [`count`].
const COUNTS: &str = "commands, stored bytes and idle segments: ";

fn start(nodes: u32, owners: OwnerCount, founding: Founding, replace_after: Duration, seed: u64) -> Site {
    let shape = Shape { nodes, shards: 16, scheme: Scheme::new(2, 1).unwrap(), owners };
    let mut site = Site::found(
        shape,
        founding,
        repair::Settings { rate: None, replace_after },
        &SeededRandom::new(seed),
    );
    settle(&mut site, owners.groups_max().min(nodes as usize));
    site
}

/// Whether there are so many groups, each served where it is meant to be, with no move or split under way.
fn is_settled(site: &Site, groups: usize) -> bool {
    let Some((first, runtime)) = site.owner(0).filter(|(it, _)| it.owners().map().count() == groups) else {
        return false;
    };
    let (_entered, topology) = (runtime.enter(), first.node().topology());
    let observed = first.observe(&first.node().reports()).groups;
    let is_in_place = |group: usize| {
        site.node_of(group).is_some_and(|node| {
            topology.groups.is_none() || node == node_of_voter(topology.voters_of_group(group)[0].id)
        })
    };
    is_protected(site) && observed.reports.values().all(|it| !it.is_splitting) && (0..groups).all(is_in_place)
}

#[track_caller]
fn settle(site: &mut Site, groups: usize) {
    let end = replay::now() + GROWTH_LIMIT;
    // The first owner plans once a second.
    while site.until(Duration::from_secs(2), |site| !is_settled(site, groups)) {
        assert!(
            replay::now() < end,
            "no {groups} settled groups: {:?}",
            site.topologies().next().unwrap().groups
        );
        site.wait(Duration::from_secs(1));
    }
    note(format_args!("{groups} groups have settled"));
}

/// Runs long work on the client's machine. A fast network saves the heartbeats of the time that it would take.
fn run<T: Send + 'static>(site: &mut Site, work: impl Future<Output = T> + Send + 'static) -> T {
    let (task, step) = (site.client.spawn(work), std::mem::replace(&mut site.step, Duration::from_millis(2)));
    site.until(GROWTH_LIMIT, |_| task.is_finished());
    site.step = step;
    site.finish(task)
}

/// Runs `faults` while a client works in `count` runs of `width` slots, and then reads all its files.
fn under_load(site: &mut Site, seed: u64, (width, count): (u16, usize), faults: impl FnOnce(&mut Site)) {
    let (address, is_finishing) = (site.address(), Arc::new(AtomicBool::new(false)));
    let user = run(site, User::in_slots(address, seed, width, count));
    let working = site.client.spawn(user.work(is_finishing.clone()));
    faults(site);
    is_finishing.store(true, Ordering::Relaxed);
    let user = site.finish(working);
    site.run(async move { drop(user.check().await) });
}

/// Three groups become five by two splits, and then two by moves and merges. The seed chooses who loses power in each
/// change, and when. `fsck` finds a key that is missing, or that is in a shard without its slot.
fn sweep(seed: u64) {
    let moment = seed as u32 % SWEEP_MOMENTS;
    let victim = (moment + seed as u32 / SWEEP_MOMENTS) % (SWEEP_NODES + 1);
    let mut slots = SlotTable::single(ShardId(0));
    (1..=2).for_each(|shard| slots.split(Slot(4096 * shard), ShardId(shard)));
    let founding = Founding { slots: Some(slots), ..Founding::default() };
    let mut site = start(SWEEP_NODES, OwnerCount::Limited(3), founding, GROWTH_LIMIT, 1);
    under_load(&mut site, seed, (2048, 4), |site| {
        for groups in [5, 2] {
            let node = site.daemons[&1].node().unwrap().clone();
            let asking = site.daemons[&1]
                .runtime
                .spawn(async move { node.set_owner_count(OwnerCount::Limited(groups)).await });
            site.finish(asking).unwrap();
            site.wait(SWEEP_INTERVAL * moment);
            (1..=SWEEP_NODES)
                .filter(|node| [0, *node].contains(&victim))
                .for_each(|node| site.cut_power(node));
            site.wait(Duration::from_secs(4));
            (1..=SWEEP_NODES).for_each(|node| site.start(node));
            settle(site, groups.into());
        }
    });
    assert_eq!(site.owner(0).unwrap().0.slots().shards(), [0, 1, 2, 17, 18].map(ShardId));
    assert_clean(&mut site);
}

fn lose_domain(site: &mut Site, domains: u32, lost: u32) {
    for node in (1..=site.machines.len() as u32).filter(|node| node % domains == lost) {
        site.cut_power(node);
        site.cut_off(node);
    }
}

fn lose_one_of_three_domains(seed: u64) {
    let founding = Founding { domains: Some(|node| format!("zone{}/", node % 3)), ..Founding::default() };
    let mut site = start(9, OwnerCount::All, founding, GROWTH_LIMIT, seed);
    under_load(&mut site, seed, (4096, 16), |site| {
        site.wait(Duration::from_secs(5));
        lose_domain(site, 3, (seed % 3) as u32);
        site.wait(Duration::from_secs(30));
    });
}

/// So many nodes in 16 racks lose the rack of node 1 for good.
fn lose_a_rack(nodes: u64) {
    let founding = Founding { domains: Some(|node| format!("rack{}", node % 16)), ..Founding::default() };
    let mut site = start(nodes as u32, OwnerCount::All, founding, Duration::from_secs(60), 0);
    assert!(replay::now() < LIMIT, "the cluster takes too long to form");
    under_load(&mut site, 0, (4096, 16), |site| {
        lose_domain(site, 16, 1);
        assert!(site.until(LIMIT, |site| !is_protected(site)));
        settle(site, nodes.min(OWNERS_MAX.into()) as usize);
    });
}

async fn create(vfs: &VfsClient, dir: FileId, text: &str) -> FileId {
    let request =
        Mknod { dir, name: name(text), kind: NodeKind::File, mode: Mode(0o644), set: SetAttr::default() };
    vfs.mknod(&head_client(), request).await.unwrap().attr.file
}

/// The group with the seed's number loses two of its three voters for good.
fn recover(seed: u64) {
    recover_after(seed, |site| {
        let lost = lose_voters(site, seed as usize, 0..2);
        site.wait(Duration::from_secs(15));
        lost
    });
}

/// Group 0 loses both followers while the topology shows a move. The recovery begins before its owner has resigned.
fn recover_during_a_move(seed: u64) {
    recover_after(seed, |site| {
        let (first, runtime) = site.owner(0).unwrap();
        let changing = runtime.spawn(async move {
            let begun = first.change(|topology, _| {
                let group = &mut topology.groups.as_mut().unwrap().groups[0];
                (group.change, group.is_moving) = (group.change + 1, true);
                Ok(())
            });
            begun.await.unwrap();
        });
        site.finish(changing);
        let lost = lose_voters(site, 0, 1..3);
        site.wait(Duration::from_secs(4));
        let (first, _) = site.owner(0).unwrap();
        assert!(first.node().topology().groups.as_ref().unwrap().groups[0].is_moving);
        lost
    });
}

/// Cuts the power of some voters of a group, and returns their nodes.
fn lose_voters(site: &mut Site, group: usize, positions: Range<usize>) -> BTreeSet<u32> {
    let topology = site.topologies().next().unwrap();
    let voters = &topology.voters_of_group(group)[positions];
    let lost = BTreeSet::from_iter(voters.iter().map(|voter| node_of_voter(voter.id)));
    lost.iter().for_each(|node| site.cut_power(*node));
    lost
}

/// Recovers six nodes from the loss of those that `lose` returns.
fn recover_after(seed: u64, lose: impl FnOnce(&mut Site) -> BTreeSet<u32>) {
    let mut site = Site::of_owners(6, &SeededRandom::new(seed));
    let (vfs, dirs) = start_heads(&mut site);
    let before = site.run(async move {
        let mut files = Vec::new();
        for dir in dirs {
            files.push((dir, create(&vfs, dir, "before").await));
        }
        files
    });
    site.wait(Duration::from_secs(2));
    let lost = lose(&mut site);
    // All nodes but one refuse, and name that one.
    let is_recovered = Vec::from_iter(site.daemons.keys().copied()).into_iter().any(|id| {
        let daemon = &site.daemons[&id];
        let recovering = daemon.runtime.spawn(daemon.node().unwrap().clone().recover(lost.clone()));
        site.finish(recovering)
            .inspect_err(|error| assert!(error.to_string().contains("run this there"), "{error}"))
            .is_ok()
    });
    assert!(is_recovered);
    let has_all_voters = |site: &Site| {
        let is_whole = |group: &control::topology::groups::GroupVoters| {
            !group.is_moving && group.all().filter(|it| !lost.contains(&node_of_voter(it.id))).count() == 3
        };
        site.topologies().all(|it| it.groups.as_ref().unwrap().groups.iter().all(is_whole))
    };
    assert!(site.until(LIMIT, has_all_voters), "the groups get no new voters");
    let address = site.address();
    site.run(async move {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(2));
        for (dir, file) in before {
            assert_eq!(
                vfs.lookup(&head_client(), Lookup { dir, name: name("before") }).await.unwrap().attr.file,
                file
            );
            assert!(create(&vfs, dir, "after").await.ino.sequence() > 1 << 30, "the ids are not skipped");
        }
    });
}

/// Ends the simulation, since it takes the node's stores from their shards.
fn stored_bytes(site: &Site, node: u32) -> usize {
    let (store, mut bytes) = (site.machines[&node].store.lock().clone().unwrap(), 0);
    for shard in store.shards().into_iter().filter(|shard| *shard != control::snapshot::CONTROL_SHARD) {
        let mut add = |key: &[u8], value: &[u8]| {
            bytes += key.len() + value.len();
            true
        };
        store.newest(shard).unwrap().unwrap().scan(&[0], &[0xff], &mut add).unwrap();
    }
    bytes
}

/// Starts each node's head session, which uses all of `dirs` and then polls for lease breaks as an SMB head does.
fn start_sessions(site: &mut Site, dirs: &[FileId]) {
    for id in 1..=site.machines.len() as u32 {
        let (node, dirs) = (site.daemons[&id].node().unwrap().clone(), dirs.to_vec());
        let starting = site.daemons[&id].runtime.spawn(async move {
            let address = client::Address::Cluster(Arc::new(move || node.voter_addresses()));
            let vfs = VfsClient::for_heads(address, ClientOptions::new(u128::from(id) << 64));
            let (ctx, mut after) = (of(u128::from(id) << 32), BreakCursor::default());
            let mut calls = Vec::new();
            for file in dirs {
                calls.push(vfs.getattr(&ctx, GetAttr { file }));
            }
            try_join_all(calls).await.unwrap();
            tokio::spawn(async move {
                while let Ok(reply) = vfs.poll_breaks(&ctx, PollBreaks { after }).await {
                    after = reply.cursor;
                }
            });
        });
        site.finish(starting);
    }
}

/// The most segments that an idle node sends, of those that do not vote in group 0.
fn idle_segments(site: &mut Site) -> u64 {
    site.wait(Duration::from_secs(90));
    let mut sent = site.segments_within(Duration::from_secs(20));
    for voter in site.topologies().next().unwrap().voters_of_group(0) {
        sent.remove(&u64::from(node_of_voter(voter.id)));
    }
    sent.into_values().max().unwrap()
}

/// Creates the same files, evenly over the slots, on so many nodes. Notes the most commands and stored bytes of any node,
/// and the [`idle_segments`] afterwards, with a session on each node.
fn count(nodes: u64) {
    const FILES: usize = 200;
    let mut site = start(nodes as u32, OwnerCount::All, Founding::default(), GROWTH_LIMIT, 1);
    let address = site.address();
    let (vfs, dirs) = run(&mut site, async move {
        let vfs = Arc::new(VfsClient::for_heads(address, ClientOptions::new(1)));
        let dirs = directories_in_slots(&vfs, 1024, 64).await;
        (vfs, dirs)
    });
    site.machines.values().for_each(|machine| *machine.applied.lock() = Some(Vec::new()));
    let mut tasks = Vec::new();
    for &dir in &dirs {
        let vfs = vfs.clone();
        tasks.push(site.client.spawn(async move {
            for number in 0..FILES {
                create(&vfs, dir, &format!("counted{number}")).await;
            }
        }));
    }
    tasks.into_iter().for_each(|task| site.finish(task));
    site.run(async move { drop(vfs) });
    site.wait(Duration::from_secs(5));

    let (mut times, mut commands) = (BTreeMap::<Bytes, usize>::new(), 0);
    for machine in site.machines.values() {
        let applied = machine.applied.lock().take().unwrap();
        commands = applied.len().max(commands);
        applied.into_iter().for_each(|command| *times.entry(command).or_default() += 1);
    }
    times.retain(|command, _| command.windows(7).any(|part| part == b"counted"));
    assert!(times.len() >= FILES * dirs.len());
    assert_eq!(
        BTreeSet::from_iter(times.into_values()),
        BTreeSet::from([3]),
        "how often a create is applied"
    );
    start_sessions(&mut site, &dirs);
    let segments = idle_segments(&mut site);
    let bytes = site.machines.keys().map(|node| stored_bytes(&site, *node)).max().unwrap();
    note(format_args!("{COUNTS}{commands} {bytes} {segments}"));
}

#[test]
fn shards_split_and_groups_merge_through_a_power_loss() {
    // All nodes lose power, 15 s after each change was asked for.
    replay::check(150..151, sweep);
}

#[test]
fn a_group_is_recovered_from_one_voter() {
    replay::check(3..4, recover);
}

#[test]
fn a_recovery_includes_a_moving_group_whose_owner_has_not_resigned_yet() {
    replay::check(0..1, recover_during_a_move);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn each_group_is_recovered_from_one_voter() {
    replay::check(0..6, recover);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_moments_of_splits_and_moves() {
    replay::check(replay::chosen_seeds(0..2 * u64::from(SWEEP_MOMENTS)), sweep);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn the_loss_of_one_of_three_domains_loses_no_write() {
    replay::check(replay::chosen_seeds(0..12), lose_one_of_three_domains);
}

#[test]
#[ignore = "run by the long run large-clusters"]
fn large_cluster_loses_a_rack_and_heals() {
    replay::check(256..257, lose_a_rack);
}

#[test]
#[ignore = "run by the long run large-clusters"]
fn large_cluster_divides_commands_and_metadata() {
    let [few, many] = [8, 64].map(|nodes| {
        let replay::Outcome { has_passed, output } = replay::run(nodes, count);
        assert!(has_passed, "{output}");
        let counts = output.lines().find_map(|line| line.split_once(COUNTS)).unwrap().1;
        Vec::from_iter(counts.split_whitespace().map(|it| it.parse::<u64>().unwrap()))
    });
    let report = format!("{COUNTS}{few:?} on 8 nodes, {many:?} on 64");
    println!("{report}");
    assert!(few[0] >= 6 * many[0] && few[1] >= 6 * many[1], "{report}");
    assert!(many[2] <= few[2], "{report}");
}
