//! What runs on each simulated node: it takes tenures, writes, reads and keeps the membership as wanted.

use crate::history::{History, Violation};
use crate::journal::{append, length, read};
use env::{Random, SeededRandom};
use futures_util::FutureExt;
use metadata::{MetadataError, ReplicaSet, Tenure};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The state that the nodes share with the simulation.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) history: History,
    pub(crate) wanted: Vec<u64>,
    /// `wanted` is the membership of all shards.
    pub(crate) is_settled: bool,
    /// The voters that have opened at least once.
    pub(crate) has_run: BTreeSet<u64>,
    /// Clients submit nothing more, and owners keep their tenure.
    pub(crate) is_quiet: bool,
    pub(crate) latest: Option<(u64, Tenure)>,
}

#[derive(Clone)]
struct Client {
    world: Arc<Mutex<World>>,
    tenure: Tenure,
    number: usize,
    shards: u16,
}

async fn think(random: &SeededRandom, max_ms: u64) {
    sleep(Duration::from_millis(1 + random.below(max_ms))).await;
}

pub(crate) async fn serve(voter: u64, set: ReplicaSet, shards: u16, world: Arc<Mutex<World>>, seed: u64) {
    let random = SeededRandom::new(seed);
    loop {
        let tenure = match set.tenure().await {
            Ok(tenure) => tenure,
            Err(MetadataError::Closed) => return,
            Err(error) => {
                return world.lock().history.report(Violation::Stopped, format!("{voter}: {error}"));
            }
        };
        let Ok(journals) = (0..shards).map(|shard| read(&tenure, shard)).collect::<Result<Vec<_>, _>>()
        else {
            continue;
        };
        let number = world.lock().history.begin(voter, &journals);
        world.lock().latest = Some((voter, tenure.clone()));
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

impl Client {
    fn has_ended(&self) -> bool {
        self.tenure.ended().now_or_never().is_some()
    }

    /// Goes on for a while after the tenure has ended, as a straggler would.
    async fn write(self, random: SeededRandom) {
        let mut late_attempts = 0;
        while late_attempts < 10 && !self.world.lock().is_quiet {
            let (shard, had_ended) = (random.below(self.shards.into()) as u16, self.has_ended());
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
            let shard = random.below(self.shards.into()) as u16;
            if let Ok(length) = length(&self.tenure, shard)
                && self.tenure.has_lease()
            {
                self.world.lock().history.read(self.number, shard, length);
            }
            think(&random, 60).await;
        }
    }

    async fn keep_membership(self) {
        while !self.has_ended() {
            let wanted = self.world.lock().wanted.clone();
            if self.tenure.set_voters(&wanted).await.is_ok() {
                let mut world = self.world.lock();
                world.is_settled |= world.wanted == wanted;
            }
            sleep(Duration::from_millis(300)).await;
        }
    }
}
