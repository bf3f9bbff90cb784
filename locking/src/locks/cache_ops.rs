//! Grants and breaks SMB oplocks and leases, given the inode's other opens and locks.

use super::Locks;
use crate::caching::Lease;
use crate::{
    CacheBreak, CacheConflict, CacheKey, CacheRequest, CacheState, Caching, Client, Handle, HandleMode,
    OpenIntent, OpenKey,
};

impl Locks {
    /// Breaks the leases that conflict with a new handle. Returns the deadline by which the open must retry;
    /// `None` if [`Locks::open_handle`] can decide now.
    pub fn break_for_handle(
        &mut self,
        client: Client,
        handle: &Handle,
        request: &CacheRequest,
        now: u64,
    ) -> Option<u64> {
        // A cached handle may be the only conflict with the share mode, or with the deletion.
        let awaited = match (self.refuses_handle(handle.mode), handle.delete_on_close.is_some()) {
            (true, _) => Caching::HANDLE,
            (false, true) => Caching::HANDLE.with(Caching::WRITE),
            (false, false) => Caching::WRITE,
        };
        self.caches.demand(now, |lease| {
            let is_spared = match request.intent {
                OpenIntent::Attributes => true,
                OpenIntent::Security => !lease.key.is_oplock(),
                OpenIntent::Data | OpenIntent::Overwrite => false,
            };
            if is_spared || (lease.client, Some(lease.key)) == (client, request.key) {
                return (Caching::NONE, false);
            }
            let lost = if request.intent == OpenIntent::Overwrite { Caching::ALL } else { awaited };
            (lost, lease.caching.has(awaited) || request.has_waited)
        })
    }

    /// Gives a handle that was just opened as much of the wanted caching as the other opens allow.
    pub fn grant_caching(&mut self, open: OpenKey, request: CacheRequest) {
        let Some(opened) = self.handles.get(open) else { return };
        let (client, mode) = (opened.client, opened.handle.mode);
        let allowed =
            request.key.map_or(Caching::NONE, |key| self.allowed(open, client, key, request.wanted));
        let is_rival =
            |it: &Lease| it.caching != Caching::NONE && (it.client, Some(it.key)) != (client, request.key);
        debug_assert!(
            !allowed.has(Caching::WRITE) || !self.caches.leases.iter().any(is_rival),
            "write caching is exclusive"
        );
        self.caches.join((open, mode), client, request, allowed);
    }

    fn allowed(&self, open: OpenKey, client: Client, key: CacheKey, wanted: Caching) -> Caching {
        let is_own = |lease: &Lease| (lease.client, lease.key) == (client, key);
        let mut denied = Caching::NONE;
        if self.caches.changes > 0 || self.handles.locks.any() {
            denied = Caching::ALL;
        }
        if self.range.len() + self.flock.len() > 0 {
            denied = denied.with(Caching::WRITE);
        }
        for (other, share) in self.shares.iter().filter(|(other, _)| *other != open) {
            denied = denied.with(match self.caches.requests.get(&other) {
                // Clients of other protocols may buffer their writes, which would then break nothing.
                None if share.access.write => Caching::ALL,
                Some(request) if (share.client, request.key) == (client, Some(key)) => Caching::NONE,
                Some(CacheRequest { intent: OpenIntent::Attributes, .. }) => Caching::NONE,
                _ => Caching::WRITE,
            });
        }
        for other in
            self.caches.leases.iter().filter(|lease| !is_own(lease) && lease.caching != Caching::NONE)
        {
            // Level II oplocks and handle caching exclude each other.
            if other.caching.has(Caching::WRITE) || key.is_oplock() && other.caching.has(Caching::HANDLE) {
                denied = Caching::ALL;
            }
            denied = denied.with(Caching::WRITE);
            if other.key.is_oplock() {
                denied = denied.with(Caching::HANDLE);
            }
        }
        let allowed = wanted.without(denied);
        if key.is_oplock() && !allowed.has(Caching::WRITE) { allowed.and(Caching::READ) } else { allowed }
    }

    /// Gives a reclaimed handle its lease back, as one that is being broken to nothing.
    pub fn restore_caching(&mut self, open: OpenKey, request: CacheRequest, now: u64) {
        if let Some(opened) = self.handles.get(open) {
            self.caches.restore((open, opened.handle.mode), opened.client, request, now);
        }
    }

    /// Breaks the leases that conflict with an access. Returns the deadline by which the access must retry;
    /// `None` if it can proceed.
    pub fn break_caching(&mut self, conflict: CacheConflict, now: u64) -> Option<u64> {
        let is_member =
            |lease: &Lease, open: Option<OpenKey>| open.is_some_and(|open| lease.members.contains_key(&open));
        // The first write of an overwriting handle empties the file, which is part of its open.
        let mut is_opening = false;
        if let CacheConflict::Write(Some(open)) = conflict
            && let Some(request) = self.caches.requests.get_mut(&open)
            && request.intent == OpenIntent::Overwrite
        {
            (request.intent, is_opening) = (OpenIntent::Data, true);
        }
        self.caches.demand(now, |lease| {
            let (lost, waits) = match conflict {
                CacheConflict::Stat if lease.caches_writes() => (Caching::WRITE, true),
                CacheConflict::Read if lease.members.values().any(|mode| mode.deny.read) => {
                    (Caching::WRITE.with(Caching::HANDLE), true)
                }
                CacheConflict::Read => (Caching::WRITE, true),
                CacheConflict::Change => (Caching::ALL, true),
                // A level II oplock is broken by its own handle too.
                CacheConflict::Write(open)
                    if !is_member(lease, open)
                        || lease.key.is_oplock() && lease.caching == Caching::READ && !is_opening =>
                {
                    (Caching::ALL, false)
                }
                CacheConflict::Unlink(open) if !is_member(lease, open) && !lease.key.is_oplock() => {
                    (Caching::HANDLE, true)
                }
                CacheConflict::Listing(spared) if spared != Some(lease.key) => (Caching::ALL, false),
                _ => (Caching::NONE, false),
            };
            (lost, waits && lease.caching.has(lost))
        })
    }

    /// Keeps new leases away until [`Locks::end_change`].
    pub fn begin_change(&mut self) {
        self.caches.changes += 1;
    }

    /// Ends a [`Locks::begin_change`].
    pub fn end_change(&mut self) {
        self.caches.changes = self.caches.changes.saturating_sub(1);
    }

    /// Revokes the leases whose breaks are past their deadlines.
    pub fn expire_caching(&mut self, now: u64) {
        self.caches.expire(now);
    }

    /// The breaks to deliver, each with its head, and whether the requests that wait for breaks must ask again.
    /// Call after every change.
    pub fn take_breaks(&mut self) -> (Vec<(Client, CacheBreak)>, bool) {
        (std::mem::take(&mut self.caches.breaks), std::mem::take(&mut self.caches.has_yielded))
    }

    /// The state of a handle's lease.
    #[must_use]
    pub fn caching(&self, open: OpenKey) -> Option<CacheState> {
        self.caches.of(open).map(Lease::state)
    }

    /// What a handle was opened with.
    #[must_use]
    pub fn cache_request(&self, open: OpenKey) -> Option<&CacheRequest> {
        self.caches.requests.get(&open)
    }

    /// Whether any lease allows any caching.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        self.caches.leases.iter().any(|lease| lease.caching != Caching::NONE)
    }

    /// Whether a holder may have writes that it has not sent.
    #[must_use]
    pub fn caches_writes(&self) -> bool {
        self.caches.leases.iter().any(Lease::caches_writes)
    }

    /// Every open with its client and share mode. Opens of other protocols have no handle id.
    pub fn opens(&self) -> impl Iterator<Item = (OpenKey, Client, HandleMode, Option<u64>)> {
        self.shares.iter().map(|(open, share)| match self.handles.get(open) {
            Some(opened) => (open, share.client, opened.handle.mode, Some(opened.handle.id)),
            None => (
                open,
                share.client,
                HandleMode { access: share.access.into(), deny: share.deny.into() },
                None,
            ),
        })
    }

    /// The byte-range locks of handles, as holders of advisory locks see them.
    pub fn handle_locks(&self) -> impl Iterator<Item = crate::Conflict> {
        self.handles.locks.advisory()
    }
}
