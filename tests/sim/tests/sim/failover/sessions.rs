//! The cluster simulation: real client sessions on a simulated network, against the real owner on replicated
//! shards. Three nodes run a voter and a head session each, and a fourth machine runs a mount.

mod faults;
mod history;
mod machines;
pub(crate) mod streams;
mod workload;

use crate::failover::owner::Owner;
use crate::replay;
use faults::Simulation;
use history::History;
use metadata::sim::ReplicationBug;
use sim::parts::{Life, MemoryStripes};
use std::collections::BTreeSet;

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

fn simulate_with(seed: u64, bug: Option<ReplicationBug>) {
    let (History { violations, written, reads, drops, .. }, tenures) = Simulation::new(seed, bug).run();
    replay::note(format_args!(
        "{tenures} tenures, {written} writes, {reads} blocks read, {drops} sessions dropped"
    ));
    assert_eq!(violations, []);
}

fn simulate(seed: u64) {
    simulate_with(seed, None);
}

#[test]
fn clients_keep_what_was_acknowledged() {
    replay::check(0..4, simulate);
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn chosen_seeds() {
    replay::check(replay::chosen_seeds(0..1000), simulate);
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn chosen_replays() {
    replay::check_replay(replay::chosen_seeds(0..100), simulate);
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn a_quorum_that_counts_an_absent_voter_is_found() {
    assert!(replay::finds("VIOLATION Stale", 75, |seed| simulate_with(seed, Some(ReplicationBug::Quorum))));
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn a_missing_fence_is_found() {
    assert!(replay::finds("VIOLATION Unfenced", 7, |seed| simulate_with(
        seed,
        Some(ReplicationBug::Fencing)
    )));
}

#[test]
#[ignore = "run by the long run replication-seeds"]
fn a_lease_that_is_too_long_is_found() {
    assert!(replay::finds("VIOLATION Stale", 110, |seed| simulate_with(seed, Some(ReplicationBug::Lease))));
}
