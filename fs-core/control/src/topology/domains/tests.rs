//! Rows in racks and zones: when they are planned, rebuilt and relabelled.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::topology::tests::{applicant, layout, observe};
use crate::topology::{Topology, node_of_drive};
use placement::CellState;
use std::collections::BTreeSet;

/// `-` stands for no label.
fn formed(scheme: &str, labels: &str) -> Topology {
    let mut topology = Topology::new([1; 16], labels.split(' ').count() as u16, scheme.parse().ok()).unwrap();
    for (node, label) in (1..).zip(labels.split(' ')) {
        topology.admit(&applicant(node, Some(label).filter(|label| *label != "-"))).unwrap();
    }
    topology
}

/// The most cells that a row has on these nodes.
fn most_cells(topology: &Topology, nodes: &[u32]) -> usize {
    let rows = layout(topology).map.groups.iter();
    rows.map(|row| row.cells.iter().filter(|cell| nodes.contains(&node_of_drive(cell.drive))).count())
        .max()
        .unwrap()
}

fn most_in_a_zone(topology: &Topology) -> usize {
    let zones: BTreeSet<&str> = topology.members().filter_map(|node| node.zone()).collect();
    zones.into_iter().map(|zone| most_cells(topology, &topology.nodes_named(zone).unwrap())).max().unwrap()
}

/// Ends all rebuilds, and rebalances in batches. After each, a new owner reads the topology and plans again.
fn settle(topology: &mut Topology, stored: u64) {
    topology.resize(&observe(topology, &[]));
    let rows = &mut topology.layout.as_mut().unwrap().map.groups;
    rows.iter_mut().flat_map(|row| &mut row.cells).for_each(|cell| cell.state = CellState::Serving);
    for _ in 0..100 {
        topology.follow_labels();
        *topology = Topology::decode(&topology.encode()).unwrap();
        let map = &mut topology.layout.as_mut().unwrap().map;
        let Some(plan) = map.plan_rebalance_for(stored, true) else { return };
        map.split(plan.parts);
        let batch: Vec<_> = plan.moves.chunk_by(|a, b| a.row == b.row).take(32).flatten().copied().collect();
        assert!(map.apply_moves(&batch));
    }
    panic!("the rebalance does not end");
}

/// Replaces nodes whatever voters they have.
fn replace(topology: &mut Topology, nodes: &[u32]) {
    let mut observed = observe(topology, nodes);
    let voters = &mut topology.layout.as_mut().unwrap().voters;
    voters.retain(|voter| !nodes.contains(&node_of_drive(voter.drive)));
    observed.current_voters = voters.iter().map(|voter| voter.id).collect();
    *topology = topology.without_nodes(nodes, &observed).unwrap();
    assert_eq!(most_cells(topology, nodes), 0);
}

#[test]
fn no_zone_has_more_cells_of_a_row_than_its_parity() {
    for (scheme, parity, labels) in [
        ("2+1", 1, "a/ a/ a/ b/ c/"),
        ("4+2", 2, "a/ a/ a/ a/ b/ b/ b/ c/ c/"),
        ("4+2", 2, "a/1 a/1 a/2 a/3 b/1 b/2 c/1 c/2 d/1"),
    ] {
        let mut topology = formed(scheme, labels);
        assert_eq!(most_in_a_zone(&topology), parity, "{labels}");
        topology.admit(&applicant(99, Some("a/9"))).unwrap();
        settle(&mut topology, 0);
        assert_eq!(most_cells(&topology, &topology.nodes_named("a/9").unwrap()), 1);
        assert_eq!(most_in_a_zone(&topology), parity, "{labels}");
        replace(&mut topology, &[1]);
        assert_eq!(most_in_a_zone(&topology), parity, "{labels}");
    }
    assert!(most_cells(&formed("2+1", "- - - - -"), &[1, 2, 3]) > 1, "without zones, the check must fail");
}

#[test]
fn a_lost_zone_is_rebuilt_in_the_others_and_takes_its_cells_back() {
    let mut topology = formed("4+2", "a/ b/ c/ a/ b/ c/ a/ b/ c/");
    replace(&mut topology, &[3, 6, 9]);
    assert_eq!(layout(&topology).map.crowded_zones().len(), 2);
    settle(&mut topology, 0);
    assert_eq!(most_in_a_zone(&topology), 2);
}

#[test]
fn rows_follow_new_labels() {
    let mut topology = formed("2+1", "- - - - - -");
    for node in [1, 2, 3] {
        topology.set_label(node, Some("r"), 0).unwrap();
    }
    assert!(layout(&topology).map.has_crowded_racks());
    assert_eq!(topology.impact(&observe(&topology, &[])).data_failures_left, Some(0));
    settle(&mut topology, 0);
    assert_eq!(most_cells(&topology, &[1, 2, 3]), 1);
    assert_eq!(topology.impact(&observe(&topology, &[])).data_failures_left, Some(1));
    for (node, label) in (1..).zip(["a/", "b/", "c/", "a/", "b/", "c/"]) {
        topology.set_label(node, Some(label), 0).unwrap();
    }
    settle(&mut topology, 0);
    assert_eq!(most_in_a_zone(&topology), 1);
}

#[test]
fn racks_stay_failure_domains_while_a_node_enters_one() {
    let mut topology = formed("2+1", "- a a b b c c");
    let domain = |topology: &Topology, node: u32| {
        layout(topology).map.drives.iter().find(|drive| node_of_drive(drive.id) == node).unwrap().domain
    };
    topology.set_label(1, Some("a"), 0).unwrap();
    for has_entered in [false, true] {
        layout(&topology).map.validate().unwrap();
        assert_eq!(Topology::decode(&topology.encode()).as_ref(), Ok(&topology));
        assert!([2, 4, 6].into_iter().all(|node| domain(&topology, node) == domain(&topology, node + 1)));
        assert_eq!(domain(&topology, 1) == domain(&topology, 2), has_entered);
        assert_eq!(most_cells(&topology, &[1, 2, 3]) == 1, has_entered);
        settle(&mut topology, 0);
    }
}

/// The nodes of the voters, once they move no more.
fn settled_voters(topology: &mut Topology) -> BTreeSet<u32> {
    for _ in 0..5 {
        topology.layout.as_mut().unwrap().retiring.clear();
        topology.resize(&observe(topology, &[]));
    }
    let before = topology.clone();
    topology.resize(&observe(topology, &[]));
    assert!(*topology == before && layout(topology).retiring.is_empty());
    layout(topology).voters.iter().map(|voter| node_of_drive(voter.drive)).collect()
}

#[test]
fn shared_voters_spread_over_zones_and_racks() {
    assert_eq!(settled_voters(&mut formed("2+1", "a/ a/ a/ b/ b/ c/")), BTreeSet::from([1, 4, 6]));
    assert_eq!(settled_voters(&mut formed("2+1", "a/ a/ b/ b/")), BTreeSet::from([1, 2, 3]));
    let mut topology = formed("2+1", "a b c d");
    topology.set_label(2, Some("a"), 0).unwrap();
    assert_eq!(settled_voters(&mut topology), BTreeSet::from([1, 3, 4]));
}

#[test]
fn a_zone_that_is_too_small_for_its_part_takes_only_its_share() {
    let mut topology = formed("2+1", "a/ a/ a/ b/ b/ b/");
    topology.admit(&applicant(7, Some("c/"))).unwrap();
    settle(&mut topology, 8 << 30);
    assert!(most_in_a_zone(&topology) > 1);
    layout(&topology).map.check_room(8 << 30).unwrap();
    settle(&mut topology, 1 << 30);
    assert_eq!(most_in_a_zone(&topology), 1);
}

#[test]
fn labels_that_do_not_fit_are_refused() {
    let mut topology = formed("2+1", "a/1 b/1 c/1 c/2");
    let before = topology.clone();
    for label in ["", "/", "/1", "a/1/2", "a b/", "a".repeat(64).as_str()] {
        assert!(topology.set_label(1, Some(label), 0).is_err(), "{label}");
    }
    assert!(topology.set_label(9, None, 0).is_err());
    assert!(topology.set_label(2, Some("a/1"), 7 << 30).unwrap_err().to_string().contains("would not fit"));
    assert!(topology.admit(&applicant(5, Some("r"))).unwrap_err().to_string().contains("in zones"));
    assert_eq!(topology, before);
    topology.set_label(4, Some("c/1"), 0).unwrap();
    assert!(topology.set_label(2, Some("a/1"), 0).unwrap_err().to_string().contains("needs 3"));
}
