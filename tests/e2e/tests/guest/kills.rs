//! The daemon is killed under clients at both doors, and they notice nothing but a pause.

use harness::Kills;

fn survive_kills(rounds: u32) {
    let report = Kills::plexus(rounds, 3).run().unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(report.rounds, rounds);
    assert!(report.steps > 50 * u64::from(rounds), "{report:?} is too little to mean anything");
}

#[test]
fn no_client_notices_more_than_a_pause() {
    survive_kills(4);
}

#[test]
#[ignore = "run by the long run slow"]
fn no_client_notices_more_than_a_pause_in_twenty_kills() {
    survive_kills(20);
}
