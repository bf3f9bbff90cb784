//! Measures the topologies of large clusters, for docs/internals/scaling.md.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::{Applicant, Topology, node_of_drive};
use crate::snapshot::check_size;
use cluster::CellState;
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
