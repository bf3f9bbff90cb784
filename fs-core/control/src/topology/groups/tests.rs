//! The planner on clusters whose owners do at once what it asks for.

use super::*;
use crate::topology::Applicant;
use placement::{DriveState, Scheme};

/// A cluster with 2+1 and two drives in each node, just after its first division.
fn cluster(nodes: u16, zones: u16) -> Topology {
    let mut topology = Topology::new([1; 16], nodes, Some(Scheme::new(2, 1).unwrap())).unwrap();
    for number in 1..=nodes {
        let applicant =
            Applicant { address: ([10, 0, 0, 1], number).into(), label: None, bays: 2, drive_bytes: 1 << 30 };
        topology.admit_for(&applicant, 8).unwrap();
    }
    for node in &mut topology.nodes {
        node.label = node.id.checked_rem(zones.into()).map(|zone| format!("z{zone}/"));
    }
    let division = topology.first_division(nodes.into(), 1).unwrap();
    topology.divide(division, &GroupTable::undivided(Vec::new()), 2);
    topology
}

fn layout(topology: &Topology) -> &GroupLayout {
    topology.groups.as_ref().unwrap()
}

fn observe(topology: &Topology) -> Observed {
    let (mut observed, layout) = (Observed::default(), layout(topology));
    observed.groups.limit = OWNERS_MAX.into();
    for node in topology.members() {
        observed.up.insert(node.id);
        observed.voter_drives.extend(&node.drives);
        observed.groups.hosts.insert(node.id, u64::MAX);
    }
    for (index, group) in layout.groups.iter().enumerate() {
        let is_splitting = layout.splits.iter().any(|split| group.shards == [split.parent]);
        let report = GroupReport {
            change: Some(group.change),
            current: group.ids(),
            is_splitting,
            ..GroupReport::default()
        };
        observed.groups.reports.insert(index, report);
    }
    observed.groups.copied = layout.splits.iter().map(Split::attempt).collect();
    observed
}

/// Plans until nothing changes. `edit` changes what is observed.
fn settle(topology: &mut Topology, edit: impl Fn(&mut Observed)) {
    for _ in 0..500 {
        let (before, mut observed) = (topology.clone(), observe(topology));
        edit(&mut observed);
        topology.place_voters(&observed);
        let newest = before.all_voters().map(|voter| voter.id).max().unwrap();
        for (old, new) in layout(&before).groups.iter().zip(&layout(topology).groups) {
            assert!(
                new.all().all(|voter| voter.id > newest || old.all().any(|it| it == voter)),
                "an id is reused"
            );
            assert_eq!(
                BTreeSet::from_iter(new.all().map(|voter| node_of_voter(voter.id))).len(),
                new.all().count()
            );
        }
        if *topology == before {
            let Some(division) = topology.next_division(&observed.groups) else { return };
            topology.divide(division, &layout(&before).first_table(), 3);
        }
    }
    panic!("the moves do not end");
}

#[test]
fn every_node_owns_one_group_and_votes_in_three() {
    for nodes in [4, 5, 8, 16, 24, 64] {
        let mut topology = cluster(nodes, 0);
        settle(&mut topology, |_| {});
        let groups = &layout(&topology).groups;
        let owners = BTreeSet::from_iter(groups.iter().map(|group| node_of_voter(group.voters[0].id)));
        assert_eq!([groups.len(), owners.len()], [usize::from(nodes); 2]);
        assert!(groups.iter().all(|group| group.all().count() == 3));
        assert!(topology.members().all(|node| topology.assignments(node.id).len() == 3), "{nodes} nodes");
        let slots = &topology.layout.as_ref().unwrap().slots;
        assert!(slots.runs().map(|run| run.2).eq(layout(&topology).first_table().shards()));
        assert_eq!(Topology::decode(&topology.encode()).unwrap().groups, topology.groups);
    }
}

#[test]
fn every_group_keeps_its_majority_without_any_one_of_three_zones() {
    let mut topology = cluster(18, 3);
    settle(&mut topology, |_| {});
    for zone in 0..3 {
        let lost: Vec<u32> = (1..=18).filter(|node| node % 3 == zone).collect();
        assert_eq!(topology.voters_to_spare(&observe(&topology).without(&lost)), Some(0));
    }
}

#[test]
fn voters_leave_a_lost_node_and_a_full_one() {
    let mut topology = cluster(8, 0);
    settle(&mut topology, |observed| {
        *observed = observed.without(&[2]);
        observed.overdue.insert(2);
        observed.groups.full.insert(5);
    });
    assert!(!topology.has_voter(2) && !topology.has_voter(5));
    assert_eq!(topology.voters_to_spare(&observe(&topology)), Some(1));
}

#[test]
fn a_lost_voter_is_replaced_on_a_node_that_was_full_lately() {
    let mut topology = cluster(4, 0);
    settle(&mut topology, |observed| {
        *observed = observed.without(&[2]);
        observed.overdue.insert(2);
        observed.groups.lately_full = (1..=4).collect();
    });
    assert!(!topology.has_voter(2));
    assert_eq!(topology.voters_to_spare(&observe(&topology)), Some(1));
}

#[test]
fn a_lost_voter_without_a_successor_is_dropped_only_if_enough_are_left() {
    for (scheme, voters) in [(Scheme::NONE, 2), (Scheme::new(2, 1).unwrap(), 3)] {
        let mut topology = cluster(4, 0);
        topology.scheme = scheme;
        for lost in [vec![4], vec![3, 4]] {
            settle(&mut topology, |observed| {
                *observed = observed.without(&lost);
                observed.overdue.extend(&lost);
            });
        }
        assert!(layout(&topology).groups.iter().all(|group| group.all().count() == voters));
    }
}

#[test]
fn a_cluster_without_parity_is_drained_to_one_node() {
    let mut topology = cluster(4, 0);
    topology.scheme = Scheme::NONE;
    let kept = topology.drives_of(1).unwrap();
    for drive in &mut topology.layout.as_mut().unwrap().map.drives {
        if !kept.contains(&drive.id) {
            drive.state = DriveState::Draining;
        }
    }
    settle(&mut topology, |_| {});
    assert!(topology.all_voters().all(|voter| kept.contains(&voter.drive)));
}

#[test]
fn a_group_without_an_owner_keeps_its_voters_and_their_drives() {
    let mut topology = cluster(8, 0);
    let (before, mut observed) = (layout(&topology).groups[3].clone(), observe(&topology));
    observed.groups.reports.remove(&3);
    observed.overdue.insert(node_of_voter(before.voters[0].id));
    topology.place_voters(&observed);
    assert_eq!(layout(&topology).groups[3], before);
    assert!(layout(&topology).needing(&[before.voters[0].drive], &observed).is_some());
}

#[test]
fn a_large_group_is_halved_and_then_split() {
    let mut topology = cluster(4, 0);
    settle(&mut topology, |observed| {
        observed.groups.reports.get_mut(&0).unwrap().bytes = 2 * division::GROUP_BYTES_MAX
    });
    assert_eq!(layout(&topology).groups.len(), 8);
    assert_eq!(topology.layout.unwrap().slots.run_of(ShardId(0)), Some((Slot(0), Slot(1023))));
}

#[test]
fn a_node_with_two_busy_groups_gives_up_a_voter() {
    let mut topology = cluster(8, 0);
    // Nodes 5 and 6 vote in both.
    settle(&mut topology, |observed| {
        observed.groups.reports.range_mut(3..=4).for_each(|(_, report)| report.entry_rate = 5000)
    });
    let weight = |it: &Assignment| if matches!(it.purpose, Purpose::Group(3 | 4)) { 2 } else { 1 };
    // Node 6 owns its third group, and a busy one would only overload another node.
    let overloaded = (1..=8).filter(|node| topology.assignments(*node).iter().map(weight).sum::<u32>() > 4);
    assert_eq!(Vec::from_iter(overloaded), [6]);
}

#[test]
fn groups_are_merged_down_to_the_limit_and_divided_again() {
    for (nodes, limit) in [(4, 1), (8, 3), (20, 2)] {
        let mut topology = cluster(nodes, 0);
        for limit in [nodes.into(), limit, nodes.into()] {
            for _ in 0..100 {
                let (before, mut observed) = (topology.clone(), observe(&topology));
                observed.groups.limit = limit;
                topology.place_voters(&observed);
                for (old, new) in layout(&before).groups.iter().zip(&layout(&topology).groups) {
                    let keeps_running = |voter: &Voter| new.all().any(|it| it == *voter);
                    assert!(
                        old.voters.iter().all(keeps_running),
                        "a replica is erased before its successor is filled"
                    );
                }
            }
            settle(&mut topology, |observed| observed.groups.limit = limit);
            assert_eq!(layout(&topology).groups.len(), limit);
        }
    }
}

#[test]
fn the_record_is_frozen() {
    let voters = vec![Voter { id: 5, drive: DriveId(6) }];
    let group = GroupVoters {
        shards: vec![ShardId(0)],
        voters: voters.clone(),
        retiring: Vec::new(),
        change: 7,
        is_moving: true,
    };
    let split = Split { parent: ShardId(0), child: ShardId(17), at: Slot(8), voters };
    let layout = GroupLayout {
        generation: 2,
        first_epoch: 3,
        former_writers: 4,
        groups: vec![group],
        splits: vec![split],
        forced: [(0, 9)].into(),
    };
    assert_eq!(
        crate::snapshot::encode(&layout)[..],
        [1, 2, 3, 4, 1, 1, 0, 1, 5, 6, 0, 7, 1, 1, 0, 17, 8, 1, 5, 6, 1, 0, 9]
    );
}
