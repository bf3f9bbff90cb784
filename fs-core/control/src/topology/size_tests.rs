//! Measures the topologies of large clusters, for docs/internals/scaling.md.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::{Applicant, Topology, node_of_drive, pages};
use crate::snapshot::{self, Snapshot, check_size};
use placement::CellState;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

#[test]
#[ignore = "plans for half a minute; run by the long run growth"]
fn large_clusters_fit_the_document() {
    for (nodes, bays) in [(7, 1), (24, 12), (100, 12), (999, 1), (999, 4)] {
        let mut topology = Topology::new([1; 16], nodes, None).unwrap();
        for node in 1..=u32::from(nodes) {
            let address = SocketAddr::new(Ipv4Addr::from((10 << 24) + node).into(), 7440);
            topology.admit(&Applicant { address, label: None, bays, drive_bytes: 1 << 42 }).unwrap();
        }
        let document = topology.encode();
        let mut map = topology.layout.unwrap().map;
        let shares: BTreeSet<u64> = map.shares().into_values().collect();
        for drive in &topology.nodes[0].drives {
            map.fail_drive(*drive).unwrap();
        }
        assert_eq!(map.replace_lost(), 0);
        let filling =
            map.groups.iter().flat_map(|row| &row.cells).filter(|cell| cell.state == CellState::Filling);
        let healers: BTreeSet<u32> = filling.map(|cell| node_of_drive(cell.drive)).collect();
        println!(
            "{nodes} nodes of {bays} drives: {} bytes, {} rows, {shares:?} cells a drive, {} nodes rebuild a lost one",
            document.len(),
            map.groups.len(),
            healers.len()
        );
        assert!(check_size(&document).is_ok());
    }
}

#[test]
#[ignore = "plans for minutes; run by the long run growth"]
fn large_clusters_get_enough_rows_and_heal_a_rack() {
    let mut topology = Topology::new([1; 16], 256, None).unwrap();
    for node in 1..=256u32 {
        let address = SocketAddr::new(Ipv4Addr::from((10 << 24) + node).into(), 7440);
        let label = Some(format!("zone-{}/rack-{}", node % 4, node % 16));
        topology.admit(&Applicant { address, label, bays: 12, drive_bytes: 1 << 42 }).unwrap();
    }
    let address = SocketAddr::from(([10, 1, 0, 0], 7440));
    let label = Some("zone-0/rack-16".to_owned());
    topology.admit(&Applicant { address, label, bays: 12, drive_bytes: 1 << 42 }).unwrap();
    topology.resize(&super::tests::observe(&topology, &[]));
    let rack = topology.nodes_named("zone-1/rack-1").unwrap();
    let map = &mut topology.layout.as_mut().unwrap().map;
    assert_eq!(map.plan_rebalance().unwrap().parts, 1, "earlier releases refuse more rows");
    let plan = map.plan_rebalance_for(0, true).unwrap();
    map.split(plan.parts);
    assert!(map.apply_moves(&plan.moves));
    let shares: BTreeSet<u64> = map.shares().into_values().collect();
    let (least, most) = (*shares.first().unwrap(), *shares.last().unwrap());
    assert!(least >= 32 && most * 100 <= least * 105, "{shares:?}");
    for drive in map.shares().into_keys().filter(|drive| rack.contains(&node_of_drive(*drive))) {
        map.fail_drive(drive).unwrap();
    }
    assert_eq!((map.margin(|_| true), map.replace_lost()), (1, 0));
    map.validate().unwrap();
    assert!(map.crowded_zones().is_empty());
    let mut stored = Snapshot::default();
    stored.set(snapshot::VERSION_DOCUMENT, snapshot::encode(&12u32)).unwrap();
    for (name, content) in pages::documents(&stored, topology.encode()).unwrap() {
        println!("{name}: {} bytes", content.len());
        stored.set(&name, content).unwrap();
    }
    assert!(Topology::decode(&pages::read(&stored).unwrap()) == Ok(topology));
}
