//! Seeded simulations of a cluster under faults, and the planted bugs that they must find.

use crate::replicas::faults::Simulation;
use crate::replicas::history::Violation;
use metadata::sim::ReplicationBug;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Once;

thread_local! {
    /// A runtime swallows the panics of its tasks, such as openraft's assertions.
    static PANICS: Cell<u64> = const { Cell::new(0) };
}

fn count_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.set(PANICS.get() + 1);
            print(panic);
        }));
    });
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|number| number.parse().unwrap())
}

fn check(seeds: Range<u64>) {
    check_with(Simulation::new, seeds);
}

/// Returns how many tenures the groups other than 0 have had.
fn check_with(simulation: fn(u64, Option<ReplicationBug>) -> Simulation, seeds: Range<u64>) -> usize {
    let mut split_off = 0;
    count_panics();
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_env("PLEXUS_TRACE") {
        // Another test may have set it.
        let _ = tracing_subscriber::fmt().with_env_filter(filter).without_time().try_init();
    }
    let (mut failed, mut totals) = (Vec::new(), (0, 0, 0));
    for seed in seeds.clone() {
        let mut simulation = simulation(seed, None);
        let history = simulation.run();
        split_off += simulation.split_off_tenures();
        totals =
            (totals.0 + history.owners.len(), totals.1 + history.acknowledged(), totals.2 + history.reads);
        if PANICS.replace(0) > 0 || !history.violations.is_empty() {
            eprintln!("{}\nseed {seed}: {:#?}", simulation.events.join("\n"), history.violations);
            failed.push(seed);
        }
    }
    println!("seeds {seeds:?}: {} tenures, {} commands, {} reads", totals.0, totals.1, totals.2);
    assert_eq!(failed, [0; 0], "replay one with PLEXUS_SEED and the test chosen_seeds");
    split_off
}

#[test]
fn seeds_0_to_4() {
    check(0..5);
}

#[test]
#[ignore = "run by the long run slow"]
fn seeds_5_to_9() {
    check(5..10);
}

#[test]
#[ignore = "run by the long run slow"]
fn seeds_10_to_14() {
    check(10..15);
}

#[test]
#[ignore = "run by the long run slow"]
fn seeds_15_to_19() {
    check(15..20);
}

#[test]
fn groups_of_seeds_0_to_5() {
    assert!(check_with(Simulation::with_groups, 0..6) >= 6);
}

/// `PLEXUS_SEED` is the first and `PLEXUS_SEEDS` their number; by default, the 1,000 after the ordinary ones.
#[test]
#[ignore = "run by the long run replication-seeds"]
fn chosen_seeds() {
    let first = number("PLEXUS_SEED");
    let count = number("PLEXUS_SEEDS").unwrap_or(if first.is_some() { 1 } else { 1000 });
    check(first.unwrap_or(20)..first.unwrap_or(20) + count);
}

/// As [`chosen_seeds`].
#[test]
#[ignore = "run by the long run replication-seeds"]
fn chosen_seeds_with_groups() {
    let first = number("PLEXUS_SEED");
    let count = number("PLEXUS_SEEDS").unwrap_or(if first.is_some() { 1 } else { 1000 });
    let split_off = check_with(Simulation::with_groups, first.unwrap_or(6)..first.unwrap_or(6) + count);
    println!("{split_off} tenures of further groups");
}

#[test]
fn a_seed_replays() {
    let run = |seed| Simulation::new(seed, None).run();
    let differing: Vec<u64> =
        (0..number("PLEXUS_SEEDS").unwrap_or(2)).filter(|it| run(*it) != run(*it)).collect();
    assert_eq!(differing, [0; 0]);
}

/// Tries 100 seeds. Starting with one that is known to find the bug only saves time.
fn is_found(bug: ReplicationBug, violation: Violation, first: u64) -> bool {
    let finds = |seed: &u64| Simulation::new(*seed, Some(bug)).run().violations.contains_key(&violation);
    (first..first + 100).find(finds).inspect(|seed| println!("seed {seed} finds {bug:?}")).is_some()
}

#[test]
fn a_quorum_that_counts_an_absent_voter_is_found() {
    assert!(is_found(ReplicationBug::Quorum, Violation::Lost, 1));
}

#[test]
fn a_missing_fence_is_found() {
    assert!(is_found(ReplicationBug::Fencing, Violation::Unfenced, 0));
}

#[test]
fn a_lease_that_is_too_long_is_found() {
    assert!(is_found(ReplicationBug::Lease, Violation::StaleRead, 15));
}
