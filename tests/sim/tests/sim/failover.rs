//! The real shard set and frontend on replicated shards, while owners crash, pause and are cut off. Clients
//! repeat each request with its identity until an owner answers: it must take effect exactly once.
#[allow(dead_code, reason = "shared with the tests of the metadata crate")]
#[path = "../../../../fs-core/metadata/tests/metadata/replicas/network.rs"]
pub(crate) mod network;
#[allow(dead_code, reason = "shared with the tests of the metadata crate")]
#[path = "../../../../fs-core/metadata/tests/metadata/replicas/cluster.rs"]
mod nodes;
mod owner;
mod script;
pub(crate) mod sessions;

use env::{Random, SeededRandom};
use network::Faults;
use nodes::{Cluster, Pause};
use owner::{SHARDS, World};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const VOTERS: [u64; 3] = [1, 2, 3];

/// Faults in one simulation. Each is aimed at the owner.
const FAULTS: usize = 5;

fn start(cluster: &mut Cluster, world: &Arc<Mutex<World>>, voter: u64, fresh: bool) {
    cluster.start(voter, fresh).unwrap();
    cluster.spawn(voter, owner::serve(voter, cluster.set(voter), world.clone()));
}

fn simulate(seed: u64) {
    let random = SeededRandom::new(seed);
    let mut cluster = Cluster::new(seed, 3, SHARDS, owner::configs);
    let world = Arc::new(Mutex::new(World::new(seed)));
    cluster.network.lock().faults = Faults { delay_max_ms: 20, loss_percent: 0, duplicate_percent: 5 };
    VOTERS.into_iter().for_each(|voter| start(&mut cluster, &world, voter, true));
    let until_progress = |cluster: &mut Cluster| {
        let goal = world.lock().completed() + 4 + random.below(8);
        let is_reached = cluster.until(|_| world.lock().completed() >= goal);
        assert!(is_reached, "seed {seed}: no progress; last error: {:?}", world.lock().last_error);
        cluster.wait(Duration::from_millis(random.below(200)));
    };
    for _ in 0..FAULTS {
        until_progress(&mut cluster);
        let owner = world.lock().owner.as_ref().unwrap().voter;
        let duration = Duration::from_millis(1500 + random.below(4000));
        match random.below(5) {
            0 => {
                cluster.crash(owner);
                cluster.wait(duration);
                start(&mut cluster, &world, owner, false);
            }
            1 => {
                VOTERS.into_iter().for_each(|voter| cluster.crash(voter));
                VOTERS.into_iter().for_each(|voter| start(&mut cluster, &world, voter, false));
            }
            2 => {
                cluster.isolate(owner);
                cluster.wait(duration);
                cluster.heal();
            }
            3 => {
                cluster.pause(owner, Some([Pause::Stop, Pause::Suspend][random.below(2) as usize]));
                cluster.wait(duration);
                cluster.pause(owner, None);
            }
            _ => world.lock().owner.as_ref().unwrap().tenure.end(),
        }
    }
    until_progress(&mut cluster);
    world.lock().is_finishing = true;
    assert!(cluster.until(|_| world.lock().is_finished()), "seed {seed}: the clients do not finish");
    let voter = world.lock().owner.as_ref().unwrap().voter;
    let problems = cluster.run(voter, owner::check(world.clone()));
    assert!(problems.is_empty(), "seed {seed}: {problems:#?}");
    assert!(world.lock().epoch > 1, "seed {seed}: the owner never changed");
}

#[test]
fn every_request_takes_effect_once_across_fail_overs() {
    (0..4).for_each(simulate);
}

/// `PLEXUS_SEEDS` is their number.
#[test]
#[ignore = "run by the long run further-seeds"]
fn further_seeds() {
    let count = std::env::var("PLEXUS_SEEDS").map_or(100, |count| count.parse().unwrap());
    (4..4 + count).for_each(simulate);
}
