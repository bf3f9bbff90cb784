//! All doors see one truth.

use e2e::{ClusterPlan, Coherence};
use std::time::Duration;

#[test]
fn all_doors_see_one_truth() {
    let report = Coherence::plexus(1, 4000).run().unwrap_or_else(|error| panic!("{error}"));
    let least = report.operations.values().copied().min().unwrap_or_default();
    assert!(report.operations.len() == 4 && least > 100, "{report:?} is too little to mean anything");
    assert_eq!((report.unknown, report.undecided), (0, 0));
}

fn survives_faults(data: u8, parity: u8, seconds: u64) {
    let plan = ClusterPlan { data, parity, duration: Duration::from_secs(seconds) };
    let report = Coherence::cluster(1, plan).run().unwrap_or_else(|error| panic!("{error}"));
    println!("{report:?}");
    let least = report.operations.values().copied().min().unwrap_or_default();
    assert!(report.operations.len() == 4 && least > 0, "too few operations: {report:?}");
    assert!(report.faults.len() >= 3, "too few faults: {report:?}");
    assert_eq!((report.unknown, report.undecided), (0, 0));
}

#[test]
fn three_nodes_stay_coherent_under_faults() {
    survives_faults(2, 1, 60);
}

#[test]
#[ignore = "takes 20 minutes; run by the twenty-second part of test-full"]
fn six_nodes_stay_coherent_under_faults() {
    survives_faults(4, 2, 20 * 60);
}
