//! One simulation: faults and membership changes from a seed, then recovery and the final checks.

use crate::replicas::cluster::{Cluster, Pause};
use crate::replicas::history::{History, Violation};
use crate::replicas::journal::{configs, read};
use crate::replicas::network::Faults;
use crate::replicas::workload::{World, serve};
use env::{Random, SeededRandom};
use metadata::sim::ReplicationBug;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// How long faults are injected, in simulated time.
const FAULTY: Duration = Duration::from_secs(40);

/// The end of a fault.
#[derive(Debug)]
enum Repair {
    /// Cuts the power if the voter is still running, and starts it if it is still needed.
    Restart(u64),
    Resume(u64),
    Reconnect(Vec<(u64, u64)>),
    FastDisk(u64),
    /// The voter learns of the newest groups.
    Regroup(u64),
}

pub(crate) struct Simulation {
    cluster: Cluster,
    world: Arc<Mutex<World>>,
    random: SeededRandom,
    repairs: Vec<(Duration, Repair)>,
    regroups: bool,
    /// Voters that never run again.
    retired: Vec<u64>,
    /// What was done, for a failure's report.
    pub(crate) events: Vec<String>,
}

impl Simulation {
    pub(crate) fn new(seed: u64, bug: Option<ReplicationBug>) -> Simulation {
        let random = SeededRandom::new(seed ^ 0x5eed);
        let founders = [1, 3, 3, 3, 5][random.below(5) as usize];
        let mut cluster = Cluster::new(seed, founders, 2 + random.below(2) as u16, configs);
        cluster.bug = bug;
        let world = Arc::new(Mutex::new(World { wanted: cluster.founders.clone(), ..World::default() }));
        Simulation {
            cluster,
            world,
            random,
            repairs: Vec::new(),
            regroups: false,
            retired: Vec::new(),
            events: Vec::new(),
        }
    }

    /// The same with three or more voters, whose shards are regrouped now and then.
    pub(crate) fn with_groups(seed: u64, bug: Option<ReplicationBug>) -> Simulation {
        let mut simulation = Simulation::new(seed, bug);
        let cluster = &mut simulation.cluster;
        (cluster.founders, cluster.shards) =
            ((1..=cluster.founders.len().max(3) as u64).collect(), cluster.shards + 1);
        simulation.world.lock().wanted = cluster.founders.clone();
        simulation.regroups = true;
        simulation.regroup(2);
        simulation
    }

    /// How many tenures the groups other than 0 have had.
    pub(crate) fn split_off_tenures(&self) -> usize {
        self.world.lock().split_off_tenures
    }

    fn is_settled(&self) -> bool {
        self.world.lock().settled.len() == usize::from(self.cluster.shards)
    }

    /// Creates the next generation, with `count` even groups.
    fn regroup(&mut self, count: u16) {
        let shards = self.cluster.shards;
        let run =
            |group: u16| (group * shards / count..(group + 1) * shards / count).map(types::ShardId).collect();
        let generation = self.world.lock().grouping.generation + 1;
        self.world.lock().grouping =
            metadata::Grouping { generation, first: 0, split_off: (1..count).map(run).collect() };
        self.note(format_args!("generation {generation} has {count} groups"));
        for voter in self.cluster.drives.keys() {
            let at = self.cluster.elapsed + self.duration([20, 500, 8000]);
            self.repairs.push((at, Repair::Regroup(*voter)));
        }
    }

    pub(crate) fn run(&mut self) -> History {
        self.cluster.founders.clone().into_iter().for_each(|voter| self.start(voter));
        let mut next_fault = Duration::ZERO;
        while self.cluster.elapsed < FAULTY {
            let now = self.cluster.elapsed;
            let due: Vec<_> = self.repairs.extract_if(.., |(at, _)| *at <= now).collect();
            due.into_iter().for_each(|(_, repair)| self.repair(repair));
            if now >= next_fault {
                if self.regroups && self.is_settled() && self.random.below(5) == 0 {
                    self.regroup(1 + self.random.below(self.cluster.shards.into()) as u16);
                }
                self.inject();
                // Often soon after the last, while the cluster is still recovering.
                next_fault = now + self.duration([300, 3000, 5000]);
            }
            self.cluster.tick();
        }
        std::mem::take(&mut self.repairs).into_iter().for_each(|(_, repair)| self.repair(repair));
        self.cluster.network.lock().faults = Faults::default();
        if self.world.lock().history.violations.is_empty()
            && let Err((violation, details)) = self.converge()
        {
            self.world.lock().history.report(violation, details);
        }
        let mut world = self.world.lock();
        world.latest = None;
        std::mem::take(&mut world.history)
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// A duration below one of the limits.
    fn duration<const N: usize>(&self, limits_ms: [u64; N]) -> Duration {
        Duration::from_millis(self.random.below(self.pick(&limits_ms)))
    }

    fn note(&mut self, event: impl std::fmt::Display) {
        let tenures = self.world.lock().history.owners.len();
        let line = format!("{:?} ({tenures} tenures): {event}", self.cluster.elapsed);
        tracing::info!("{line}");
        self.events.push(line);
    }

    fn start(&mut self, voter: u64) {
        let fresh = !self.world.lock().has_run.contains(&voter);
        if fresh {
            self.cluster.groupings.insert(voter, self.world.lock().grouping.clone());
        }
        let groups = if self.regroups { usize::from(self.cluster.shards) } else { 1 };
        let opening = self.cluster.launch(voter, fresh);
        let (world, network) = (self.world.clone(), self.cluster.network.clone());
        let (shards, seed) = (self.cluster.shards, self.random.next());
        self.cluster.spawn(voter, async move {
            if let Err(error) = opening.await.unwrap() {
                return world.lock().history.report(Violation::Stopped, format!("{voter} opens: {error}"));
            }
            world.lock().has_run.insert(voter);
            let set = network.lock().listeners[&voter].1.clone();
            for group in 1..groups {
                tokio::spawn(serve(voter, set.clone(), group, shards, world.clone(), seed ^ group as u64));
            }
            serve(voter, set, 0, shards, world, seed).await;
        });
    }

    fn repair(&mut self, repair: Repair) {
        self.note(format_args!("{repair:?}"));
        match repair {
            Repair::Restart(voter) if !self.retired.contains(&voter) => {
                self.cluster.crash(voter);
                self.start(voter);
            }
            Repair::Resume(voter) if self.cluster.running().contains(&voter) => {
                self.cluster.pause(voter, None)
            }
            Repair::Reconnect(links) => {
                let mut network = self.cluster.network.lock();
                network.cut.retain(|link| !links.contains(link));
                network.cut_bulk.retain(|link| !links.contains(link));
            }
            Repair::Regroup(voter) => self.cluster.regroup(voter, self.world.lock().grouping.clone()),
            Repair::FastDisk(voter) => self.slow_down(voter, Duration::ZERO),
            Repair::Restart(_) | Repair::Resume(_) => {}
        }
    }

    fn slow_down(&self, voter: u64, delay: Duration) {
        self.cluster.drives[&voter].log.set_faults(|faults| faults.delay = delay);
    }

    fn inject(&mut self) {
        let running = self.cluster.running();
        if running.is_empty() {
            return;
        }
        let owner = self.world.lock().history.owners.last().copied();
        let owner = owner.filter(|owner| running.contains(owner) && self.random.below(2) == 0);
        let voter = owner.unwrap_or_else(|| self.pick(&running));
        let others: Vec<u64> = self.cluster.drives.keys().copied().filter(|other| *other != voter).collect();
        let some: Vec<u64> = others.iter().copied().filter(|_| self.random.below(2) == 0).collect();
        let outward = |to: &[u64]| to.iter().map(|other| (voter, *other)).collect::<Vec<_>>();
        let inward = |from: &[u64]| from.iter().map(|other| (*other, voter)).collect::<Vec<_>>();
        let until = self.cluster.elapsed + self.duration([200, 3000, 8000, 20_000]);
        let repair = match self.random.below(16) {
            0 | 1 => {
                self.note(format_args!("crash {voter}"));
                self.cluster.crash(voter);
                Repair::Restart(voter)
            }
            2 => {
                let victims = [self.pick(&[&others, &some]).clone(), vec![voter]].concat();
                self.note(format_args!("crash {victims:?}"));
                for victim in victims.into_iter().filter(|victim| running.contains(victim)) {
                    self.cluster.crash(victim);
                    let at = self.cluster.elapsed + self.duration([100, 2000]);
                    self.repairs.push((at, Repair::Restart(victim)));
                }
                return;
            }
            3 => {
                self.note(format_args!("close {voter}"));
                let listener = self.cluster.network.lock().listeners.get(&voter).cloned();
                listener.map(|(runtime, set)| runtime.spawn(async move { set.close().await }));
                Repair::Restart(voter)
            }
            4 | 5 => {
                let pause = self.pick(&[Pause::Stop, Pause::Suspend]);
                self.note(format_args!("{pause:?} {voter}"));
                self.cluster.pause(voter, Some(pause));
                Repair::Resume(voter)
            }
            6 | 7 => self.cut([outward(&others), inward(&others)].concat()),
            8 => self.cut([outward(&some), inward(&some)].concat()),
            9 => self.cut(self.pick(&[&outward(&others), &inward(&others), &outward(&some)]).clone()),
            10 => {
                self.note(format_args!("no entries from {voter} to {some:?}"));
                self.cluster.network.lock().cut_bulk.extend(outward(&some));
                Repair::Reconnect(outward(&some))
            }
            11 => {
                let delay = self.duration([50, 1500]);
                self.note(format_args!("syncs of {voter} take {delay:?}"));
                self.slow_down(voter, delay);
                Repair::FastDisk(voter)
            }
            12 | 13 => return self.change_conditions(),
            _ => return self.change_membership(voter),
        };
        self.repairs.push((until, repair));
    }

    fn cut(&mut self, links: Vec<(u64, u64)>) -> Repair {
        self.note(format_args!("cut {links:?}"));
        self.cluster.network.lock().cut.extend(&links);
        Repair::Reconnect(links)
    }

    fn change_conditions(&mut self) {
        let faults = Faults {
            delay_max_ms: self.pick(&[0, 10, 50, 300]),
            loss_percent: self.pick(&[0, 0, 2, 15]),
            duplicate_percent: self.pick(&[0, 5, 30]),
        };
        self.cluster.network.lock().faults = faults;
        let rates = self.cluster.drives.keys().map(|voter| (*voter, self.pick(&[90, 100, 110]))).collect();
        self.cluster.rates = rates;
        self.note(format!("{faults:?}, clock rates {:?}", self.cluster.rates));
    }

    /// Adds voters, removes `voter`, or wipes it and puts a new one on its drive.
    fn change_membership(&mut self, voter: u64) {
        let mut wanted = self.world.lock().wanted.clone();
        if !self.is_settled() {
            return;
        }
        let new = self.cluster.drives.keys().max().unwrap() + 1;
        if !wanted.contains(&voter) {
            self.note(format_args!("retire {voter}"));
            self.cluster.crash(voter);
            return self.retired.push(voter);
        }
        match self.random.below(3) {
            0 if wanted.len() > 1 => wanted.retain(|other| *other != voter),
            0 | 1 if wanted.len() > 2 => {
                self.cluster.crash(voter);
                self.retired.push(voter);
                self.cluster.drives.insert(new, self.cluster.drives[&voter].clone());
                wanted.retain(|other| *other != voter);
                wanted.push(new);
                self.start(new);
            }
            _ => {
                for added in (new..).take(2.min(5 - wanted.len())) {
                    wanted.push(added);
                    self.start(added);
                }
            }
        }
        self.note(format_args!("voters {wanted:?}, retired {:?}", self.retired.clone()));
        let mut world = self.world.lock();
        world.wanted = wanted;
        world.settled.clear();
    }

    /// Ends with one tenure of all shards, for the final checks. Returns whether that has begun.
    fn merge_groups(&mut self) -> bool {
        let (world, shards) = (self.world.clone(), usize::from(self.cluster.shards));
        // Again and again, since a voter that is opening misses it.
        let spread = |cluster: &Cluster| {
            let listeners = cluster.network.lock().listeners.clone();
            listeners.values().for_each(|(_, set)| set.regroup(world.lock().grouping.clone()).unwrap());
            listeners.len() == cluster.running().len()
        };
        if !self.cluster.until(|cluster| spread(cluster) && world.lock().settled.len() == shards) {
            return false;
        }
        self.regroup(1);
        let generation = Some(world.lock().grouping.generation);
        self.cluster.until(|cluster| {
            spread(cluster) && world.lock().latest.as_ref().map(|it| it.1.generation()) == generation
        })
    }

    /// Without faults, all wanted voters must come to hold the same journals.
    fn converge(&mut self) -> Result<(), (Violation, String)> {
        let world = self.world.clone();
        let stuck = |what: &str| (Violation::Stuck, what.to_owned());
        if self.regroups {
            self.merge_groups().then_some(()).ok_or_else(|| stuck("the groups do not merge"))?;
        }
        let before = world.lock().history.acknowledged();
        if !self.cluster.until(|_| world.lock().history.acknowledged() >= before + 5) {
            return Err(stuck("no command is acknowledged"));
        }
        world.lock().is_quiet = true;
        self.cluster.step *= 4;
        // Longer than any retry pause, so that the last entries and their commit have arrived everywhere.
        let mut since = (0, self.cluster.elapsed);
        let is_steady = |cluster: &Cluster| {
            let world = world.lock();
            let (owner, tenure) = world.latest.as_ref().unwrap();
            let is_current = || tenure.has_lease() && tenure.current_voters() == world.wanted;
            let is_current = cluster.running().contains(owner) && cluster.at(*owner, is_current);
            if !(world.settled.len() == usize::from(cluster.shards) && is_current)
                || since.0 != world.history.owners.len()
            {
                since = (world.history.owners.len(), cluster.elapsed);
            }
            cluster.elapsed > since.1 + Duration::from_secs(18)
        };
        if !self.cluster.until(is_steady) {
            return Err(stuck("the wanted voters do not become current"));
        }
        let ((_, tenure), wanted) = {
            let world = world.lock();
            (world.latest.clone().unwrap(), world.wanted.clone())
        };
        let journals: Vec<Vec<u64>> =
            (0..self.cluster.shards).map(|shard| read(&tenure, shard).unwrap()).collect();
        let owners = world.lock().history.owners.clone();
        self.note(format_args!(
            "steady after the owners {owners:?}; logs end at {:?}",
            tenure.own_log_ends()
        ));
        (0..).zip(&journals).for_each(|(shard, journal)| world.lock().history.check(shard, journal));
        for voter in wanted {
            self.cluster.close(voter).map_err(|error| (Violation::Stopped, error.to_string()))?;
            self.cluster.delete_staged_stores(voter);
            let stored: Vec<Vec<u64>> =
                self.cluster.stored(voter).into_iter().map(|(values, _)| values).collect();
            if stored != journals {
                return Err((Violation::Diverged, format!("voter {voter}: {stored:?}, not {journals:?}")));
            }
        }
        Ok(())
    }
}
