//! Real daemons, real clients.
//!
//! [`Daemon`] runs `plexusd` on a folder of its own and free ports; [`Guest`] boots a Linux whose
//! kernel clients mount it; [`PowerCut`] runs daemon and clients inside such a Linux and pulls its
//! plug again and again; [`Kills`] kills the daemon under clients that must not notice; [`Doors`] compares one tree at
//! two doors with a local folder; [`Coherence`] has all doors see one truth; [`Everyday`] runs what people run; [`Pynfs`] and [`S3Tests`] have
//! foreign tests judge it. What is
//! missing on the machine is an error with the remedy, not a pass.

#![forbid(unsafe_code)]

mod attached;
mod cluster;
mod coherence;
mod daemon;
mod disk;
mod doors;
mod environment;
mod error;
mod everyday;
mod guest;
mod kills;
mod lan;
mod moments;
mod mount;
mod polling;
mod power;
mod programs;
mod pynfs;
pub mod s3_listing;
pub mod s3_request;
mod s3_tests;
mod steady;
mod system;
mod target;
mod workload;

pub use attached::{attach, make, run};
pub use cluster::{Cluster, ClusterOptions};
pub use coherence::{
    CacheChecks, CacheWorker, ClusterPlan, Coherence, CoherenceReport, CoherenceWorker, Way, lead_hands,
};
pub use daemon::{Daemon, DaemonError, DaemonOptions, Network, TABLES};
pub use disk::Disk;
pub use doors::{Doors, DoorsReport, serve};
pub use environment::isolate;
pub use error::{RunError, RunError as CoherenceError, RunError as DoorsError, RunError as EverydayError};
pub use everyday::{Everyday, Through};
pub use guest::{Guest, GuestDone, GuestError, RunningGuest};
pub use kills::{KillError, KillReport, Kills};
pub use lan::{Lan, Partition};
pub use mount::Mount;
pub use polling::{holds_within, poll};
pub use power::{Door, PowerCut, PowerCutError, PowerCutReport};
pub use programs::{
    build_folder, free_listener, free_port, guest_cache, program, raise_descriptors, repository, tool,
};
pub use pynfs::{Known, Pynfs, PynfsError, PynfsReport};
pub use s3_tests::{S3Tests, S3TestsError, S3TestsReport};
pub use steady::{Steady, Task, counted};
pub use system::run_system_tests;
pub use workload::{Workload, WorkloadError, verify};
