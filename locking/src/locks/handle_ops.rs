//! Opens, changes and closes Windows handles, given the inode's other opens and locks.

use super::Locks;
use crate::limits::HANDLE_LOCKS_MAX;
use crate::{
    Answer, Client, EntryPath, Handle, HandleLock, HandleMode, HandleOp, HandleState, OpenKey, OpenName,
    Owner, Share, WaitId, Waits,
};
use types::{ByteRange, FileId, FsError, Name};

fn share(client: Client, mode: HandleMode) -> Share {
    Share { client, access: mode.access.data(), deny: mode.deny.data() }
}

impl Locks {
    /// Adds a handle with its name and, if it is reclaimed, its locks. Changes nothing if it fails.
    ///
    /// # Errors
    /// [`FsError::ShareConflict`]; [`FsError::Delay`] if the inode has too many opens; those of
    /// [`HandleOp::Lock`].
    pub fn open_handle(
        &mut self,
        open: OpenKey,
        client: Client,
        handle: Handle,
        name: Option<OpenName>,
        locks: &[HandleLock],
    ) -> Result<(), FsError> {
        if self.handles.refuses_delete_sharing(handle.mode) {
            return Err(FsError::ShareConflict);
        }
        match self.shares.set(open, share(client, handle.mode)) {
            Answer::Granted => {}
            Answer::Full => return Err(FsError::Delay),
            _ => return Err(FsError::ShareConflict),
        }
        self.lock_handle(Owner { client, owner: handle.id }, locks)
            .inspect_err(|_| self.shares.remove(open))?;
        self.handles.add(open, client, handle, name);
        Ok(())
    }

    /// Runs a request on a handle. Also returns the waits that it has ended, as [`crate::Outcome::woken`].
    ///
    /// # Errors
    /// [`FsError::BadOpen`] if `open` is no handle, and those of the operation.
    pub fn use_handle(
        &mut self,
        open: OpenKey,
        op: HandleOp,
        waits: &mut Waits,
    ) -> Result<(HandleState, Vec<(WaitId, Answer)>), FsError> {
        let opened = self.handles.get(open).ok_or(FsError::BadOpen)?;
        let (owner, mode) = (opened.owner(), opened.handle.mode);
        let mut freed = false;
        match op {
            HandleOp::Query => {}
            HandleOp::Reduce(limit) => self.reduce(open, owner.client, mode.and(limit)),
            HandleOp::Lock(locks) => {
                // Not in `lock_handle`: a reclaim is exempt, as with `Request::reclaim`.
                let is_blocked = |lock: &HandleLock| {
                    lock.advisory(owner)
                        .is_some_and(|new| self.conflicting_flock(new.range, new.mode).is_some())
                };
                if locks.iter().any(is_blocked) {
                    return Err(FsError::LockConflict);
                }
                self.lock_handle(owner, &locks)?;
            }
            HandleOp::Unlock(ids) => freed = self.handles.locks.release(owner, |lock| ids.contains(&lock.id)),
            HandleOp::SetDeletePending(deleter) => self.handles.set_deleter(open, deleter),
            HandleOp::Acknowledge(kept) => self.caches.acknowledge(open, kept),
            HandleOp::Close | HandleOp::Forget => {
                self.caches.leave(open);
                if op == HandleOp::Forget {
                    self.handles.cancel_delete_on_close(open);
                }
                let mut state = self.handles.begin_close(open);
                state.must_delete &= op == HandleOp::Close;
                freed = self.handles.locks.release(owner, |_| true);
                if state.must_delete {
                    self.reduce(open, owner.client, HandleMode::default());
                } else {
                    self.shares.remove(open);
                    self.handles.remove(open);
                }
                return Ok((state, self.freed(freed, waits).woken));
            }
        }
        Ok((self.handle_state(open), self.freed(freed, waits).woken))
    }

    /// The name and lease of a handle.
    #[must_use]
    pub fn handle_state(&self, open: OpenKey) -> HandleState {
        HandleState { name: self.handle_name(open).cloned(), must_delete: false, cache: self.caching(open) }
    }

    /// Ends the handle that another client has under this id, and gives its name to the caller, who opens it again.
    /// Its locks go without waking their waiters, so the caller must take them again at once.
    pub fn take_over_handle(&mut self, client: Client, id: u64) -> Option<(OpenKey, Option<OpenName>)> {
        let (open, ..) = self.opens().find(|(_, of, _, handle)| *of != client && *handle == Some(id))?;
        let name = self.handle_name(open).cloned();
        self.handles.cancel_delete_on_close(open);
        self.caches.leave(open);
        self.shares.remove(open);
        self.handles.remove(open);
        Some((open, name))
    }

    fn reduce(&mut self, open: OpenKey, client: Client, mode: HandleMode) {
        let answer = self.shares.set(open, share(client, mode));
        debug_assert_eq!(answer, Answer::Granted, "a smaller share mode conflicts with nothing");
        self.handles.set_mode(open, mode);
    }

    fn lock_handle(&mut self, owner: Owner, locks: &[HandleLock]) -> Result<(), FsError> {
        if locks.len() > HANDLE_LOCKS_MAX {
            return Err(FsError::QuotaExceeded);
        }
        let mut wanted = locks.iter().filter_map(|lock| lock.advisory(owner));
        if wanted.any(|new| self.range.iter().any(|held| held.conflicts(new.range, new.mode))) {
            return Err(FsError::LockConflict);
        }
        self.handles.locks.add(owner, locks)
    }

    /// The open of the client's handle `id`.
    #[must_use]
    pub fn find_handle(&self, client: Client, id: u64) -> Option<OpenKey> {
        self.handles.find(Owner { client, owner: id })
    }

    /// The name of a handle.
    #[must_use]
    pub fn handle_name(&self, open: OpenKey) -> Option<&OpenName> {
        self.handles.name_of(open)
    }

    /// Records that the name of a handle, and so of all handles that share it, has moved.
    pub fn rename_handle(&mut self, open: OpenKey, to: EntryPath) {
        self.handles.rename(open, to);
    }

    /// Checks that a new handle may be opened by this name.
    ///
    /// # Errors
    /// [`FsError::Busy`] if the name is delete-pending; [`FsError::Delay`] if it is being removed right now.
    pub fn check_name(&self, dir: FileId, name: &Name) -> Result<(), FsError> {
        self.handles.check_name(dir, name)
    }

    /// Whether a handle with this mode would conflict with an open.
    #[must_use]
    pub fn refuses_handle(&self, mode: HandleMode) -> bool {
        self.handles.refuses_delete_sharing(mode)
            || self.shares.refuses(mode.access.data(), mode.deny.data(), None)
    }

    /// Whether a handle that was opened by this name denies removing or renaming it.
    #[must_use]
    pub fn denies_removal(&self, dir: FileId, name: &Name) -> bool {
        self.handles.denies_removal(dir, name)
    }

    /// Whether an open that is no handle denies writing. It has no other way to deny deletion (RFC 8881 18.25.4).
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.shares.denying_writes().any(|open| self.handles.get(open).is_none())
    }

    /// Whether the inode has any handle.
    #[must_use]
    pub fn has_handles(&self) -> bool {
        !self.handles.is_empty()
    }

    /// Whether a handle was opened by a path through `dir`.
    #[must_use]
    pub fn has_handles_below(&self, dir: FileId) -> bool {
        self.handles.is_below(dir)
    }

    /// Whether any name of the inode is delete-pending.
    #[must_use]
    pub fn is_delete_pending(&self) -> bool {
        self.handles.is_delete_pending()
    }

    /// Whether a lock forbids this read or write through `open`. Only handles are bound by locks.
    #[must_use]
    pub fn blocks_io(&self, open: OpenKey, range: ByteRange, write: bool) -> bool {
        self.handles
            .get(open)
            .is_some_and(|opened| self.handles.locks.blocks_io(opened.owner(), range, write))
    }
}
