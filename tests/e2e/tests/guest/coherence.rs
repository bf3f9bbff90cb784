//! All doors see one truth.

use harness::{ClusterPlan, Coherence, CoherenceReport};
use std::time::Duration;

#[test]
#[ignore = "run by the long run slow"]
fn all_doors_see_one_truth() {
    let report = Coherence::plexus(1, 4000).run().unwrap_or_else(|error| panic!("{error}"));
    let least = report.operations.values().copied().min().unwrap_or_default();
    assert!(report.operations.len() == 4 && least > 100, "{report:?} is too little to mean anything");
    assert_eq!((report.unknown, report.undecided), (0, 0));
}

#[test]
fn three_nodes_stay_coherent_under_faults() {
    // It goes on until a node has been killed, cut off and stopped.
    let plan = ClusterPlan { data: 2, parity: 1, duration: Duration::from_secs(30) };
    let mut plan = Coherence::cluster(1, plan);
    plan.options.configuration = "drive_size = \"256M\"".to_owned();
    let report = plan.run().unwrap_or_else(|error| panic!("{error}"));
    println!("{report:?}");
    let least = report.operations.values().copied().min().unwrap_or_default();
    assert!(report.operations.len() == 4 && least > 0, "too few operations: {report:?}");
    assert!(report.faults.len() >= 3, "too few faults: {report:?}");
    assert_eq!((report.unknown, report.undecided), (0, 0));
}

#[test]
#[ignore = "takes 20 minutes; run by the long run cluster-faults"]
fn six_nodes_stay_coherent_under_faults() {
    let plan = ClusterPlan { data: 4, parity: 2, duration: Duration::from_secs(20 * 60) };
    let report = with_cifs(Coherence::cluster(1, plan));
    assert!(report.operations.len() == 6 && report.operations.values().all(|count| *count > 0), "{report:?}");
    for fault in ["node killed", "node stopped", "node cut off", "node cut off one way", "drive rebuilt"] {
        assert!(report.faults.contains_key(fault), "{fault}: {report:?}");
    }
    assert_eq!(report.unknown, 0);
}

#[test]
#[ignore = "needs PLEXUS_OLD_PROGRAMS; run by the long run upgrade"]
fn one_node_grows_to_seven_heals_and_is_upgraded_under_load() {
    let old =
        std::env::var_os("PLEXUS_OLD_PROGRAMS").unwrap_or_else(|| panic!("PLEXUS_OLD_PROGRAMS is not set"));
    let mut plan = Coherence::cluster(1, ClusterPlan { data: 4, parity: 2, duration: Duration::ZERO });
    (plan.grown_from, plan.cifs, plan.s3) = (Some(old.into()), true, true);
    // One mount runs the earlier release throughout, which has the faults that these workers find.
    plan.cache_workers.clear();
    plan.options.configuration = "drive_size = \"256M\"".to_owned();
    let report = plan.run().unwrap_or_else(|error| panic!("{error}"));
    println!("{report:?}");
    assert!(report.operations.len() == 6 && report.operations.values().all(|count| *count > 0), "{report:?}");
    assert_eq!(report.faults.get("upgrade finished"), Some(&1));
    assert_eq!((report.unknown, report.undecided), (0, 0));
}

/// Runs `plan` with workers for cifs and S3. Most operations of cifs must succeed.
fn with_cifs(plan: Coherence) -> CoherenceReport {
    let report = Coherence { cifs: true, s3: true, ..plan }.run().unwrap_or_else(|error| panic!("{error}"));
    println!("{report:?}");
    let done = report.operations.get("cifs").copied().unwrap_or_default();
    assert!(done > 100 && report.interrupted < done / 10, "too few operations of cifs: {report:?}");
    assert!(report.operations.get("s3").is_some_and(|done| *done > 100), "{report:?}");
    assert_eq!(report.undecided, 0);
    report
}

#[test]
#[ignore = "run by the long run cifs-coherence"]
fn cifs_is_coherent_with_fuse_and_nfs() {
    with_cifs(Coherence::plexus(1, 10_000));
}

#[test]
#[ignore = "run by the long run cifs-coherence"]
fn cifs_is_coherent_under_faults() {
    with_cifs(Coherence { faults: true, ..Coherence::plexus(1, 20_000) });
}

#[test]
#[ignore = "run by the long run cifs-coherence"]
fn cifs_is_coherent_on_three_nodes_under_faults() {
    with_cifs(Coherence::cluster(1, ClusterPlan { data: 2, parity: 1, duration: Duration::from_secs(90) }));
}
