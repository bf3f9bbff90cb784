//! The failures of the runs that drive a daemon through real clients.

use crate::daemon::DaemonError;
use crate::guest::GuestError;
use std::io;

/// Why a run of [`crate::Coherence`], [`crate::Doors`] or [`crate::Everyday`] failed.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// An operation on this machine failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The daemon failed.
    #[error(transparent)]
    Daemon(#[from] DaemonError),
    /// The guest failed.
    #[error(transparent)]
    Guest(#[from] GuestError),
    /// A worker failed or is stuck, or the final state is wrong.
    #[error("seed {seed}: {what}\n{daemon}")]
    Failed {
        /// The run's seed.
        seed: u64,
        /// What happened.
        what: String,
        /// The end of the daemon's log.
        daemon: String,
    },
    /// The history has no linearization.
    #[error("seed {seed}: {count} violations; the first:\n{shown}\nfaults: {faults}")]
    Violated {
        /// The run's seed.
        seed: u64,
        /// The number of objects with a violation.
        count: usize,
        /// The shortest histories that show some of them.
        shown: String,
        /// The faults that were injected.
        faults: String,
    },
    /// The worker that runs the steps at one protocol is gone or stuck.
    #[error("the last steps:\n{last}\n{daemon}\nstep {step} of seed {seed}: the hand at {hand}: {what}")]
    Hand {
        /// The step's number.
        step: u64,
        /// The run's seed.
        seed: u64,
        /// The worker's name.
        hand: String,
        /// What happened.
        what: String,
        /// The last steps.
        last: String,
        /// The end of the daemon's log.
        daemon: String,
    },
    /// A protocol replies differently from the reference directory.
    #[error("the last steps:\n{last}\n{daemon}\nstep {step} of seed {seed}, {what}")]
    Different {
        /// The step's number.
        step: u64,
        /// The run's seed.
        seed: u64,
        /// The difference.
        what: String,
        /// The last steps.
        last: String,
        /// The end of the daemon's log.
        daemon: String,
    },
    /// A program failed, or read other data than it had written.
    #[error("{output}\n{daemon}")]
    Program {
        /// What it printed.
        output: String,
        /// The end of the daemon's log.
        daemon: String,
    },
}
