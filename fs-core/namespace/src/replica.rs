//! Replicas: read-only filesystems that receive the snapshots of another one, with the same inode numbers.
//!
//! Clients read the snapshot that the state record names as *shown*. The live keys are a staging area, which a
//! *transfer* turns from a base snapshot into the incoming one. Its 16 *lanes* cover 4,096 slots each.
//!
//! - `diff`: the [`Change`]s between two snapshots.
//! - `apply`: checks changes and applies them. `balance` and `shape`: prove that the result is a tree.
//! - `missing`: the ranges that a source could not read.
//! - `transfer`: the transitions between the [`Role`]s, and rewinding the live keys.
//!
//! The reasons are in `docs/internals/replication.md`, the bytes in `docs/formats/replication.md`.

mod apply;
mod balance;
mod change;
pub mod diff;
pub mod missing;
mod records;
pub mod shape;
#[cfg(test)]
mod tests;
mod transfer;

pub use apply::{CHANGES_MAX, PIECES_MAX};
pub use change::{Change, FileRange};
pub use records::{INCOMING, LANE, LANES, Mark, Replication, Role, incoming, lane_of, positions};
pub use transfer::{has_files, last_sequence};

pub(crate) use transfer::{before_removal, forget as forget_transfer, inode_floor};

use crate::inodes::{Step, Work};
use crate::outcome::Reply;
use crate::{Claim, NewStripe};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{FsError, InodeId, Slot};

/// Received sequences are below this, so that a promoted replica can still number files and split directories.
const SEQUENCE_END: u64 = 1 << 42;

/// A command about a replica. It fails with `Busy` unless its epoch is the filesystem's.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaAction {
    /// Changes the role, and begins the next epoch.
    Transition(Transition),
    /// Gives some live keys their values in the base. The reply is [`Reply::Emptied`].
    Rewind {
        /// Their slot.
        slot: Slot,
        /// The position from the previous step's reply; empty at first.
        from: Bytes,
    },
    /// Applies as many changes as fit into one command. The reply is [`Reply::Received`].
    Apply {
        /// The slot of all of them.
        slot: Slot,
        /// In order.
        changes: Vec<Change>,
        /// Where the sender resumes this lane, if that has moved.
        position: Option<Bytes>,
    },
    /// Gives files the data of a new stripe. Fails with `Split` if these replace too many extents.
    Write {
        /// It is in the slot of the files.
        stripe: NewStripe,
        /// The ranges whose data follow each other in the stripe.
        pieces: Vec<FileRange>,
    },
}

/// A change of a filesystem's [`Role`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transition {
    /// The owners of a writable filesystem are to refuse further changes.
    Close,
    /// Takes a snapshot of a closing filesystem, and shows it.
    Show {
        /// Without a name, it is deleted once it is no longer shown.
        name: Option<String>,
    },
    /// Begins a transfer, in place of any other.
    Begin {
        /// The snapshot that will arrive.
        incoming: Mark,
        /// The snapshot that the changes refer to; 0 stands for an empty filesystem.
        base: u32,
        /// The key of the balance, which the sender must not know.
        key: [u8; 16],
        /// The source's [`Replication::floor`].
        floor: u64,
    },
    /// Gives up a transfer.
    Abandon,
    /// All live keys have been rewound.
    Rewound,
    /// Goes on with the transfer, and shuts out the messages of earlier attempts.
    Resume,
    /// Takes the incoming snapshot and shows it. Fails with `Invalid` if its records do not form a tree.
    Finish {
        /// As in [`crate::snapshots::SnapshotAction::Create`].
        locked_until: i64,
        /// Likewise.
        schedule: Option<String>,
    },
    /// Makes the filesystem writable.
    Promote {
        /// The highest inode sequence in any of its slots.
        highest: u64,
    },
}

impl ReplicaAction {
    pub(crate) fn home(&self) -> Slot {
        match self {
            ReplicaAction::Transition(_) => Slot(0),
            ReplicaAction::Rewind { slot, .. } | ReplicaAction::Apply { slot, .. } => *slot,
            ReplicaAction::Write { stripe, .. } => InodeId(stripe.stripe.0).slot(),
        }
    }

    /// Whether it stores what a sender has sent.
    #[must_use]
    pub fn receives(&self) -> bool {
        matches!(self, ReplicaAction::Apply { .. } | ReplicaAction::Write { .. })
    }

    pub(crate) fn marks_missing(&self) -> bool {
        let ReplicaAction::Apply { changes, .. } = self else { return false };
        changes.iter().any(|it| matches!(it, Change::Missing { .. }))
    }

    /// A replica can be promoted even if a transfer has used up the space for metadata.
    pub(crate) fn claim(&self) -> Claim {
        let begins = matches!(self, ReplicaAction::Transition(Transition::Close | Transition::Begin { .. }));
        if begins || self.receives() { Claim::New } else { Claim::Freeing }
    }
}

pub(crate) fn run(work: &mut Work<'_>, epoch: u64, action: ReplicaAction) -> Step<Reply> {
    let now = work.preserver.state(work.map)?.replication;
    if now.epoch != epoch {
        return Err(FsError::Busy.into());
    }
    work.preserver.begin_restoring();
    match (action, now.role) {
        (ReplicaAction::Transition(transition), _) => transfer::transition(work, transition),
        (ReplicaAction::Rewind { slot, from }, Role::Rewinding) => {
            transfer::rewind(work, slot, now.base, &from)
        }
        (ReplicaAction::Apply { slot, changes, position }, Role::Receiving) => {
            apply::apply(work, slot, changes, position)
        }
        (ReplicaAction::Write { stripe, pieces }, Role::Receiving) => apply::write(work, &stripe, &pieces),
        _ => Err(FsError::Busy.into()),
    }
}

/// Refuses what no honest sender sends.
fn require(holds: bool) -> Step<()> {
    if holds { Ok(()) } else { Err(FsError::Invalid.into()) }
}
