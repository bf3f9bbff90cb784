//! One simulation: faults from a seed, then repair and the final checks.

use super::history::{History, Violation};
use super::machines::{run_node, run_session};
use super::streams::Streams;
use super::{MACHINES, MOUNT, World};
use crate::failover::VOTERS;
use crate::failover::network::Faults;
use crate::failover::nodes::{Cluster, Pause};
use crate::failover::owner::{SHARDS, configs, fsck};
use env::{Random, SeededRandom};
use metadata::sim::ReplicationBug;
use parking_lot::Mutex;
use sim::parts::{Life, MemoryStripes};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const FAULTS: usize = 3;

#[derive(Debug)]
enum Repair {
    Restart(u64),
    Resume(u64),
    Reconnect(Vec<(u64, u64)>),
}

pub(crate) struct Simulation {
    cluster: Cluster,
    /// The machine of the mount, which has no voter.
    mount: Runtime,
    /// The time that the mount has yet to run for, as it is stopped.
    mount_lag: Duration,
    streams: Arc<Mutex<Streams>>,
    world: Arc<Mutex<World>>,
    random: SeededRandom,
    paused: BTreeSet<u64>,
    repairs: Vec<(Duration, Repair)>,
}

impl Simulation {
    pub(crate) fn new(seed: u64, bug: Option<ReplicationBug>) -> Simulation {
        let mut cluster = Cluster::new(seed, VOTERS.len() as u64, SHARDS, configs);
        (cluster.bug, cluster.step) = (bug, Duration::from_millis(20));
        let world = World {
            seed,
            history: History::default(),
            stripes: MemoryStripes::new(64 << 10),
            stripe_access: Life::default(),
            sessions: None,
            epoch: 0,
            owner: None,
            is_finishing: false,
            finished: BTreeSet::new(),
        };
        let mut builder = Builder::new_current_thread();
        builder.event_interval(u32::MAX).global_queue_interval(u32::MAX);
        Simulation {
            cluster,
            mount: builder.enable_time().start_paused(true).build().unwrap(),
            mount_lag: Duration::ZERO,
            streams: Arc::default(),
            world: Arc::new(Mutex::new(world)),
            random: SeededRandom::new(seed ^ 0x5eed),
            paused: BTreeSet::new(),
            repairs: Vec::new(),
        }
    }

    /// Returns the history and the number of tenures.
    pub(crate) fn run(mut self) -> (History, u32) {
        VOTERS.into_iter().for_each(|voter| self.start(voter, true));
        self.mount.spawn(run_session(MOUNT, self.world.clone(), self.streams.clone()));
        self.until("the start", |this| this.world.lock().history.files.len() == 2 + MACHINES.len());
        self.change_conditions();
        for number in 0..FAULTS {
            // Some faults overlap, or hit the recovery from the last.
            if number == 0 || self.random.below(3) > 0 {
                self.until_progress();
            }
            let at = self.cluster.elapsed + self.duration(&[300, 300, 3500]);
            self.until("the next fault", |this| this.cluster.elapsed >= at);
            self.inject();
        }
        self.until_progress();
        self.cluster.network.lock().faults = Faults::default();
        self.world.lock().is_finishing = true;
        if self.until("the clients' end", |this| this.world.lock().finished.len() == MACHINES.len()) {
            self.check_stores();
        }
        // The owner and the listeners refer to the world, and the world to them.
        let (history, epoch, _owner) = {
            let mut world = self.world.lock();
            (std::mem::take(&mut world.history), world.epoch, world.owner.take())
        };
        let _listeners = std::mem::take(&mut *self.streams.lock());
        (history, epoch)
    }

    fn check_stores(&mut self) {
        let (owner, stripes) = {
            let world = self.world.lock();
            (world.owner.clone().unwrap(), world.stripes.clone())
        };
        for damage in self.cluster.run(owner.voter, async move { fsck(&owner, &stripes).await }) {
            self.world.lock().history.report(Violation::Fsck, damage);
        }
    }

    /// Waits until all faults are repaired and the clients write again.
    fn until_progress(&mut self) {
        self.until("the repairs", |this| this.repairs.is_empty());
        let goal = self.world.lock().history.written + 4;
        self.until("progress", |this| this.world.lock().history.written >= goal);
    }

    /// Lets time pass until `is_done`, and returns whether it is. Stops at the first violation.
    fn until(&mut self, what: &str, is_done: impl Fn(&Simulation) -> bool) -> bool {
        let end = self.cluster.elapsed + Duration::from_secs(90);
        while self.world.lock().history.violations.is_empty() {
            if is_done(self) {
                return true;
            }
            if self.cluster.elapsed > end {
                let mut world = self.world.lock();
                let details = format!("no end of the wait for {what}; finished: {:?}", world.finished);
                world.history.report(Violation::Stuck, details);
            }
            self.step();
        }
        false
    }

    fn step(&mut self) {
        let now = self.cluster.elapsed;
        let due: Vec<_> = self.repairs.extract_if(.., |(at, _)| *at <= now).collect();
        due.into_iter().for_each(|(_, repair)| self.repair(repair));
        self.note_outages();
        crate::replay::advance(self.cluster.step);
        self.cluster.tick();
        let step = self.cluster.step * self.cluster.rates.get(&MOUNT).copied().unwrap_or(100) / 100;
        if self.paused.contains(&MOUNT) {
            self.mount_lag += step;
        } else {
            let lag = std::mem::take(&mut self.mount_lag);
            self.mount.block_on(async {
                if !lag.is_zero() {
                    tokio::time::advance(lag).await;
                }
                tokio::time::sleep(step).await;
            });
        }
        self.streams.lock().step(&self.cluster.network.lock());
    }

    fn note_outages(&self) {
        let (network, history) = (self.cluster.network.lock(), &mut self.world.lock().history);
        history.now = self.cluster.elapsed;
        let paused = self.paused.iter().flat_map(|paused| MACHINES.map(|other| (*paused, other)));
        for (one, other) in network.cut.iter().copied().chain(paused) {
            history.outages.extend([((one, other), history.now), ((other, one), history.now)]);
        }
    }

    fn note(&self, event: impl std::fmt::Display) {
        self.world.lock().history.note(event);
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// A duration below one of the limits.
    fn duration(&self, limits_ms: &[u64]) -> Duration {
        Duration::from_millis(self.random.below(self.pick(limits_ms)))
    }

    fn start(&mut self, voter: u64, fresh: bool) {
        let opening = self.cluster.launch(voter, fresh);
        let (world, streams, network) =
            (self.world.clone(), self.streams.clone(), self.cluster.network.clone());
        self.cluster.spawn(voter, run_session(voter, world.clone(), streams.clone()));
        self.cluster.spawn(voter, async move {
            opening.await.unwrap().unwrap();
            let set = network.lock().listeners[&voter].1.clone();
            run_node(voter, set, world, streams).await;
        });
    }

    fn crash(&mut self, voter: u64, until: Duration) {
        if self.cluster.running().contains(&voter) {
            self.note(format_args!("crash {voter}"));
            self.world.lock().history.crash(voter);
            self.streams.lock().listeners.remove(&voter);
            self.paused.remove(&voter);
            self.cluster.crash(voter);
            self.repairs.push((until, Repair::Restart(voter)));
        }
    }

    /// The owner's heartbeats reach the other voters, but its log entries do not. Then it crashes, and they elect a
    /// successor before it returns. Whatever it has acknowledged without them is lost.
    fn starve_voters(&mut self, owner: u64) {
        self.note(format_args!("cut the log entries of {owner}"));
        self.cluster.network.lock().cut_bulk.extend(VOTERS.map(|voter| (owner, voter)));
        let end = self.cluster.elapsed + Duration::from_secs(4) + self.duration(&[4000]);
        self.until("the owner's crash", |this| this.cluster.elapsed >= end);
        self.crash(owner, end + Duration::from_secs(14));
        self.cluster.network.lock().cut_bulk.clear();
    }

    fn cut(&mut self, links: Vec<(u64, u64)>, until: Duration) {
        self.note(format_args!("cut {links:?}"));
        self.cluster.network.lock().cut.extend(&links);
        self.repairs.push((until, Repair::Reconnect(links)));
    }

    fn repair(&mut self, repair: Repair) {
        self.note(format_args!("{repair:?}"));
        match repair {
            Repair::Restart(voter) => self.start(voter, false),
            Repair::Resume(machine) => {
                if self.paused.remove(&machine) && machine != MOUNT {
                    self.cluster.pause(machine, None);
                }
            }
            Repair::Reconnect(links) => self.cluster.network.lock().cut.retain(|link| !links.contains(link)),
        }
    }

    fn change_conditions(&mut self) {
        let faults = Faults {
            delay_max_ms: self.pick(&[0, 10, 50]),
            loss_percent: self.pick(&[0, 0, 2, 5]),
            duplicate_percent: self.pick(&[0, 5]),
        };
        self.cluster.network.lock().faults = faults;
        self.cluster.rates = MACHINES.map(|machine| (machine, self.pick(&[90, 100, 110]))).into();
        self.note(format_args!("{faults:?}, clock rates {:?}", self.cluster.rates));
    }

    fn inject(&mut self) {
        let Some(owner) = self.world.lock().owner.clone() else { return };
        let machine = if self.random.below(3) > 0 { owner.voter } else { self.pick(&MACHINES) };
        let others: Vec<u64> = MACHINES.into_iter().filter(|other| *other != machine).collect();
        let outward: Vec<_> = others.iter().map(|other| (machine, *other)).collect();
        let inward: Vec<_> = others.iter().map(|other| (*other, machine)).collect();
        let now = self.cluster.elapsed;
        let until = now + self.duration(&[500, 4000, 4000, 8000, 14_000]);
        match self.random.below(12) {
            0 | 1 if machine != MOUNT => self.crash(machine, until),
            // A power loss closes no connection.
            2 if machine != MOUNT => {
                self.crash(machine, until);
                self.cut([outward, inward].concat(), until);
            }
            3 => VOTERS.into_iter().for_each(|voter| self.crash(voter, now + self.duration(&[1000]))),
            4 => self.starve_voters(owner.voter),
            0..6 => self.cut([outward, inward].concat(), until),
            6 => self.cut(self.pick(&[&outward, &inward]).clone(), until),
            7 => {
                let other = self.pick(&others);
                self.cut(vec![(machine, other), (other, machine)], until);
            }
            8 | 9 if machine == MOUNT || self.cluster.running().contains(&machine) => {
                let pause = self.pick(&[Pause::Stop, Pause::Suspend]);
                self.note(format_args!("{pause:?} {machine}"));
                if machine != MOUNT {
                    self.cluster.pause(machine, Some(pause));
                }
                self.paused.insert(machine);
                self.repairs.push((until, Repair::Resume(machine)));
            }
            10 => {
                self.note("reset all client connections");
                self.streams.lock().reset();
            }
            _ => {
                self.note(format_args!("end the tenure of {}", owner.voter));
                owner.tenure.end();
            }
        }
    }
}
