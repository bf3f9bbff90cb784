//! Mandatory byte-range locks (MS-FSA 2.1.4.10). Unlike POSIX locks, they belong to one handle, stack instead
//! of merging, and are enforced on the reads and writes of all handles.

use crate::limits::HANDLE_LOCKS_MAX;
use crate::{Conflict, LockMode, Owner};
use serde::{Deserialize, Serialize};
use types::{ByteRange, FsError};

/// One lock of a handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandleLock {
    /// Unique among the handle's locks.
    pub id: u64,
    /// The first byte.
    pub offset: u64,
    /// The number of bytes; may be 0.
    pub length: u64,
    /// Whether it is exclusive rather than shared.
    pub exclusive: bool,
}

impl HandleLock {
    /// An empty range overlaps those that hold bytes on both of its sides.
    fn overlaps(&self, offset: u64, length: u64) -> bool {
        let end = |offset: u64, length: u64| u128::from(offset) + u128::from(length);
        u128::from(self.offset) < end(offset, length) && u128::from(offset) < end(self.offset, self.length)
    }

    /// The advisory lock of the same bytes; `None` if there are no bytes.
    pub(crate) fn advisory(&self, owner: Owner) -> Option<Conflict> {
        let range = ByteRange::new(self.offset, self.length);
        let mode = if self.exclusive { LockMode::Exclusive } else { LockMode::Shared };
        (!range.is_empty()).then_some(Conflict { owner, range, mode })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Mandatory(Vec<(Owner, HandleLock)>);

impl Mandatory {
    /// Adds all locks that are not held yet, in order, or none. A handle may stack a shared lock on its own
    /// exclusive one.
    pub(crate) fn add(&mut self, owner: Owner, locks: &[HandleLock]) -> Result<(), FsError> {
        let before = self.0.len();
        let added = locks.iter().try_for_each(|new| {
            if self.0.contains(&(owner, *new)) {
                return Ok(());
            }
            let conflicts = |(holder, held): &(Owner, HandleLock)| {
                held.overlaps(new.offset, new.length) && (new.exclusive || held.exclusive && *holder != owner)
            };
            if self.0.len() >= HANDLE_LOCKS_MAX {
                return Err(FsError::QuotaExceeded);
            }
            if self.0.iter().any(conflicts) {
                return Err(FsError::LockConflict);
            }
            self.0.push((owner, *new));
            Ok(())
        });
        added.inspect_err(|_| self.0.truncate(before))
    }

    /// Releases the chosen locks of a handle. Returns whether there were any.
    pub(crate) fn release(&mut self, owner: Owner, chosen: impl Fn(&HandleLock) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|(holder, held)| *holder != owner || !chosen(held));
        self.0.len() != before
    }

    pub(crate) fn any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Exclusive locks block other handles; shared locks block all writes, also their owner's.
    pub(crate) fn blocks_io(&self, owner: Owner, range: ByteRange, write: bool) -> bool {
        let blocks = |(holder, held): &(Owner, HandleLock)| {
            held.overlaps(range.offset, range.len()) && if held.exclusive { *holder != owner } else { write }
        };
        !range.is_empty() && self.0.iter().any(blocks)
    }

    /// The locks as holders of advisory locks see them.
    pub(crate) fn advisory(&self) -> impl Iterator<Item = Conflict> {
        self.0.iter().filter_map(|(owner, held)| held.advisory(*owner))
    }
}
