//! One simulation: a cluster and its faults from a seed, then the return of the nodes and the final checks.

use super::features::{self, Team};
use super::pick;
use super::site::{CLIENT, DRIVE_BYTES, Founding, LIMIT, Shape, Site, is_protected};
use super::workload::User;
use crate::replay::note;
use control::owners::OwnerCount;
use drive::DriveIdentity;
use env::{Random, SeededRandom};
use placement::{DriveState, Scheme};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::DriveId;

const REPLACE_AFTER: Duration = Duration::from_secs(6);
const FAULTS: usize = 5;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A node that was given up erases its drive when it starts.
    EraseOnReturn,
}

struct Simulation {
    site: Site,
    shape: Shape,
    random: SeededRandom,
    bug: Option<Bug>,
    /// The nodes that never return. There are at most P.
    destroyed: BTreeSet<u32>,
}

pub(crate) fn run(seed: u64, bug: Option<Bug>) {
    let random = SeededRandom::new(seed);
    let shapes = [(4, 2, 1), (3, 2, 1), (4, 2, 1), (4, 2, 1), (5, 2, 1), (6, 3, 2)];
    // `make test` runs only the first seeds, which stay small.
    let is_large = seed >= 10 && seed.is_multiple_of(3) && bug.is_none();
    let shapes =
        if is_large { [(7, 2, 1), (8, 3, 2), (9, 2, 1), (10, 2, 1), (12, 2, 1), (12, 3, 2)] } else { shapes };
    // The planted bug can show only where a node is given up.
    let (nodes, data, parity) = if bug.is_some() { shapes[0] } else { pick(&random, &shapes) };
    let owners =
        pick(&random, &[OwnerCount::Limited(1), OwnerCount::All, OwnerCount::All, OwnerCount::Limited(2)]);
    let shape = Shape {
        nodes,
        shards: if is_large { 16 } else { 3 },
        scheme: Scheme::new(data, parity).unwrap(),
        owners,
    };
    let percent_full = pick(&random, &[3, 3, 3, 3, 45, 100]);
    let bytes =
        u64::from(nodes) * DRIVE_BYTES * u64::from(data) / u64::from(data + parity) * percent_full / 100;
    // A slow rebuild gives the next fault time to meet it.
    let rate = NonZeroU64::new(pick(&random, &[0, bytes / 40, bytes / 100]));
    note(format_args!("{shape:?}, {percent_full} % full, rebuilding at {rate:?}"));
    let has_space = percent_full < 10;
    let founding =
        Founding { drive_bytes: has_space.then_some(features::DRIVE_BYTES), ..Founding::default() };
    let site = Site::found(shape, founding, repair::Settings { rate, replace_after: REPLACE_AFTER }, &random);
    let mut simulation = Simulation { site, shape, random, bug, destroyed: BTreeSet::new() };
    simulation.run(bytes, has_space);
}

impl Simulation {
    fn run(&mut self, bytes: u64, has_space: bool) {
        assert!(self.site.until(LIMIT, is_protected), "the cluster does not start");
        let filling = self.site.client.spawn(User::fill(self.site.address(), self.random.next(), bytes));
        let (user, is_finishing) = (self.site.finish(filling), Arc::new(AtomicBool::new(false)));
        let team = (has_space && self.bug.is_none()).then(|| {
            let team = Team::start(self.site.address(), self.site.administrator.clone(), self.random.next());
            let team = self.site.run(team);
            self.site.client.spawn(team.work(is_finishing.clone()))
        });
        let working = self.site.client.spawn(user.work(is_finishing.clone()));
        self.site.network.faults.delay_max_ms = pick(&self.random, &[0, 0, 30]);
        self.site.network.faults.loss_percent = pick(&self.random, &[0, 0, 1]);
        for _ in 0..FAULTS {
            self.inject();
            let pause_ms = self.random.below(pick(&self.random, &[500, 3000, 8000]));
            self.site.wait(Duration::from_millis(pause_ms));
        }
        note("the faults end");
        self.site.network.faults = Default::default();
        (1..=self.shape.nodes).for_each(|node| self.bring_back(node));
        is_finishing.store(true, Ordering::Relaxed);
        let user = self.site.finish(working);
        let user = self.site.run(user.check());
        let team = team.map(|working| self.site.finish(working)).map(|team| self.site.run(team.check()));

        let left = self.shape.nodes as usize - self.destroyed.len();
        if self.destroyed.is_empty() || has_space && left >= self.shape.scheme.domains_needed() {
            assert!(self.site.until(LIMIT, is_protected), "the protection is not restored");
            if team.is_some() && self.destroyed.is_empty() {
                super::check::assert_clean(&mut self.site);
            }
            note("the protection is restored, so any P more nodes may fail");
            for _ in 0..self.shape.scheme.parity() {
                self.site.cut_power(pick(&self.random, &Vec::from_iter(self.site.daemons.keys().copied())));
            }
            self.site.run(user.check());
            if let Some(team) = team {
                self.site.run(team.check());
            }
        }
    }

    fn inject(&mut self) {
        let (all, parity) = (1..=self.shape.nodes, self.shape.scheme.parity());
        let is_away = |node: &u32| {
            !self.site.daemons.contains_key(node)
                || self.site.network.cut.contains(&((*node).into(), CLIENT.into()))
        };
        let away: Vec<u32> =
            all.clone().filter(|node| !self.destroyed.contains(node)).filter(is_away).collect();
        let node = 1 + self.random.below(self.shape.nodes.into()) as u32;
        match self.random.below(12) {
            0..4 if !away.is_empty() => self.bring_back(pick(&self.random, &away)),
            4..7 if !away.is_empty() && self.destroyed.len() < parity => {
                self.site.cut_power(node);
                self.destroyed.insert(node);
                note(format_args!("node {node} is destroyed"));
            }
            0..9 => self.begin_outage(node),
            9 => {
                let running = Vec::from_iter(self.site.daemons.keys().copied());
                all.for_each(|node| self.site.cut_power(node));
                running.into_iter().for_each(|node| self.bring_back(node));
            }
            _ => {
                note("all connections are reset, with the replies in flight");
                self.site.streams.lock().reset();
            }
        }
    }

    /// Most outages last until the node is given up, so that the next fault meets the rebuild.
    fn begin_outage(&mut self, node: u32) {
        if self.random.below(3) > 0 {
            self.site.cut_power(node);
        } else {
            self.site.cut_off(node);
        }
        if self.random.below(4) > 0 && self.site.until(2 * REPLACE_AFTER, |site| is_given_up(site, node)) {
            note(format_args!("node {node} is given up"));
        }
    }

    fn bring_back(&mut self, node: u32) {
        if self.destroyed.contains(&node) {
            return;
        }
        let (is_off, links) = (!self.site.daemons.contains_key(&node), self.site.network.cut.len());
        self.site.network.cut.retain(|(from, to)| ![from, to].contains(&&node.into()));
        if is_off || self.site.network.cut.len() < links {
            note(format_args!("node {node} is back"));
        }
        if is_off && self.bug == Some(Bug::EraseOnReturn) && is_given_up(&self.site, node) {
            std::fs::remove_dir_all(self.site.machines[&node].drive()).unwrap();
        }
        self.site.start(node);
    }
}

/// Whether the drive that is in the machine is out of service.
fn is_given_up(site: &Site, node: u32) -> bool {
    let found = DriveIdentity::read(&site.machines[&node].drive());
    found.is_ok_and(|found| site.topologies().any(|it| !it.is(DriveId(found.drive), DriveState::Up)))
}
