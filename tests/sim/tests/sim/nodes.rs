//! The simulation of whole nodes: the control plane, repair and erasure coding that ship, on simulated disks and a
//! simulated network. Nodes are away for longer than `replace_after` and return at any moment, and at most P lose
//! their disks. Once the others are back, every file must be readable.

mod aged;
mod check;
mod crossing;
mod daemon;
mod faults;
mod features;
mod isolation;
mod machine;
mod site;
mod suspension;
mod voters;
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
    assert!(replay::finds(workload::UNREADABLE, 1, |seed| faults::run(
        seed,
        Some(faults::Bug::EraseOnReturn)
    )));
}

#[test]
fn aged_drives_take_large_writes_and_the_data_of_a_node() {
    replay::check(0..1, aged::run);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_aged_drives() {
    replay::check(replay::chosen_seeds(0..50), aged::run);
}

#[test]
fn a_change_between_owners_is_applied_once() {
    // The owner of the file that a rename replaces loses power, at about the time of the commit.
    let seed = 100 * 9 + 6;
    replay::check(seed..seed + 1, crossing::sweep);
}

#[test]
fn the_first_of_eight_owners_dies_and_the_others_go_on() {
    replay::check(0..1, isolation::kill_one_of_eight);
}

#[test]
fn a_client_that_is_cut_from_one_owner_goes_on_at_the_others() {
    replay::check(1..2, isolation::cut_a_client_from_one_of_four);
}

#[test]
fn an_owner_that_reaches_too_few_drives_hands_its_shards_on() {
    replay::check(0..2, isolation::cut_an_owner_from_drives);
}

#[test]
fn an_owner_that_winds_down_fences_no_session() {
    replay::check(0..1, isolation::recall_while_winding_down);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn a_dead_mount_delays_only_a_group_that_fails_over() {
    replay::check(0..1, isolation::lose_a_mount);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_kills_of_one_owner() {
    replay::check(replay::chosen_seeds(0..32), isolation::kill_one_of_eight);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_cuts_of_a_client() {
    replay::check(replay::chosen_seeds(0..16), isolation::cut_a_client_from_one_of_four);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn an_idle_node_among_64_sends_as_much_as_among_8() {
    let [few, many] = [8, 64].map(|nodes| {
        let replay::Outcome { has_passed, output } = replay::run(nodes, isolation::count_idle_traffic);
        assert!(has_passed, "{output}");
        output
            .lines()
            .find_map(|line| line.split_once(isolation::IDLE_SEGMENTS)?.1.parse::<u64>().ok())
            .unwrap()
    });
    assert!(many <= few * 11 / 10, "{few} segments among 8 nodes, {many} among 64");
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_steps_of_each_change() {
    replay::check(replay::chosen_seeds(0..crossing::SWEEP_SEEDS), crossing::sweep);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_crossings() {
    replay::check(replay::chosen_seeds(0..300), crossing::run);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_seeds() {
    replay::check(replay::chosen_seeds(0..300), simulate);
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn chosen_replays() {
    replay::check_replay(replay::chosen_seeds(0..20), simulate);
}
