//! Forming a topology, and repairing it.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::drive_replicas::{DriveReplicas, IntactReplicas, STALE};
use super::repair::Observed;
use super::*;
use crate::cluster_map::{ClusterLayout, ReplicaPlacement};
use placement::CellState;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) fn applicant(n: u8, label: Option<&str>) -> Applicant {
    let address = SocketAddr::from(([10, 0, 0, n], 7440));
    Applicant { address, label: label.map(str::to_owned), bays: 2, drive_bytes: 1 << 30 }
}

fn formed(founders: u8, spares: u8) -> Topology {
    let mut topology = Topology::new([1; 16], founders.into(), None).unwrap();
    (1..=founders + spares).for_each(|n| assert_eq!(topology.admit(&applicant(n, None)), Ok(n.into())));
    topology
}

/// All works but the nodes `down`, which are overdue.
pub(super) fn observe(topology: &Topology, down: &[u32]) -> Observed {
    let up = || topology.members().filter(|node| !down.contains(&node.id));
    let serving: BTreeSet<DriveId> = up().flat_map(|node| node.drives.clone()).collect();
    let voters = layout(topology).voters.iter().map(|voter| voter.id);
    Observed {
        up: up().map(|node| node.id).collect(),
        overdue: down.iter().copied().collect(),
        sizes: serving.iter().map(|drive| (*drive, 1 << 30)).collect(),
        used: BTreeMap::new(),
        is_all_readable: false,
        intact_replicas: IntactReplicas::default(),
        voter_drives: serving.clone(),
        serving,
        unchecked: BTreeSet::new(),
        failed_voters: BTreeSet::new(),
        groups: groups::ObservedGroups::default(),
        current_voters: voters.filter(|voter| !down.contains(&node_of_voter(*voter))).collect(),
    }
}

pub(super) fn layout(topology: &Topology) -> &Layout {
    topology.layout.as_ref().unwrap()
}

fn voter_nodes(topology: &Topology) -> Vec<u32> {
    layout(topology).voters.iter().map(|voter| node_of_voter(voter.id)).collect()
}

fn nodes_with(topology: &Topology, state: CellState) -> BTreeSet<u32> {
    layout(topology).map.validate().unwrap();
    let cells = layout(topology).map.groups.iter().flat_map(|group| &group.cells);
    cells.filter(|cell| cell.state == state).map(|cell| node_of_drive(cell.drive)).collect()
}

#[test]
fn a_shape_that_does_not_fit_is_refused_with_one_that_does() {
    let error = Topology::new([1; 16], 3, Some(Scheme::new(4, 2).unwrap())).unwrap_err().to_string();
    assert!(error.contains("what fits") && error.contains("2+1"), "{error}");
    let mut topology = Topology::new([1; 16], 3, None).unwrap();
    topology.admit(&applicant(1, Some("rack-a"))).unwrap();
    assert!(matches!(topology.clone().admit(&applicant(1, None)), Err(TopologyError::Conflict(_))));
    assert!(matches!(topology.clone().admit(&applicant(2, Some("a b"))), Err(TopologyError::Invalid(_))));
    let error = topology.admit(&applicant(2, Some("rack-a"))).unwrap_err().to_string();
    assert!(error.contains("another --domain") && !error.contains("what fits"), "{error}");
}

#[test]
fn chunks_and_voters_are_in_different_racks() {
    let mut topology = Topology::new([1; 16], 6, Some(Scheme::new(2, 1).unwrap())).unwrap();
    for (n, rack) in (1..).zip(["a", "a", "b", "b", "c", "c"]) {
        assert!(topology.forming().is_some());
        topology.admit(&applicant(n, Some(rack))).unwrap();
    }
    assert_eq!(voter_nodes(&topology), [1, 3, 5]);
    for group in &layout(&topology).map.groups {
        let racks: BTreeSet<u32> =
            group.cells.iter().map(|cell| node_of_drive(cell.drive).div_ceil(2)).collect();
        assert_eq!(racks.len(), 3);
    }
}

#[test]
fn an_overdue_node_is_replaced_only_if_another_can_take_over() {
    let mut tight = formed(3, 0);
    tight.repair(&observe(&tight, &[2]));
    assert_eq!(tight, formed(3, 0));
    let mut roomy = formed(3, 1);
    roomy.repair(&observe(&roomy, &[]));
    assert_eq!(roomy, formed(3, 1), "a spare stays out of the map");
    roomy.repair(&observe(&roomy, &[2, 3]));
    assert_eq!(layout(&roomy).map, layout(&tight).map, "parity does not cover two nodes");
    let mut roomy = formed(3, 1);
    roomy.repair(&observe(&roomy, &[2]));
    assert_eq!(nodes_with(&roomy, CellState::Filling), [4].into());
    assert_eq!(nodes_with(&roomy, CellState::Serving), [1, 3].into());
    assert_eq!(voter_nodes(&roomy), [1, 4, 3]);
    assert_eq!(roomy.voter_of(2).unwrap().id, 2, "it retires");
    assert_eq!(roomy.node(2).unwrap().drives, [DriveId(200), DriveId(201)], "they are not formatted again");
    assert!(layout(&roomy).map.drive(DriveId(200)).is_none());
    roomy.resize(&observe(&roomy, &[]));
    assert!(roomy.is(DriveId(200), DriveState::Up), "it returns as a spare");
}

#[test]
fn a_retiring_voter_stays_if_it_returns_and_its_successor_fails() {
    let mut topology = formed(3, 1);
    let founders = layout(&topology).voters.clone();
    topology.repair(&observe(&topology, &[2]));
    assert_eq!(voter_nodes(&topology), [1, 4, 3]);
    // It is not current, because one of the shard groups has dropped it.
    topology.repair(&Observed { current_voters: [1, 3].into(), ..observe(&topology, &[4]) });
    assert_eq!(layout(&topology).voters, founders);
}

#[test]
fn a_voter_that_its_node_has_erased_never_runs_again() {
    let mut topology = formed(3, 1);
    topology.repair(&observe(&topology, &[2]));
    let erased = topology.voter_of(4).unwrap();
    topology.repair(&Observed { failed_voters: [erased.id].into(), ..observe(&topology, &[2]) });
    let successor = topology.voter_of(4).unwrap();
    assert_ne!(successor, erased);
    topology.repair(&observe(&topology, &[4]));
    assert_eq!((voter_nodes(&topology), topology.voter_of(4)), (vec![1, 2, 3], Some(successor)));
    topology.repair(&observe(&topology, &[3]));
    assert_eq!((voter_nodes(&topology), topology.voter_of(4)), (vec![1, 2, 4], Some(successor)));
}

#[test]
fn an_overdue_node_is_replaced_if_some_of_its_bytes_fit() {
    for (percent, fits, is_replaced) in [(50, true, true), (66, false, true), (85, false, false)] {
        let mut topology = formed(4, 0);
        let mut observed = observe(&topology, &[4]);
        observed.used = observed.sizes.iter().map(|(drive, size)| (*drive, size / 100 * percent)).collect();
        assert_eq!(topology.without_nodes(&[4], &observed).is_ok(), fits, "{percent} %");
        topology.repair(&observed);
        assert_eq!(topology != formed(4, 0), is_replaced, "{percent} %");
    }
}

#[test]
fn a_failure_domain_holds_one_chunk_of_each_stripe() {
    let can_hold = |domains: [usize; 3], gib: u64| {
        super::repair::can_hold(domains.map(|drives| vec![10u64 << 30; drives]), gib << 30, 3)
    };
    assert!(can_hold([2, 2, 2], 51) && !can_hold([2, 2, 2], 52));
    assert!(can_hold([2, 2, 1], 25) && !can_hold([2, 2, 1], 26));
    assert!(!can_hold([2, 2, 0], 1));
}

#[test]
fn dead_nodes_beyond_parity_are_removed_once_no_stripe_needs_them() {
    let mut topology = formed(5, 0);
    let observed = observe(&topology, &[4, 5]);
    assert!(topology.clone().remove_node(4, &observed).is_err());
    let counted = Observed { is_all_readable: true, ..observed };
    assert!(topology.clone().fail_drive(301, &counted).is_err(), "the census has counted on it");
    topology.remove_node(4, &counted).unwrap();
}

#[test]
fn only_silence_within_the_tenure_and_outside_maintenance_counts() {
    let is_overdue = |silence, tenure, is_in_maintenance| {
        let [silence, tenure, limit] = [silence, tenure, 600].map(Duration::from_secs);
        outage::Absence { silence, tenure, is_in_maintenance }.is_overdue(limit)
    };
    assert!(is_overdue(600, 9000, false));
    assert!(!is_overdue(599, 9000, false) && !is_overdue(9000, 599, false) && !is_overdue(9000, 9000, true));
}

#[test]
fn a_rack_can_be_spared_unless_another_is_down() {
    let mut topology = Topology::new([1; 16], 4, None).unwrap();
    for (n, rack) in (1..).zip(["a", "a", "b", "c"]) {
        topology.admit(&applicant(n, Some(rack))).unwrap();
    }
    assert_eq!([topology.nodes_named("a"), topology.nodes_named("3")], [Ok(vec![1, 2]), Ok(vec![3])]);
    assert!(topology.nodes_named("5").is_err());
    let impact = |down: &[u32]| topology.impact(&observe(&topology, down).without(&[1, 2]));
    assert!(impact(&[]).is_tolerable());
    let nothing = outage::Impact { data_failures_left: None, metadata_failures_left: None, can_write: false };
    assert_eq!(impact(&[3]), nothing);
}

#[test]
fn the_maintenance_document_is_frozen() {
    assert_eq!(crate::snapshot::encode(&outage::Maintenance([(3, 100)].into()))[..], [1, 1, 3, 200, 1]);
}

#[test]
fn a_removed_node_is_rebuilt_on_the_next_that_joins() {
    let mut topology = formed(3, 0);
    assert!(topology.clone().remove_node(2, &observe(&topology, &[])).is_err());
    assert!(topology.clone().remove_node(2, &observe(&topology, &[2, 3])).is_err());
    let restarted = Observed { unchecked: [3].into(), ..observe(&topology, &[2]) };
    assert!(topology.clone().remove_node(2, &restarted).is_err());
    topology.remove_node(2, &observe(&topology, &[2])).unwrap();
    assert_eq!(topology.admit(&applicant(2, None)), Ok(4));
    topology.repair(&observe(&topology, &[]));
    assert_eq!(nodes_with(&topology, CellState::Filling), [4].into());
    assert_eq!(nodes_with(&topology, CellState::Lost), [].into());
    assert_eq!(voter_nodes(&topology), [1, 4, 3]);
}

#[test]
fn a_failed_drive_hands_chunks_and_voter_to_its_neighbour() {
    let mut topology = formed(3, 0);
    let observed = observe(&topology, &[]);
    assert!(topology.clone().replace_drive(200, &observed).is_err());
    assert!(topology.clone().fail_drive(200, &observe(&topology, &[3])).is_err());
    topology.fail_drive(200, &observed).unwrap();
    topology.repair(&observed);
    assert_eq!(topology.voter_of(2), Some(Voter { id: (1 << 32) | 2, drive: DriveId(201) }));
    assert_eq!(nodes_with(&topology, CellState::Filling), [2].into());
    topology.replace_drive(200, &observed).unwrap();
    assert_eq!(topology.drive_numbered(200), Ok(DriveId(100_200)));
}

#[test]
fn the_stored_form_is_frozen() {
    let mut topology = Topology::new([1; 16], 1, Some(Scheme::NONE)).unwrap();
    topology.admit(&Applicant { bays: 1, ..applicant(1, Some("a")) }).unwrap();
    let bytes = crate::snapshot::encode(&topology);
    let frozen = "01010101010101010101010101010101010100010101000a000001903a0101610080808080040164010101010101\
                  010101010101010101010101010001640180080001016400011000008020018040028060038080010480a0010580\
                  c0010680e001078080020880a0020980c0020a80e0020b8080030c80a0030d80c0030e80e0030f01010101640000";
    assert_eq!(hex::encode(&bytes), frozen);
    assert_eq!(crate::snapshot::decode(&bytes), Ok(topology));
}

/// Lets the planned changes run to their end, as if data and voters moved at once.
fn settle(topology: &mut Topology) {
    for _ in 0..4 {
        topology.resize(&observe(topology, &[]));
        let layout = topology.layout.as_mut().unwrap();
        layout.retiring.clear();
        if let Some(plan) = layout.map.plan_rebalance() {
            layout.map.split(plan.parts);
            assert!(layout.map.apply_moves(&plan.moves));
        }
        topology.finish_drains();
    }
    assert_eq!(Topology::decode(&topology.encode()).as_ref(), Ok(&*topology));
}

#[test]
fn a_new_node_takes_over_from_a_drained_one() {
    let mut topology = formed(3, 0);
    let (drives, observed) = (topology.drives_of(2).unwrap(), observe(&topology, &[]));
    assert!(topology.clone().drain(&drives, 0, &observed).is_err());
    topology.admit(&applicant(4, None)).unwrap();
    settle(&mut topology);
    assert_eq!(nodes_with(&topology, CellState::Serving), [1, 2, 3, 4].into());
    assert!(topology.clone().drain(&drives, 0, &observe(&topology, &[2])).is_err());
    topology.drain(&drives, 0, &observe(&topology, &[])).unwrap();
    assert!(topology.clone().remove_node(2, &observe(&topology, &[])).is_err());
    settle(&mut topology);
    assert_eq!(nodes_with(&topology, CellState::Serving), [1, 3, 4].into());
    assert_eq!(voter_nodes(&topology), [1, 3, 4]);
    topology.remove_node(2, &observe(&topology, &[])).unwrap();
}

#[test]
fn the_voters_follow_the_parity() {
    let mut topology = formed(3, 2);
    settle(&mut topology);
    for (scheme, voters) in [("2+2", 5), ("3+0", 1), ("3+1", 3)] {
        topology.set_protection(scheme.parse().unwrap(), 0).unwrap();
        settle(&mut topology);
        assert_eq!(voter_nodes(&topology).into_iter().collect::<BTreeSet<_>>().len(), voters);
    }
}

#[test]
fn the_extended_form_is_frozen() {
    let mut topology = Topology::new([1; 16], 1, Some(Scheme::NONE)).unwrap();
    topology.admit(&applicant(1, None)).unwrap();
    let first = topology.encode();
    topology.layout.as_mut().unwrap().map.list_tables();
    topology.adopted = Some(Adopted { log_since: 5, store_since: 6, replicas: None });
    assert_eq!(topology.encode(), [&[2], &first[..], &[1, 0, 2, 1, 1, 0, 0, 1, 5, 6]].concat());

    let (extended, at) =
        (topology.encode(), |drive, since| ReplicaPlacement { drive: DriveId(drive), since });
    let replicas =
        DriveReplicas { logs: vec![at(3, 7), at(4, 8)], stores: vec![at(4, 9)], is_released: true };
    topology.adopted.as_mut().unwrap().replicas = Some(replicas);
    assert_eq!(topology.encode(), [&[3], &extended[1..], &[2, 3, 7, 4, 8, 1, 4, 9, 1]].concat());
    assert_eq!(Topology::decode(&topology.encode()), Ok(topology));
}

/// The cluster for `nodes` nodes that a single node has just created.
fn grown(drives: u32, scheme: &str, nodes: u16) -> Topology {
    let scheme: Scheme = scheme.parse().unwrap();
    let info = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1024, state: DriveState::Up };
    let map = ClusterMap::create([1; 16], scheme, (0..drives).map(info).collect()).unwrap();
    let [logs, stores] = [2 * scheme.parity() + 1, scheme.parity() + 1].map(|count| {
        (0..drives).take(count).map(|n| ReplicaPlacement { drive: DriveId(n), since: 0 }).collect::<Vec<_>>()
    });
    let slots = SlotTable::even(SHARDS).unwrap();
    let single = ClusterLayout { map, slots, log_replicas: logs.clone(), store_replicas: stores.clone() };
    let replicas = Some(DriveReplicas { logs, stores, is_released: false });
    let voter = (DriveId(0), Adopted { log_since: 0, store_since: 0, replicas });
    Topology::adopt(&single, voter, &applicant(1, None), (nodes, None)).unwrap()
}

/// The drives `missing` of node 1 are gone, and those in `intact` have complete replicas.
fn observe_drives(topology: &Topology, missing: &[u32], intact: [&[u32]; 2]) -> Observed {
    let [logs, stores] = intact.map(|drives| drives.iter().copied().map(DriveId).collect::<BTreeSet<_>>());
    let mut observed = observe(topology, &[]);
    observed.serving.retain(|drive| !missing.contains(&drive.0));
    let voter_drives = observed.serving.clone();
    Observed { voter_drives, intact_replicas: IntactReplicas { logs, stores }, ..observed }
}

#[test]
fn drive_replicas_move_only_if_enough_stay() {
    let mut topology = grown(5, "2+1", 3);
    let before = topology.adopted.clone();
    topology.repair(&observe_drives(&topology, &[0, 2], [&[1], &[1]]));
    assert_eq!(topology.adopted, before);
    let filling = observe_drives(&topology, &[], [&[0, 1, 2], &[1]]);
    assert!(topology.clone().fail_drive(1, &filling).is_err(), "it has the only complete store");

    let observed = observe_drives(&topology, &[], [&[0, 1, 2], &[0, 1]]);
    topology.fail_drive(1, &observed).unwrap();
    topology.repair(&observed);
    assert_eq!(topology.needed_drive_replicas().unwrap().drives(), [0, 2, 3].map(DriveId).into());
    assert_eq!(layout(&topology).voters, [Voter { id: 1, drive: DriveId(0) }]);
}

#[test]
fn a_mirror_half_that_was_missing_counts_only_after_a_refill() {
    let mut topology = grown(2, "1+1", 3);
    topology.repair(&observe_drives(&topology, &[0], [&[1], &[1]]));
    assert_eq!(topology.needed_drive_replicas().unwrap().logs[0].since, STALE);
    topology.repair(&observe_drives(&topology, &[], [&[1], &[1]]));
    assert_eq!(topology.needed_drive_replicas().unwrap().logs[0].since, layout(&topology).map.epoch);
}

#[test]
fn drive_replicas_stay_until_as_many_voters_are_current() {
    let mut topology = grown(6, "4+2", 6);
    for (node, voters) in [(2, 1), (3, 1), (4, 1), (5, 5)] {
        topology.admit(&applicant(node, None)).unwrap();
        topology.resize(&observe(&topology, &[]));
        assert_eq!(voter_nodes(&topology).len(), voters);
        topology.repair(&Observed { current_voters: [1].into(), ..observe(&topology, &[]) });
        assert!(topology.needed_drive_replicas().is_some());
    }
    topology.repair(&observe(&topology, &[]));
    assert!(topology.needed_drive_replicas().is_none());
}

#[test]
fn the_founders_are_as_many_as_the_owners_and_the_parity_need() {
    for (owners, expected) in [(1, 3), (4, 4), (8, 5)] {
        let mut topology = Topology::new([1; 16], 5, None).unwrap();
        for n in 1..=6 {
            topology.admit_for(&applicant(n, None), owners).unwrap();
        }
        assert_eq!([layout(&topology).voters.len(), layout(&topology).founders.len()], [expected; 2]);
    }
}
