//! One truth at all doors: workers at two FUSE mounts and two NFS mounts do random operations on the same few files and
//! names, and what they have seen must be explained by one order in which each operation happens at once, at some
//! moment between its beginning and its end (Herlihy and Wing 1990); for NFS with defaults, by close-to-open.
//! Each [`CacheWorker`] checks one more use of the kernel's caches or locks.
//!
//! Meanwhile the daemon, mounts, workers and the guest are stopped, or killed and started again. In a
//! cluster the mounts are on different nodes, and the nodes are killed, stopped and cut off.

mod cache_workers;
mod check;
mod cifs;
mod evidence;
mod faults;
mod growth;
mod guest;
mod hands;
mod history;
mod linear;
mod models;
mod names;
mod node_faults;
mod places;
mod run;
mod s3_worker;
mod servers;
mod sessions;
mod show;
mod worker;

pub use cache_workers::{CacheChecks, CacheWorker};
pub use hands::lead_hands;
pub use places::Way;
pub use worker::CoherenceWorker;

use crate::daemon::DaemonOptions;
use crate::error::RunError;
use crate::guest::Guest;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The cluster of a run: `data + parity` nodes in network namespaces of their own.
#[derive(Clone, Copy, Debug)]
pub struct ClusterPlan {
    /// Data chunks of a stripe.
    pub data: u8,
    /// Parity chunks of a stripe, and the number of nodes that may be hit at once.
    pub parity: u8,
    /// How long the workers run at least. They go on until each kind of fault has been injected.
    pub duration: Duration,
}

/// What to do.
#[derive(Clone, Debug)]
pub struct Coherence {
    /// Decides operations and faults.
    pub seed: u64,
    /// How many operations, of all workers together.
    pub operations: u64,
    /// Whether processes are stopped and killed.
    pub faults: bool,
    /// Whether the power of the daemon's disk is cut, too, among the faults.
    pub power_cuts: bool,
    /// Whether most of what is written at FUSE mounts is not synced. No mount is killed then.
    pub unsynced: bool,
    /// Workers at each FUSE mount. Of two processes that read at the same moment what others write, a kernel gives one an
    /// answer of before, and where one writes and one reads it may leave the answer to the reader aside.
    pub at_fuse: u32,
    /// Workers at each NFS mount.
    pub at_nfs: u32,
    /// Whether the guest also has a worker on a cifs mount.
    pub cifs: bool,
    /// Whether a worker reads over S3.
    pub s3: bool,
    /// The workers that run in addition to the random operations.
    pub cache_workers: Vec<CacheWorker>,
    /// Operations on the same files, before others take their places.
    pub generation: u64,
    /// The guest whose kernel is the NFS client; without it, only the FUSE mounts are looked at.
    pub guest: Option<Guest>,
    /// Minor version of NFS at the mount with defaults, 1 or 2; the other mount has the other.
    pub minor: u32,
    /// How the daemon runs.
    pub options: DaemonOptions,
    /// Where the logs of all workers are kept, if anywhere.
    pub kept: Option<PathBuf>,
    /// A cluster in place of the daemon. Faults then hit only its nodes. Needs root.
    pub cluster: Option<ClusterPlan>,
    /// A directory with the previous release. The cluster then starts as one node of that, and in place of faults it
    /// grows, heals and is upgraded.
    pub grown_from: Option<PathBuf>,
}

/// What was done.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CoherenceReport {
    /// Operations at each mount.
    pub operations: BTreeMap<String, u64>,
    /// What each cache worker has checked.
    pub cache_checks: BTreeMap<&'static str, CacheChecks>,
    /// Operations of which nobody knows whether they have happened.
    pub unknown: u64,
    /// Those of the cifs worker that failed after an outage of its server.
    pub interrupted: u64,
    /// Histories of which it was not found out whether an order explains them.
    pub undecided: u64,
    /// What was done to whom, how often.
    pub faults: BTreeMap<&'static str, u64>,
    /// How long they worked.
    pub took: Duration,
    /// How long the check took.
    pub checked: Duration,
    /// What is not known of the guests' clock, at most.
    pub clock: Duration,
}

impl CoherenceReport {
    /// All operations.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.operations.values().sum()
    }
}

impl Coherence {
    /// The daemon on this machine with two FUSE mounts here and two NFS mounts in User Mode Linux.
    #[must_use]
    pub fn plexus(seed: u64, operations: u64) -> Coherence {
        Coherence {
            seed,
            operations,
            faults: false,
            power_cuts: false,
            unsynced: false,
            at_fuse: 1,
            at_nfs: 2,
            cifs: false,
            s3: false,
            cache_workers: CacheWorker::ALL.to_vec(),
            generation: 2000,
            guest: Some(Guest::uml()),
            minor: 2,
            options: DaemonOptions {
                flags: vec!["--drive-size".to_owned(), "4G".to_owned()],
                // Faults keep a guest away for longer than its lease, at times; what it then had would be lost.
                configuration: "nfs.lease = 10\nnfs.grace = 40".to_owned(),
                ..DaemonOptions::default()
            },
            kept: None,
            cluster: None,
            grown_from: None,
        }
    }

    /// The same mounts on different nodes of a cluster, under faults.
    #[must_use]
    pub fn cluster(seed: u64, cluster: ClusterPlan) -> Coherence {
        let options =
            DaemonOptions { configuration: "drive_size = \"1G\"".to_owned(), ..DaemonOptions::default() };
        Coherence { faults: true, options, cluster: Some(cluster), ..Coherence::plexus(seed, u64::MAX) }
    }

    /// Checks once more what a former run has kept in `folder`.
    ///
    /// # Errors
    /// See [`RunError`].
    pub fn weigh(folder: &Path) -> Result<CoherenceReport, RunError> {
        let weighed = evidence::Evidence::kept(folder)?.weigh(folder)?;
        let (operations, unknown, undecided) = (weighed.operations, weighed.unknown, weighed.undecided);
        let (interrupted, clock, checked) = (weighed.interrupted, weighed.clock, weighed.took);
        let rest = CoherenceReport { cache_checks: weighed.cache_checks, ..CoherenceReport::default() };
        Ok(CoherenceReport { operations, unknown, interrupted, undecided, clock, checked, ..rest })
    }

    /// Has all workers work, and checks what they have seen.
    ///
    /// # Errors
    /// See [`RunError`].
    pub fn run(&self) -> Result<CoherenceReport, RunError> {
        run::run(self)
    }
}
