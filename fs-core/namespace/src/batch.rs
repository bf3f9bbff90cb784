//! Batches: changes that a mount has made in a delegated tree, applied as one command.
//!
//! A mount needs a file's number before the file exists, so it reserves numbers in the slot of the tree's root.
//! The [`Reservation`] is the reply to both commands, and is therefore kept in the replay record of the mount's
//! channel. The next command of that channel reads it there. So a batch can name only the root and reserved
//! numbers, uses each number once, and leaves no key behind when its client ends.

use crate::command::{Action, Create, Exists, Extent, NewStripe, NodeSpec};
use crate::commands::{commit, create, remove, rename, setattr};
use crate::inodes::{Step, Work, allow};
use crate::outcome::Reply;
use crate::permissions;
use crate::split::{OF_PARTS, Place};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{AccessMask, Flags, FsError, InodeId, Mode, Name, SetAttr, Time};

/// The length of a tree's first range. Each further one is twice as long, up to [`RANGE_LENGTH_MAX`].
const FIRST_RANGE_LENGTH: u64 = 128;
const RANGE_LENGTH_MAX: u64 = 4096;
const RANGES_MAX: usize = 32;

/// The inode numbers of a delegated tree.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reservation {
    /// The tree's root.
    pub root: InodeId,
    /// The first number and the length of each range, in ascending order.
    pub ranges: Vec<(InodeId, u64)>,
    /// Lower numbers have been used or skipped.
    pub next: InodeId,
}

/// One change of a batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of the actions that the variants name")]
pub enum BatchStep {
    /// [`Action::Create`] of a new name, with a reserved number.
    Create { dir: InodeId, name: Name, ino: InodeId, node: NodeSpec, mode: Mode },
    /// [`Action::Commit`] by the file's owner, of data that begin at its end, `offset`.
    Append { ino: InodeId, offset: u64, stripes: Vec<NewStripe>, extents: Vec<Extent>, inline: Option<Bytes> },
    /// [`Action::SetAttr`] of mode, owners and times.
    SetAttr { ino: InodeId, set: SetAttr },
    /// [`Action::Remove`] of an inode that is not open.
    Remove { dir: InodeId, name: Name, directory: bool, seen: InodeId },
    /// [`Action::Rename`] of `moved`, which replaces `seen`.
    Rename {
        from_dir: InodeId,
        from_name: Name,
        to_dir: InodeId,
        to_name: Name,
        moved: InodeId,
        seen: Option<InodeId>,
    },
}

impl Reservation {
    fn has(&self, ino: InodeId) -> bool {
        self.ranges.iter().any(|(first, length)| ino.0.checked_sub(first.0).is_some_and(|at| at < *length))
    }

    /// Fails unless all are in the tree.
    fn confine(&self, inodes: impl IntoIterator<Item = InodeId>) -> Step<()> {
        let is_confined = inodes.into_iter().all(|ino| ino == self.root || self.has(ino));
        if is_confined { Ok(()) } else { Err(FsError::NotPermitted.into()) }
    }
}

/// The reservation for `root` in the channel's previous reply.
fn held(previous: Option<Reply>, root: InodeId) -> Step<Reservation> {
    match previous {
        Some(Reply::Reserved { reservation, .. }) if reservation.root == root => Ok(reservation),
        _ => Err(FsError::StaleRequest.into()),
    }
}

/// See [`Action::ReserveInodes`].
pub(crate) fn reserve(
    work: &mut Work<'_>,
    previous: Option<Reply>,
    root: InodeId,
    extends: bool,
) -> Step<Reply> {
    let dir = work.read().directory(root)?;
    let mut ranges = Vec::new();
    if extends {
        ranges = held(previous, root)?.ranges;
    } else if !access::owns(&work.cred, dir.uid) {
        return Err(FsError::NotPermitted.into());
    } else if dir.size > 0 || dir.split().is_some() {
        return Err(FsError::NotEmpty.into());
    }
    add_range(work, root, ranges)
}

/// See [`Action::ReserveInExisting`]. The directory's entries have no reserved numbers, so no batch can change them.
pub(crate) fn reserve_in_existing(work: &mut Work<'_>, root: InodeId) -> Step<Reply> {
    let dir = work.read().directory(root)?;
    allow(&work.cred, &dir, AccessMask::ALL)?;
    if dir.split().is_some() {
        return Err(FsError::NotEmpty.into());
    }
    add_range(work, root, Vec::new())
}

fn add_range(work: &mut Work<'_>, root: InodeId, mut ranges: Vec<(InodeId, u64)>) -> Step<Reply> {
    let length = ranges.last().map_or(FIRST_RANGE_LENGTH, |(_, last)| (last * 2).min(RANGE_LENGTH_MAX));
    let mut counters = work.counters(root.slot())?;
    if counters.closed {
        return Err(FsError::Stale.into());
    }
    counters.inode = counters.inode.max(crate::replica::inode_floor(work)?);
    if ranges.len() >= RANGES_MAX || counters.inode.saturating_add(length) >= OF_PARTS {
        return Err(FsError::NoSpace.into());
    }
    let next = InodeId::new(root.slot(), counters.inode + 1);
    counters.inode += length;
    work.put_counters(root.slot(), &counters);
    ranges.push((next, length));
    Ok(Reply::Reserved { reservation: Reservation { root, ranges, next }, drain: false })
}

/// See [`Action::Batch`].
pub(crate) fn apply(
    work: &mut Work<'_>,
    previous: Option<Reply>,
    root: InodeId,
    steps: Vec<(Time, BatchStep)>,
) -> Step<Reply> {
    let (mut reservation, mut drain) = (held(previous, root)?, false);
    for (time, step) in steps {
        work.now = time;
        drain |= match apply_step(work, &mut reservation, step)? {
            Reply::Removed { removed, .. } | Reply::Renamed { removed: Some(removed), .. } => removed.drain,
            _ => false,
        };
    }
    Ok(Reply::Reserved { reservation, drain })
}

fn apply_step(work: &mut Work<'_>, reservation: &mut Reservation, step: BatchStep) -> Step<Reply> {
    match step {
        BatchStep::Create { dir, name, ino, node, mode } => {
            reservation.confine([dir])?;
            if !reservation.has(ino) || ino < reservation.next {
                return Err(FsError::NotPermitted.into());
            }
            reservation.next = InodeId(ino.0 + 1);
            let (set, exists) = (SetAttr::default(), Exists::Fail);
            let args = Create { dir, name, node, mode, set, exists, verifier: None };
            create::create_numbered(work, Place::Whole, args, Some(ino))
        }
        BatchStep::Append { ino, offset, stripes, extents, inline } => {
            reservation.confine([ino])?;
            let inode = work.read().inode(ino)?;
            permissions::refuse_flags(&inode, Flags::PROTECTING)?;
            // There is no open to check, but an owner could give itself the right to write.
            if !access::owns(&work.cred, inode.uid) {
                return Err(FsError::AccessDenied.into());
            }
            if offset != inode.size {
                return Err(FsError::Invalid.into());
            }
            let action = Action::Commit {
                ino,
                stripes,
                extents,
                inline,
                size_at_least: 0,
                change_at_least: 0,
                written: Some(work.now),
                drop_privileges: true,
            };
            commit::commit(work, action)
        }
        BatchStep::SetAttr { ino, set } => {
            reservation.confine([ino])?;
            if set.size.is_some() {
                return Err(FsError::Invalid.into());
            }
            setattr::setattr(work, ino, &set, false, None)
        }
        BatchStep::Remove { dir, name, directory, seen } => {
            reservation.confine([dir, seen])?;
            remove::remove(work, Place::Whole, dir, &name, directory, seen, false)
        }
        BatchStep::Rename { from_dir, from_name, to_dir, to_name, moved, seen } => {
            reservation.confine([from_dir, to_dir, moved].into_iter().chain(seen))?;
            let (exists, keep) = (Exists::Accept, false);
            let args = rename::Rename { from_dir, from_name, to_dir, to_name, exists, seen, keep };
            match rename::rename(work, [Place::Whole; 2], args)? {
                Reply::Renamed { moved: actual, .. } if actual != [moved] => Err(FsError::Invalid.into()),
                reply => Ok(reply),
            }
        }
    }
}

/// Counts an inode that takes a reserved number.
pub(crate) fn count_inode(work: &mut Work<'_>, ino: InodeId) -> Step<InodeId> {
    if work.map.get(&crate::keys::inode(work.file(ino)))?.is_some() {
        return Err(FsError::NotPermitted.into());
    }
    let mut counters = work.counters(ino.slot())?;
    if counters.closed {
        return Err(FsError::Stale.into());
    }
    counters.inodes = counters.inodes.saturating_add(1);
    work.put_counters(ino.slot(), &counters);
    Ok(ino)
}
