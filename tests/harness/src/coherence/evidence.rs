//! What a run has left: the logs of all workers, and what else has to be known to weigh them.

use super::RunError;
use super::cache_workers::{CacheChecks, CacheWorker, judge};
use super::check::{Doer, Violation, violations};
use super::history::{Act, Behind, Kind, Operation, Outcome, read};
use super::places::Way;
use super::show::shown;
use super::worker::log_of;
use nix::libc::{EACCES, EAGAIN, EBADF, EEXIST, EHOSTDOWN, EIO, ENOENT, ESTALE, ETXTBSY};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant};

/// Violations that are shown.
const SHOWN: usize = 12;
const FILE: &str = "evidence.json";
/// An NFS client that has to claim what it had answers nobody sooner, in nanoseconds, and needs no longer than that for it.
const SLOW: u64 = 20_000_000;
const RECOVERY: u64 = 60_000_000_000;

/// A life of a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Life {
    pub(super) number: u32,
    pub(super) door: String,
    pub(super) way: Way,
    pub(super) behind: Behind,
}

/// What has to be known.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Evidence {
    pub(super) seed: u64,
    pub(super) lives: Vec<Life>,
    /// A door, and from when until when its mount was killed and not yet back for all.
    pub(super) excuses: Vec<(String, u64, u64)>,
    /// From when until when a mount was stopped.
    #[serde(default)]
    pub(super) stops: Vec<(u64, u64)>,
    #[serde(default)]
    pub(super) cache_workers: Vec<CacheWorker>,
    /// When the daemon was killed.
    pub(super) deaths: Vec<u64>,
    /// What was done to whom, and when.
    pub(super) faults: String,
}

/// What it weighs.
pub(super) struct Weighed {
    pub(super) operations: BTreeMap<String, u64>,
    pub(super) cache_checks: BTreeMap<&'static str, CacheChecks>,
    pub(super) unknown: u64,
    pub(super) interrupted: u64,
    pub(super) undecided: u64,
    pub(super) clock: Duration,
    pub(super) took: Duration,
}

impl Evidence {
    pub(super) fn keep(&self, job: &Path) -> io::Result<()> {
        Ok(serde_json::to_writer(File::create(job.join(FILE))?, self)?)
    }

    pub(super) fn kept(job: &Path) -> io::Result<Evidence> {
        Ok(serde_json::from_reader(io::BufReader::new(File::open(job.join(FILE))?))?)
    }

    /// Checks all that the workers have said in the folder `job`.
    pub(super) fn weigh(&self, job: &Path) -> Result<Weighed, RunError> {
        let start = Instant::now();
        let (mut all, mut operations, mut clock) = (Vec::new(), BTreeMap::new(), Duration::ZERO);
        for (worker, life) in self.lives.iter().enumerate() {
            let log = log_of(job, life.number);
            // Killed before it had begun.
            if !log.exists() {
                continue;
            }
            let before = all.len() as u64;
            read(&log, worker, life.behind, &mut all)?;
            *operations.entry(life.door.clone()).or_default() += all.len() as u64 - before;
            clock = clock.max(life.behind.unsure());
        }
        for one in &mut all {
            one.daemon_died = self.daemon_died(one.began..=one.ended);
        }
        let errors = self.unexplained(&all);
        let unknown = all.iter().filter(|one| one.outcome.is_none()).count() as u64;
        let interrupted = all.iter().filter(|one| self.is_interrupted(one)).count() as u64;
        let (mut cache_checks, mut cache_violations) = (BTreeMap::new(), Vec::new());
        for worker in &self.cache_workers {
            let (checks, texts) = self.cache_results(*worker, job, &all)?;
            cache_checks.insert(worker.name(), checks);
            cache_violations.extend(texts.iter().map(|text| format!("{}: {text}", worker.name())));
        }
        all.retain(|one| !self.is_size_of_before(one));
        let doer = |life: &Life| Doer { name: format!("{}/{}", life.door, life.number), way: life.way };
        let doers: Vec<Doer> = self.lives.iter().map(doer).collect();
        let (undecided, found): (Vec<_>, Vec<_>) =
            violations(all, &doers).into_iter().partition(Violation::is_undecided);
        let undecided = undecided.len() as u64;
        let took = start.elapsed();
        if found.is_empty() && errors.is_empty() && cache_violations.is_empty() {
            return Ok(Weighed { operations, cache_checks, unknown, interrupted, undecided, clock, took });
        }
        let mut text: Vec<String> = found.iter().take(SHOWN).map(|one| shown(one, &doers)).collect();
        text.extend(errors.iter().map(|((who, act, error), count)| {
            format!("{count} times at {who}: {act} failed with {}", io::Error::from_raw_os_error(*error))
        }));
        text.extend(cache_violations.iter().cloned());
        Err(RunError::Violated {
            seed: self.seed,
            count: found.len() + errors.len() + cache_violations.len(),
            shown: text.join("\n"),
            faults: self.faults.clone(),
        })
    }

    /// What a cache worker has checked, and its violations.
    fn cache_results(
        &self,
        worker: CacheWorker,
        job: &Path,
        all: &[Operation],
    ) -> io::Result<(CacheChecks, Vec<String>)> {
        if worker == CacheWorker::Flock {
            return Ok(self.flock_results(all));
        }
        let mut outages = self.stops.clone();
        outages.extend(self.excuses.iter().map(|(_, from, until)| (*from, *until)));
        judge(&std::fs::read_to_string(job.join(format!("{}.rounds", worker.name())))?, &outages)
    }

    /// Counts the increments under `flock` of each protocol. Their order is checked with all other operations.
    fn flock_results(&self, all: &[Operation]) -> (CacheChecks, Vec<String>) {
        let protocol = |way: Way| match way {
            Way::Fuse => "FUSE",
            Way::Strict | Way::Defaults => "NFS",
            Way::Cifs => "cifs",
            Way::S3 => "S3",
        };
        let mut checks = CacheChecks::default();
        // Under faults, the cifs worker takes no locks.
        for life in self.lives.iter().filter(|life| !matches!(life.way, Way::Cifs | Way::S3)) {
            checks.passed.insert(protocol(life.way).to_owned(), 0);
        }
        for one in all {
            if one.object.kind == Kind::FlockCounter && matches!(one.outcome, Some(Outcome::Number(_))) {
                *checks.passed.entry(protocol(self.lives[one.worker].way).to_owned()).or_default() += 1;
            }
        }
        let idle = checks.passed.iter().filter(|(_, count)| **count == 0);
        let texts: Vec<String> = idle.map(|(name, _)| format!("checked nothing over {name}")).collect();
        (checks, texts)
    }

    /// Whether an NFS client was asked for a size while it was still to claim what it had before the daemon was killed: it leaves aside what it has
    /// asked for before, if it has the file open for writing.
    fn is_size_of_before(&self, one: &Operation) -> bool {
        one.act == Act::Stat
            && self.lives[one.worker].way != Way::Fuse
            && one.ended - one.began > SLOW
            && self.daemon_died(one.began.saturating_sub(RECOVERY)..=one.ended)
    }

    /// Whether an operation of cifs failed soon after an outage. The client passes a lost connection on to some
    /// callers, and a handle that was not restored stays unusable.
    fn is_interrupted(&self, one: &Operation) -> bool {
        self.lives[one.worker].way == Way::Cifs
            && matches!(one.outcome, Some(Outcome::Failed(EAGAIN | EBADF | EHOSTDOWN | EIO)))
            && self.daemon_died(one.began.saturating_sub(RECOVERY)..=one.ended)
    }

    fn daemon_died(&self, during: RangeInclusive<u64>) -> bool {
        self.deaths.iter().any(|death| during.contains(death))
    }

    /// Errors that no kill of a mount explains: by door, act and number, how often.
    fn unexplained(&self, operations: &[Operation]) -> BTreeMap<(String, String, i32), u64> {
        let mut found = BTreeMap::new();
        for operation in operations {
            let Some(Outcome::Failed(error)) = operation.outcome else { continue };
            let is_usual = match operation.act {
                // What is linked may be gone.
                Act::Link { .. } => matches!(error, ENOENT | EEXIST | ESTALE),
                // Linux's client gives up when it finds the name that is replaced on its way elsewhere.
                Act::Rename { .. } if error == ETXTBSY => self.lives[operation.worker].way != Way::Fuse,
                Act::Create { .. } | Act::Unlink { .. } | Act::Rename { .. } => {
                    matches!(error, ENOENT | EEXIST)
                }
                Act::Stat => error == ENOENT && self.lives[operation.worker].way == Way::S3,
                Act::Add => matches!(error, EAGAIN | EACCES),
                // What an NFS client finds may be gone when it asks for attributes; it looks once more, and then gives up.
                Act::Lookup { .. } => error == ESTALE && self.lives[operation.worker].way != Way::Fuse,
                _ => false,
            };
            let door = &self.lives[operation.worker].door;
            let is_excused = self.excuses.iter().any(|(other, from, until)| {
                other == door && operation.ended >= *from && operation.began <= *until
            });
            if !is_usual && !is_excused && !self.is_interrupted(operation) {
                let act = format!("{:?}", operation.act);
                let act = act.split(' ').next().unwrap_or_default().to_owned();
                *found.entry((door.clone(), act, error)).or_default() += 1;
            }
        }
        found
    }
}
