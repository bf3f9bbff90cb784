//! Voters on simulated drives. Each has a runtime with a paused clock of its own, and all are advanced in
//! small steps on one thread: a crash drops a runtime, a pause skips it, and drift scales its steps.
//!
//! The fail-over simulation in `tests/sim` includes this file and `network.rs`.

use super::network::{Endpoint, Network};
use drive::log::sim::SimLog;
use drive::log::{DriveLog, LogOptions};
use drive::map::DriveMap;
use drive::map::sim::SimMaps;
use env::sim::SimClock;
use env::{Clock, Random, SeededRandom, Workers};
use futures_util::FutureExt;
use metadata::sim::{ReplicationBug, open_replica_set};
use metadata::{Grouping, MetadataError, ReplicaSet, ReplicaSetConfig, ShardConfig, Tenure};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use types::Time;

/// The runtime's time plus an offset, which grows while the machine is suspended.
struct BootClock {
    running: SimClock,
    offset: Mutex<Duration>,
}

impl Clock for BootClock {
    fn now(&self) -> Time {
        self.running.now()
    }

    fn monotonic(&self) -> Duration {
        self.running.monotonic() + *self.offset.lock()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pause {
    /// The process does not run, and its timers are overdue afterwards.
    Stop,
    /// Its timers stand still too. Only the boot clock goes on.
    Suspend,
}

/// One run of a voter.
struct Process {
    runtime: Runtime,
    clock: Arc<BootClock>,
    /// How far the runtime's clock should be.
    now: Instant,
    pause: Option<Pause>,
    was_stopped: bool,
}

#[derive(Clone)]
pub(crate) struct Drive {
    pub(crate) log: SimLog,
    pub(crate) stores: SimMaps,
    pub(crate) random: Arc<SeededRandom>,
}

impl Drive {
    pub(crate) fn new(seed: u64) -> Drive {
        let random = Arc::new(SeededRandom::new(seed));
        Drive { log: SimLog::new(random.clone()), stores: SimMaps::new(random.clone()), random }
    }
}

/// Configures the shards of a voter, given its id and their number.
pub(crate) type Configs = fn(u64, u16, (&DriveLog, &DriveMap), &Workers) -> Vec<ShardConfig>;

pub(crate) struct Cluster {
    configs: Configs,
    pub(crate) shards: u16,
    pub(crate) founders: Vec<u64>,
    pub(crate) bug: Option<ReplicationBug>,
    pub(crate) network: Arc<Mutex<Network>>,
    pub(crate) drives: BTreeMap<u64, Drive>,
    /// What each voter has stored, if not the default.
    pub(crate) groupings: BTreeMap<u64, Grouping>,
    /// The rate of each voter's clock in percent, if not 100.
    pub(crate) rates: BTreeMap<u64, u32>,
    pub(crate) step: Duration,
    pub(crate) elapsed: Duration,
    random: SeededRandom,
    processes: BTreeMap<u64, Process>,
}

impl Cluster {
    /// A cluster whose voters 1 to `founders` are not started yet.
    pub(crate) fn new(seed: u64, founders: u64, shards: u16, configs: Configs) -> Cluster {
        Cluster {
            configs,
            shards,
            founders: (1..=founders).collect(),
            bug: None,
            network: Arc::new(Mutex::new(Network { seed, ..Network::default() })),
            drives: BTreeMap::new(),
            groupings: BTreeMap::new(),
            rates: BTreeMap::new(),
            step: Duration::from_millis(5),
            elapsed: Duration::ZERO,
            random: SeededRandom::new(seed),
            processes: BTreeMap::new(),
        }
    }

    /// Starts a process that is opening `voter`.
    pub(crate) fn launch(&mut self, voter: u64, fresh: bool) -> JoinHandle<Result<(), MetadataError>> {
        let drive = self.drives.entry(voter).or_insert_with(|| Drive::new(self.random.next())).clone();
        // Timers and other nodes' wake-ups come in only when no task is ready, never between two tasks
        // whose order tokio has chosen at random.
        let mut builder = Builder::new_current_thread();
        builder.event_interval(u32::MAX).global_queue_interval(u32::MAX);
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let entered = runtime.enter();
        let offset = Mutex::new(Duration::from_secs(self.random.below(1_000_000)));
        let clock = Arc::new(BootClock { running: SimClock::new(), offset });
        let workers = env::sim::workers(drive.random.clone());
        let (log, stores) =
            (drive.log.open(LogOptions::default(), &workers).unwrap(), drive.stores.open().unwrap());
        let config = ReplicaSetConfig {
            shards: (self.configs)(voter, self.shards, (&log, &stores), &workers),
            fresh,
            founders: self.founders.clone(),
            grouping: self.groupings.get(&voter).cloned().unwrap_or_default(),
            transport: Arc::new(Endpoint { voter, network: self.network.clone() }),
        };
        let (open, network) = (open_replica_set(config, clock.clone(), self.bug), self.network.clone());
        let opening = runtime.spawn(async move {
            let set = open.await?;
            network.lock().listeners.insert(voter, (tokio::runtime::Handle::current(), set));
            Ok(())
        });
        let now = Instant::now();
        drop(entered);
        let process = Process { runtime, clock, now, pause: None, was_stopped: false };
        assert!(self.processes.insert(voter, process).is_none());
        opening
    }

    pub(crate) fn start(&mut self, voter: u64, fresh: bool) -> Result<(), MetadataError> {
        let opening = self.launch(voter, fresh);
        self.finish(opening).inspect_err(|_| self.crash(voter))
    }

    /// Cuts the power of `voter`.
    pub(crate) fn crash(&mut self, voter: u64) {
        let drive = &self.drives[&voter];
        drive.log.cut_power(self.random.below(2) == 0);
        drive.stores.cut_power();
        let listener = self.network.lock().listeners.remove(&voter);
        // In an order that replays, unlike that in which a runtime drops its tasks.
        self.network.lock().calls.retain(|(to, _, _), _| *to != voter);
        drop((self.processes.remove(&voter), listener));
    }

    /// Closes `voter` in order.
    pub(crate) fn close(&mut self, voter: u64) -> Result<(), MetadataError> {
        let set = self.set(voter);
        let closed = self.run(voter, async move { set.close().await });
        self.crash(voter);
        closed
    }

    pub(crate) fn pause(&mut self, voter: u64, pause: Option<Pause>) {
        self.processes.get_mut(&voter).unwrap().pause = pause;
    }

    /// Cuts `voter` off in both directions.
    pub(crate) fn isolate(&self, voter: u64) {
        self.network
            .lock()
            .cut
            .extend(self.drives.keys().flat_map(|other| [(voter, *other), (*other, voter)]));
    }

    pub(crate) fn heal(&self) {
        let mut network = self.network.lock();
        network.cut.clear();
        network.cut_bulk.clear();
    }

    pub(crate) fn running(&self) -> Vec<u64> {
        self.processes.keys().copied().collect()
    }

    pub(crate) fn set(&self, voter: u64) -> ReplicaSet {
        self.network.lock().listeners[&voter].1.clone()
    }

    /// Lets one step pass.
    pub(crate) fn tick(&mut self) {
        self.elapsed += self.step;
        self.network.lock().now = self.elapsed;
        for (voter, process) in &mut self.processes {
            let step = self.step * self.rates.get(voter).copied().unwrap_or(100) / 100;
            if process.pause == Some(Pause::Suspend) {
                *process.clock.offset.lock() += step;
                continue;
            }
            process.now += step;
            let is_stopped = process.pause.is_some();
            let (now, was_stopped) = (process.now, std::mem::replace(&mut process.was_stopped, is_stopped));
            if !is_stopped {
                process.runtime.block_on(async {
                    if was_stopped {
                        tokio::time::advance(now.saturating_duration_since(Instant::now())).await;
                    }
                    tokio::time::sleep_until(now).await;
                });
            }
        }
    }

    pub(crate) fn wait(&mut self, duration: Duration) {
        let end = self.elapsed + duration;
        while self.elapsed < end {
            self.tick();
        }
    }

    /// Lets time pass until `is_done`, for at most two minutes. Returns whether it is.
    pub(crate) fn until(&mut self, mut is_done: impl FnMut(&Cluster) -> bool) -> bool {
        let end = self.elapsed + Duration::from_secs(120);
        while !is_done(self) {
            if self.elapsed > end {
                return false;
            }
            self.tick();
        }
        true
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        voter: u64,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.processes[&voter].runtime.spawn(work)
    }

    #[track_caller]
    pub(crate) fn finish<T>(&mut self, task: JoinHandle<T>) -> T {
        assert!(self.until(|_| task.is_finished()), "a task does not finish");
        task.now_or_never().unwrap().unwrap()
    }

    #[track_caller]
    pub(crate) fn run<T: Send + 'static>(
        &mut self,
        voter: u64,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let task = self.spawn(voter, work);
        self.finish(task)
    }

    /// Calls `look` with the clock of `voter`, without letting time pass.
    pub(crate) fn at<T>(&self, voter: u64, look: impl FnOnce() -> T) -> T {
        let _entered = self.processes[&voter].runtime.enter();
        look()
    }

    /// The first tenure that one of `voters` gets.
    #[track_caller]
    pub(crate) fn tenure_among(&mut self, voters: &[u64]) -> (u64, Tenure) {
        self.tenure_of(0, voters)
    }

    /// The same for any group.
    #[track_caller]
    pub(crate) fn tenure_of(&mut self, group: usize, voters: &[u64]) -> (u64, Tenure) {
        let ask = |voter: &u64| {
            let set = self.set(*voter);
            (*voter, self.spawn(*voter, async move { set.tenure(group).await.unwrap() }))
        };
        let mut asked: Vec<_> = voters.iter().map(ask).collect();
        assert!(self.until(|_| asked.iter().any(|(_, task)| task.is_finished())), "no voter gets a tenure");
        let (voter, task) = asked.remove(asked.iter().position(|(_, task)| task.is_finished()).unwrap());
        asked.iter().for_each(|(_, task)| task.abort());
        (voter, self.finish(task))
    }

    #[track_caller]
    pub(crate) fn tenure(&mut self) -> (u64, Tenure) {
        self.tenure_among(&self.running())
    }
}

impl Drop for Cluster {
    /// The network and the replica sets refer to each other.
    fn drop(&mut self) {
        self.running().into_iter().for_each(|voter| self.crash(voter));
    }
}
