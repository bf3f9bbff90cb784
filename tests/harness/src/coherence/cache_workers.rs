//! Starts the workers of `cache_workers.py`, which check what the kernel caches of the FUSE mounts, and judges their
//! rounds.
//!
//! A mount that is stopped cannot invalidate the kernel's caches. One that is killed or cut off may also lose its
//! locks and unsynced writes. So a round that overlaps such a fault may find errors and old data, but no bytes that
//! nobody wrote. Faults of the daemon, and kills and stops of nodes, excuse nothing.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};

const SCRIPT: &str = include_str!("cache_workers.py");
/// Findings that are shown of each worker.
const SHOWN_MAX: usize = 12;

/// A worker that runs in addition to the random operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
pub enum CacheWorker {
    /// A counter and records in shared mappings, under locks.
    Mappings,
    /// The position of appends under locks.
    Appends,
    /// Open descriptors and mappings, through each call that reads the page cache or the size.
    Readers,
    /// Changes of mode, ACL and extended attributes, as an unprivileged user sees them. Needs root.
    Access,
    /// Threads that follow another mount's log.
    Followers,
    /// A counter under flock, which the random operations of FUSE, NFS and cifs share.
    Flock,
}

impl CacheWorker {
    /// The workers of a run by default.
    pub const ALL: [CacheWorker; 6] = [
        CacheWorker::Mappings,
        CacheWorker::Appends,
        CacheWorker::Readers,
        CacheWorker::Access,
        CacheWorker::Followers,
        CacheWorker::Flock,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            CacheWorker::Mappings => "mappings",
            CacheWorker::Appends => "appends",
            CacheWorker::Readers => "readers",
            CacheWorker::Access => "access",
            CacheWorker::Followers => "followers",
            CacheWorker::Flock => "flock",
        }
    }
}

/// How much a worker has checked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CacheChecks {
    /// Results that had to be right and were, by the call, lock or protocol that gave them.
    pub passed: BTreeMap<String, u64>,
    /// Rounds that overlapped a fault of a mount. Their results are not counted.
    pub disturbed_rounds: u64,
}

/// The processes of the workers. Dropping it kills them.
#[derive(Default)]
pub(super) struct CacheProcesses(Vec<(CacheWorker, Child)>);

impl CacheProcesses {
    pub(super) fn start(
        workers: &[CacheWorker],
        job: &Path,
        seed: u64,
        mounts: [&Path; 2],
    ) -> io::Result<CacheProcesses> {
        if workers.contains(&CacheWorker::Access) && !rustix::process::geteuid().is_root() {
            return Err(io::Error::other("the worker `access` needs root; choose others with --workers"));
        }
        let script = job.join("cache_workers.py");
        std::fs::write(&script, SCRIPT)?;
        let mut processes = CacheProcesses::default();
        for worker in CacheWorker::ALL {
            if worker != CacheWorker::Flock && workers.contains(&worker) {
                let mut command = Command::new("python3");
                command.arg(&script).arg(worker.name()).arg(job).arg(seed.to_string()).args(mounts);
                let child = command.stdin(Stdio::null()).spawn();
                let child =
                    child.map_err(|error| io::Error::other(format!("cannot start python3: {error}")))?;
                processes.0.push((worker, child));
            }
        }
        Ok(processes)
    }

    /// Waits for the workers, which end after their round once the job has a file `stop`. Returns those that failed.
    pub(super) fn wait(&mut self) -> io::Result<Vec<String>> {
        let mut failed = Vec::new();
        for (worker, child) in &mut self.0 {
            let status = child.wait()?;
            if !status.success() {
                failed.push(format!("{}: {status}", worker.name()));
            }
        }
        Ok(failed)
    }
}

impl Drop for CacheProcesses {
    fn drop(&mut self) {
        for (_, child) in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// A line of a worker's file `NAME.rounds`.
#[derive(Deserialize)]
struct Round {
    number: u64,
    began: u64,
    ended: u64,
    checks: BTreeMap<String, u64>,
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    text: String,
    excusable: bool,
}

/// Sums up the lines in `rounds`, and describes the first violations. `outages` are the times from and until which a
/// mount was stopped, killed or cut off.
pub(super) fn judge(rounds: &str, outages: &[(u64, u64)]) -> io::Result<(CacheChecks, Vec<String>)> {
    let (mut checks, mut violations, mut first) = (CacheChecks::default(), Vec::new(), None);
    for line in rounds.lines() {
        let round: Round = serde_json::from_str(line)?;
        let start = *first.get_or_insert(round.began);
        let is_disturbed = outages.iter().any(|(from, until)| round.ended >= *from && round.began <= *until);
        let [from, until] = [round.began, round.ended].map(|at| at.saturating_sub(start) as f64 / 1e9);
        for finding in round.findings.iter().filter(|finding| !(is_disturbed && finding.excusable)) {
            violations
                .push(format!("round {} from {from:.1} to {until:.1} s: {}", round.number, finding.text));
        }
        if is_disturbed {
            checks.disturbed_rounds += 1;
            continue;
        }
        for (label, count) in round.checks {
            *checks.passed.entry(label).or_default() += count;
        }
    }
    if violations.is_empty() && checks.passed.values().all(|count| *count == 0) {
        violations.push(format!("checked nothing; {} rounds were disturbed", checks.disturbed_rounds));
    }
    violations.truncate(SHOWN_MAX);
    Ok((checks, violations))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"{"number":0,"began":10,"ended":20,"checks":{"read":3},"findings":[]}"#;

    fn after_a_good_round(excusable: bool) -> String {
        let findings = serde_json::json!([{"text": "wrong", "excusable": excusable}]);
        let round =
            serde_json::json!({"number": 1, "began": 30, "ended": 40, "checks": {}, "findings": findings});
        format!("{GOOD}\n{round}\n")
    }

    #[test]
    fn an_outage_excuses_only_old_data_and_errors_in_its_own_rounds() {
        let violations =
            |excusable, outage: (u64, u64)| judge(&after_a_good_round(excusable), &[outage]).unwrap().1.len();
        assert_eq!(violations(true, (35, 50)), 0);
        assert_eq!(violations(true, (41, 50)), 1);
        assert_eq!(violations(false, (35, 50)), 1);
    }

    #[test]
    fn a_worker_without_an_undisturbed_check_fails() {
        let (checks, violations) = judge(GOOD, &[]).unwrap();
        assert_eq!((checks.passed["read"], violations.len()), (3, 0));
        assert_eq!(judge(GOOD, &[(0, 15)]).unwrap().1.len(), 1);
        assert_eq!(judge("", &[]).unwrap().1.len(), 1);
    }
}
