//! The simulation of whole nodes: the control plane, repair and erasure coding that ship, on simulated disks and a
//! simulated network. Nodes are away for longer than `replace_after` and return at any moment, and at most P lose
//! their disks. Once the others are back, every file must be readable.

mod crossing;
mod daemon;
mod faults;
mod machine;
mod site;
mod workload;

use crate::replay;
use env::{Random, SeededRandom};

fn pick<T: Copy>(random: &SeededRandom, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

fn simulate(seed: u64) {
    faults::run(seed, None);
}

#[test]
fn all_data_are_readable_once_the_nodes_are_back() {
    replay::check(1..4, simulate);
}

#[test]
fn a_seed_replays() {
    replay::check_replay(0..1, simulate);
}

#[test]
fn erasing_a_drive_on_its_return_is_found() {
    assert!(replay::finds(workload::UNREADABLE, 145, |seed| faults::run(
        seed,
        Some(faults::Bug::EraseOnReturn)
    )));
}

#[test]
fn a_change_between_owners_is_applied_once() {
    replay::check(0..1, crossing::run);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_crossings() {
    replay::check(replay::chosen_seeds(1000), crossing::run);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_seeds() {
    replay::check(replay::chosen_seeds(1000), simulate);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_replays() {
    replay::check_replay(replay::chosen_seeds(100), simulate);
}
