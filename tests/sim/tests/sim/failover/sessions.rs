//! The cluster simulation: real client sessions on a simulated network, against the real owner on replicated
//! shards. Three nodes run a voter and a head session each, and a fourth machine runs a mount.

mod faults;
mod history;
mod machines;
mod streams;
mod workload;

use crate::failover::owner::Owner;
use faults::Simulation;
use history::{History, Violation};
use metadata::sim::ReplicationBug;
use sim::parts::{Life, MemoryStripes};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Once;

const MOUNT: u64 = 4;
const MACHINES: [u64; 4] = [1, 2, 3, MOUNT];

/// What outlives the machines.
pub(crate) struct World {
    seed: u64,
    history: History,
    stripes: MemoryStripes,
    /// Ended by the next owner, as its epoch fences the drives.
    stripe_access: Life,
    /// The stored list of sessions.
    sessions: Option<String>,
    epoch: u32,
    owner: Option<Owner>,
    is_finishing: bool,
    /// The machines whose clients have finished.
    finished: BTreeSet<u64>,
}

thread_local! {
    /// A runtime swallows the panics of its tasks.
    static PANICS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the history and the number of tenures.
fn simulate(seed: u64, bug: Option<ReplicationBug>) -> (History, u32) {
    static SETUP: Once = Once::new();
    SETUP.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.set(PANICS.get() + 1);
            print(panic);
        }));
        if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
            tracing_subscriber::fmt().with_env_filter(filter).without_time().with_test_writer().init();
        }
    });
    let (mut history, tenures) = Simulation::new(seed, bug).run();
    if PANICS.replace(0) > 0 {
        history.report(Violation::Panic, "a task has panicked".to_owned());
    }
    (history, tenures)
}

fn check(seeds: Range<u64>) {
    let (mut failed, mut tenures, mut writes, mut reads, mut drops) = (Vec::new(), 0, 0, 0, 0);
    for seed in seeds.clone() {
        println!("seed {seed}");
        let (history, count) = simulate(seed, None);
        (tenures, writes) = (tenures + count, writes + history.written);
        (reads, drops) = (reads + history.reads, drops + history.drops);
        if !history.violations.is_empty() {
            println!("seed {seed}:\n{}", history.log.join("\n"));
            failed.push(seed);
        }
    }
    println!(
        "seeds {seeds:?}: {tenures} tenures, {writes} writes, {reads} blocks read, {drops} sessions dropped"
    );
    assert_eq!(failed, [0; 0], "run one with PLEXUS_SEED and the test chosen_seeds");
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|number| number.parse().unwrap())
}

#[test]
fn clients_keep_what_was_acknowledged() {
    check(0..4);
}

/// `PLEXUS_SEED` is the first and `PLEXUS_SEEDS` their number; by default, the first 1,000.
#[test]
#[ignore = "run by the long run replication-seeds"]
fn chosen_seeds() {
    let first = number("PLEXUS_SEED");
    let count = number("PLEXUS_SEEDS").unwrap_or(if first.is_some() { 1 } else { 1000 });
    check(first.unwrap_or(0)..first.unwrap_or(0) + count);
}

/// Tries 200 seeds. Starting with one that is known to find the bug only saves time.
fn is_found(bug: ReplicationBug, violation: Violation, first: u64) -> bool {
    let first = number("PLEXUS_SEED").unwrap_or(first);
    (first..first + 200).any(|seed| {
        let violations = simulate(seed, Some(bug)).0.violations;
        violations.first().inspect(|found| println!("seed {seed} finds {bug:?}: {found:?}"));
        violations.iter().any(|(found, _)| *found == violation)
    })
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn a_quorum_that_counts_an_absent_voter_is_found() {
    assert!(is_found(ReplicationBug::Quorum, Violation::Stale, 60));
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn a_missing_fence_is_found() {
    assert!(is_found(ReplicationBug::Fencing, Violation::Unfenced, 7));
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn a_lease_that_is_too_long_is_found() {
    assert!(is_found(ReplicationBug::Lease, Violation::Stale, 22));
}
