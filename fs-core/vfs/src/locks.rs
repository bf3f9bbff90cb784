//! Locks of the contract in the words of the machine that decides on them, wherever it runs.

use crate::{ClientId, FsResult, Lock, LockKind, LockOwner, LockSpace, ReleaseOwner, TestLock};
use locking::{Answer, Client, Conflict, Event, LockMode, Owner, Request, Space, WaitId};
use types::{ByteRange, FileId, FsError};

impl From<LockOwner> for Owner {
    fn from(owner: LockOwner) -> Owner {
        Owner { client: Client(owner.client.0), owner: owner.owner }
    }
}

impl From<Owner> for LockOwner {
    fn from(owner: Owner) -> LockOwner {
        LockOwner { client: ClientId(owner.client.0), owner: owner.owner }
    }
}

impl From<LockSpace> for Space {
    fn from(space: LockSpace) -> Space {
        match space {
            LockSpace::Range => Space::Range,
            LockSpace::Flock => Space::Flock,
        }
    }
}

impl From<Space> for LockSpace {
    fn from(space: Space) -> LockSpace {
        match space {
            Space::Range => LockSpace::Range,
            Space::Flock => LockSpace::Flock,
        }
    }
}

impl From<LockMode> for LockKind {
    fn from(mode: LockMode) -> LockKind {
        match mode {
            LockMode::Shared => LockKind::Shared,
            LockMode::Exclusive => LockKind::Exclusive,
        }
    }
}

impl LockKind {
    /// How something is held; `None`: it is given up.
    fn mode(self) -> Option<LockMode> {
        match self {
            LockKind::Shared => Some(LockMode::Shared),
            LockKind::Exclusive => Some(LockMode::Exclusive),
            LockKind::Unlock => None,
        }
    }
}

impl Lock {
    /// What happens to the locks of the file. `wait`: under this name it waits, if it may.
    #[must_use]
    pub fn event(&self, wait: Option<WaitId>) -> Event {
        let (owner, space, range) = (self.owner.into(), self.space.into(), self.range);
        match self.kind.mode() {
            Some(mode) => {
                let request = Request { reclaim: self.reclaim, ..Request::new(owner, space, range, mode) };
                Event::Lock { request, wait }
            }
            None => Event::Unlock { owner, space, range },
        }
    }

    /// Asks for what is held already.
    #[must_use]
    pub fn again(file: FileId, space: Space, held: &Conflict) -> Lock {
        let (owner, kind) = (held.owner.into(), held.mode.into());
        let (open, wait, reclaim) = (None, false, false);
        Lock { file, open, owner, space: space.into(), range: held.range, kind, wait, reclaim }
    }

    /// As it is held once it was granted; `None`: it gives up what is.
    #[must_use]
    pub fn held(&self) -> Option<(Space, Conflict)> {
        let mode = self.kind.mode()?;
        Some((self.space.into(), Conflict { owner: self.owner.into(), range: self.range, mode }))
    }
}

impl TestLock {
    /// What would be asked for; `None`: what nobody can be in the way of.
    #[must_use]
    pub fn request(&self) -> Option<Request> {
        let mode = self.kind.mode()?;
        Some(Request::new(self.owner.into(), self.space.into(), self.range, mode))
    }
}

impl ReleaseOwner {
    /// What happens to the locks of the file.
    #[must_use]
    pub fn event(&self) -> Event {
        Event::ReleaseOwner { owner: self.owner.into() }
    }
}

/// A lock in the way, as [`crate::TestLockReply`] has it.
#[must_use]
pub fn in_way(conflict: Conflict) -> (LockOwner, ByteRange, LockKind) {
    (conflict.owner.into(), conflict.range, conflict.mode.into())
}

/// An answer that is not to be waited for.
///
/// # Errors
/// As [`Lock`] and [`crate::Open`] have them.
pub fn decided(answer: Answer) -> FsResult<()> {
    match answer {
        Answer::Granted => Ok(()),
        Answer::Denied(_) => Err(FsError::LockConflict),
        Answer::Deadlock => Err(FsError::Deadlock),
        Answer::ShareDenied => Err(FsError::ShareConflict),
        Answer::Full => Err(FsError::Delay),
        Answer::Invalid | Answer::Waiting => Err(FsError::Invalid),
    }
}
