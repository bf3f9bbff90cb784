//! Quotas: usage per user, group and project, and the records of limits. The server enforces the limits.
//!
//! - `meter`: the map wrapper above every command, which turns changes of inodes into changes of usage.
//! - `count`: adds the inodes that existed before a filesystem was metered.
//! - `projects`: keeps each inode in the project of the innermost directory quota above it.
//! - `catalog`: turns metering on, and sets and removes limits.
//!
//! The reasons are in `docs/internals/quotas.md`, the bytes in `docs/formats/quotas.md`.

mod catalog;
mod count;
pub mod keys;
mod meter;
mod projects;
pub mod queries;
pub mod records;
#[cfg(test)]
mod tests;

pub(crate) use catalog::PROJECTS_FROM;
pub(crate) use meter::Meter;
pub(crate) use projects::after_restore;

use crate::inodes::{Step, Work};
use crate::outcome::Reply;
use records::{Amount, Limits, Owner, Target, Usage};
use serde::{Deserialize, Serialize};
use types::{InodeId, Slot};

/// A command about the quotas of the command's filesystem. Those of tenants are in filesystem 0.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuotaAction {
    /// Turns metering on, for good.
    Enable {
        /// Also keep projects, for directory quotas.
        projects: bool,
    },
    /// Adds some inodes that existed before to the usage. The reply is [`Reply::Drained`].
    Count {
        /// Their slot.
        slot: Slot,
    },
    /// Adds a quota, or replaces its limits.
    Set {
        /// What it limits.
        target: Target,
        /// The limits.
        limits: Limits,
        /// The name of a tenant; otherwise empty.
        name: String,
    },
    /// Removes a quota.
    Remove {
        /// What it limits.
        target: Target,
    },
    /// Records since when a quota's soft limits are exceeded, in seconds since 1970.
    Exceeded {
        /// What it limits.
        target: Target,
        /// The limit on bytes.
        bytes: Option<i64>,
        /// The limit on files.
        files: Option<i64>,
    },
    /// Gives some entries of a directory its project. The reply is [`Reply::Drained`].
    Relabel {
        /// A directory with a [`records::Relabel`] record.
        dir: InodeId,
    },
    /// The check of all projects that follows a restore has ended.
    Verified,
    /// Skips the project numbers that log entries may have given out which a recovery has lost.
    SkipProjects,
}

/// A change that a command reports beside its reply, so that the server need not read the records again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Note {
    /// A usage record changed.
    Usage {
        /// Its slot.
        slot: Slot,
        /// Whose it is.
        owner: Owner,
        /// The amount before.
        before: Amount,
        /// The record now.
        after: Usage,
    },
    /// A quota's record changed.
    Quota(Target),
    /// A directory in this slot has to be relabelled.
    Relabel(Slot),
}

impl QuotaAction {
    pub(crate) fn home(&self) -> Slot {
        match self {
            QuotaAction::Enable { .. } | QuotaAction::Verified | QuotaAction::SkipProjects => Slot(0),
            QuotaAction::Count { slot } => *slot,
            QuotaAction::Set { target, .. }
            | QuotaAction::Remove { target }
            | QuotaAction::Exceeded { target, .. } => target.slot(),
            QuotaAction::Relabel { dir } => dir.slot(),
        }
    }

    /// Whether it usually involves several shards.
    pub(crate) fn crosses(&self) -> bool {
        matches!(
            self,
            QuotaAction::Enable { .. }
                | QuotaAction::Verified
                | QuotaAction::Set { target: Target::Directory(_), .. }
        )
    }
}

pub(crate) fn run(work: &mut Work<'_>, action: QuotaAction) -> Step<Reply> {
    match action {
        QuotaAction::Enable { projects } => catalog::enable(work, projects),
        QuotaAction::Count { slot } => count::count(work, slot),
        QuotaAction::Set { target, limits, name } => catalog::set(work, target, limits, name),
        QuotaAction::Remove { target } => catalog::remove(work, target),
        QuotaAction::Exceeded { target, bytes, files } => catalog::exceeded(work, target, [bytes, files]),
        QuotaAction::Relabel { dir } => projects::relabel(work, dir),
        QuotaAction::Verified => catalog::verified(work),
        QuotaAction::SkipProjects => catalog::skip_projects(work),
    }
}
