//! What runs on each simulated node: it takes tenures, writes, reads and keeps the membership as wanted.

use crate::replicas::history::{History, Violation};
use crate::replicas::journal::{append, length, read};
use env::{Random, SeededRandom};
use futures_util::FutureExt;
use metadata::{Grouping, MetadataError, ReplicaSet, Tenure};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::ShardId;

/// The state that the nodes share with the simulation.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) history: History,
    pub(crate) wanted: Vec<u64>,
    /// The shards whose membership is `wanted`.
    pub(crate) settled: BTreeSet<u16>,
    /// The voters that have opened at least once.
    pub(crate) has_run: BTreeSet<u64>,
    /// Clients submit nothing more, and owners keep their tenure.
    pub(crate) is_quiet: bool,
    /// The newest generation, which the voters learn of one by one.
    pub(crate) grouping: Grouping,
    /// How many tenures the groups other than 0 have had.
    pub(crate) split_off_tenures: usize,
    /// Of group 0.
    pub(crate) latest: Option<(u64, Tenure)>,
}

#[derive(Clone)]
struct Client {
    world: Arc<Mutex<World>>,
    tenure: Tenure,
    number: usize,
    /// Those that this voter leads.
    shards: Vec<u16>,
}

async fn think(random: &SeededRandom, max_ms: u64) {
    sleep(Duration::from_millis(1 + random.below(max_ms))).await;
}

pub(crate) async fn serve(
    voter: u64,
    set: ReplicaSet,
    group: usize,
    shards: u16,
    world: Arc<Mutex<World>>,
    seed: u64,
) {
    let random = SeededRandom::new(seed);
    loop {
        let tenure = match set.tenure(group).await {
            Ok(tenure) => tenure,
            Err(MetadataError::Closed) => return,
            Err(error) => {
                return world.lock().history.report(Violation::Stopped, format!("{voter}: {error}"));
            }
        };
        let shards: Vec<u16> = (0..shards).filter(|shard| tenure.member(ShardId(*shard)).is_some()).collect();
        let Ok(number) = record(voter, &tenure, &shards, &world) else { continue };
        let client = Client { world: world.clone(), tenure: tenure.clone(), number, shards };
        for _ in 0..3 {
            tokio::spawn(client.clone().write(SeededRandom::new(random.next())));
        }
        tokio::spawn(client.clone().read(SeededRandom::new(random.next())));
        tokio::spawn(client.keep_membership());
        // Now and then the owner starts over while commands are in flight.
        while timeout(Duration::from_millis(random.below(20_000)), tenure.ended()).await.is_err() {
            if !world.lock().is_quiet {
                break;
            }
        }
    }
}

/// Records a new tenure, and returns its number.
fn record(voter: u64, tenure: &Tenure, shards: &[u16], world: &Mutex<World>) -> Result<usize, MetadataError> {
    let journals = shards.iter().map(|shard| read(tenure, *shard).map(|journal| (*shard, journal)));
    let journals = journals.collect::<Result<BTreeMap<_, _>, _>>()?;
    let mut world = world.lock();
    match tenure.group() {
        0 => world.latest = Some((voter, tenure.clone())),
        _ => world.split_off_tenures += 1,
    }
    Ok(world.history.begin(voter, &journals))
}

impl Client {
    fn pick_shard(&self, random: &SeededRandom) -> u16 {
        self.shards[random.below(self.shards.len() as u64) as usize]
    }

    fn has_ended(&self) -> bool {
        self.tenure.ended().now_or_never().is_some()
    }

    /// Goes on for a while after the tenure has ended, as a straggler would.
    async fn write(self, random: SeededRandom) {
        let mut late_attempts = 0;
        while late_attempts < 10 && !self.world.lock().is_quiet {
            let (shard, had_ended) = (self.pick_shard(&random), self.has_ended());
            late_attempts += u32::from(had_ended);
            let value = self.world.lock().history.submit(self.number);
            if let Ok(length) = append(&self.tenure, shard, value).await {
                let history = &mut self.world.lock().history;
                history.acknowledge(shard, value, length);
                if had_ended {
                    history.report(Violation::Unfenced, format!("{value} accepted after the end"));
                }
            }
            think(&random, 300).await;
        }
    }

    async fn read(self, random: SeededRandom) {
        while !self.has_ended() {
            let shard = self.pick_shard(&random);
            if let Ok(length) = length(&self.tenure, shard)
                && self.tenure.has_lease()
            {
                self.world.lock().history.read(self.number, shard, length);
            }
            think(&random, 60).await;
        }
    }

    async fn keep_membership(self) {
        while !self.has_ended() && self.world.lock().grouping.generation == self.tenure.generation() {
            let wanted = self.world.lock().wanted.clone();
            if self.tenure.set_voters(&wanted).await.is_ok() {
                let mut world = self.world.lock();
                if world.wanted == wanted {
                    world.settled.extend(&self.shards);
                }
            }
            sleep(Duration::from_millis(300)).await;
        }
    }
}
