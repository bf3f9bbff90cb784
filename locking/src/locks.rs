//! The lock state of one inode: advisory locks in two families, their wait queue, share reservations, and the
//! handles and SMB leases of `handle_ops` and `cache_ops`.
//!
//! A lock request is granted unless it conflicts with a granted lock. Otherwise it is denied, or queued if it
//! may wait and causes no deadlock. Each release retries the queue in order, and updates [`Waits`].

mod cache_ops;
mod handle_ops;

use crate::caching::Caches;
use crate::handles::Handles;
use crate::held::Held;
use crate::limits::WAITERS_MAX;
use crate::share::Shares;
use crate::{
    Answer, Client, Conflict, Event, LockMode, OpenKey, Outcome, Owner, Request, Share, ShareAccess, Space,
    WaitId, Waits,
};
use std::collections::BTreeSet;
use types::ByteRange;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Waiter {
    wait: WaitId,
    request: Request,
}

/// The combined opens and locks of an inode's other clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Others {
    /// What their opens may do together.
    pub access: ShareAccess,
    /// What their opens deny.
    pub deny: ShareAccess,
    /// Whether they hold locks or wait for some.
    pub locks: bool,
}

/// The state of one inode; empty is the same as absent.
///
/// A new request is checked only against granted locks. Queueing it behind waiters would create deadlocks
/// among requests that POSIX grants.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Locks {
    range: Held,
    flock: Held,
    /// The clients of heads that have been granted a lock in `range`. Each stays until it ends.
    head_clients: BTreeSet<Client>,
    waiters: Vec<Waiter>,
    shares: Shares,
    /// Each handle also has an entry in `shares`.
    handles: Handles,
    caches: Caches,
}

impl Locks {
    /// Nothing held.
    #[must_use]
    pub fn new() -> Locks {
        Locks::default()
    }

    /// Whether there is no lock, wait, open or change in progress, so that the state can be dropped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.range.len() == 0
            && self.flock.len() == 0
            && self.waiters.is_empty()
            && self.shares.is_empty()
            && self.caches.changes == 0
    }

    /// Applies one event. The caller passes the same `waits` for all its inodes.
    pub fn apply(&mut self, event: Event, waits: &mut Waits) -> Outcome {
        match event {
            Event::Lock { request, wait } => self.lock(request, wait, waits),
            Event::Unlock { owner, space, range } => self.unlock(owner, space, range, waits),
            Event::Cancel { wait } => {
                self.drop_waiters(waits, |waiter| waiter.wait == wait);
                Outcome { answer: Answer::Granted, woken: Vec::new() }
            }
            Event::ReleaseOwner { owner } => {
                self.drop_waiters(waits, |waiter| waiter.request.owner == owner);
                let freed = self.release(|it| it == owner);
                self.freed(freed, waits)
            }
            Event::ReleaseClient { client } => self.release_client(client, waits),
            Event::Open { open, share } => {
                Outcome { answer: self.shares.set(open, share), woken: Vec::new() }
            }
            Event::Close { open } => {
                self.shares.remove(open);
                self.caches.leave(open);
                let freed = self.handles.remove(open);
                self.freed(freed, waits)
            }
        }
    }

    /// Replaces the locks of `client` without checking for conflicts. Returns the waits that this ends.
    pub fn replace(
        &mut self,
        client: Client,
        held: impl IntoIterator<Item = (Space, Conflict)>,
        waits: &mut Waits,
    ) -> Vec<(WaitId, Answer)> {
        self.release(|it| it.client == client);
        for (space, held) in held {
            self.set(held.owner, space, held.range, Some(held.mode));
        }
        self.freed(true, waits).woken
    }

    /// Moves the opens and locks of the chosen clients to their [`Client::previous`], so that these clients can
    /// take them again while all others stay excluded.
    pub fn set_aside(&mut self, chosen: impl Fn(Client) -> bool, waits: &mut Waits) {
        self.shares.set_aside(&chosen);
        self.flock.set_aside(&chosen);
        let moved: Vec<Client> = self.head_clients.iter().copied().filter(|client| chosen(*client)).collect();
        self.head_clients.extend(moved.into_iter().map(Client::previous));
        if self.range.set_aside(&chosen) {
            self.refresh(Space::Range, ByteRange::ALL, waits);
        }
    }

    /// The lock with the lowest offset that conflicts with `request`.
    #[must_use]
    pub fn test(&self, request: &Request) -> Option<Conflict> {
        let range = in_space(request.space, request.range);
        let advisory = self.held(request.space).conflicts(request.owner, range, request.mode).next().copied();
        let other_family = self.conflict_in_other_family(request);
        if request.space == Space::Flock {
            return advisory.or(other_family);
        }
        let mandatory = self.handles.locks.advisory().filter(|held| held.conflicts(range, request.mode));
        advisory.into_iter().chain(mandatory).chain(other_family).min_by_key(|held| held.range.offset)
    }

    /// A conflict between flock(2) and a lock of the whole file over NFS or SMB, in either direction.
    fn conflict_in_other_family(&self, request: &Request) -> Option<Conflict> {
        match request.space {
            _ if request.reclaim => None,
            Space::Range if request.from_head => self.conflicting_flock(request.range, request.mode),
            Space::Range => None,
            Space::Flock => {
                let from_start = self.range.iter().take_while(|held| held.range.offset == 0).copied();
                from_start
                    .filter(|held| self.head_clients.contains(&held.owner.client))
                    .chain(self.handles.locks.advisory())
                    .find(|held| is_whole_file(held.range) && held.mode.conflicts(request.mode))
            }
        }
    }

    /// The flock(2) lock that keeps a client of NFS or SMB from locking `range`.
    fn conflicting_flock(&self, range: ByteRange, mode: LockMode) -> Option<Conflict> {
        if !is_whole_file(range) {
            return None;
        }
        self.flock.iter().find(|held| held.mode.conflicts(mode)).copied()
    }

    /// Whether an access without an open (or through `except`) is denied by a share reservation.
    #[must_use]
    pub fn denies(&self, access: ShareAccess, except: Option<OpenKey>) -> bool {
        self.shares.refuses(access, ShareAccess::NONE, except)
    }

    /// The reservation of an open.
    #[must_use]
    pub fn share(&self, open: OpenKey) -> Option<&Share> {
        self.shares.get(open)
    }

    /// The opens and locks of all clients but `client`.
    #[must_use]
    pub fn others(&self, client: Client) -> Others {
        let (access, deny) = self.shares.others(client);
        let advisory = self.range.iter().chain(self.flock.iter()).copied();
        let mut holders = advisory.chain(self.handles.locks.advisory()).map(|held| held.owner);
        let mut waiters = self.waiters.iter().map(|waiter| waiter.request.owner);
        let is_other = |owner: Owner| owner.client != client;
        Others { access, deny, locks: holders.any(is_other) || waiters.any(is_other) }
    }

    /// The client of each open for reading, except the opens of `client`.
    #[must_use]
    pub fn other_readers(&self, client: Client) -> Vec<Client> {
        let others = self.shares.iter().filter(|(_, share)| share.access.read && share.client != client);
        others.map(|(_, share)| share.client).collect()
    }

    /// The granted locks of a family, lowest offset first.
    pub fn held_in(&self, space: Space) -> impl Iterator<Item = &Conflict> {
        self.held(space).iter()
    }

    /// Number of ranges held, of waits, of opens.
    #[must_use]
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.range.len() + self.flock.len(), self.waiters.len(), self.shares.len())
    }

    /// Whether `owner` holds anything in either family (RFC 8881 18.38: FREE_STATEID, LOCKS_HELD).
    #[must_use]
    pub fn holds(&self, owner: Owner) -> bool {
        self.range.iter().chain(self.flock.iter()).any(|held| held.owner == owner)
    }

    fn held(&self, space: Space) -> &Held {
        match space {
            Space::Range => &self.range,
            Space::Flock => &self.flock,
        }
    }

    /// Sets a range of one space, within the bound on both together.
    fn set(&mut self, owner: Owner, space: Space, range: ByteRange, mode: Option<LockMode>) -> Answer {
        let (held, elsewhere) = match space {
            Space::Range => (&mut self.range, self.flock.len()),
            Space::Flock => (&mut self.flock, self.range.len()),
        };
        held.set(owner, range, mode, elsewhere)
    }

    /// Grants a request. Only [`Locks::replace`] and [`Locks::set_aside`] add locks in another way.
    fn grant(&mut self, request: &Request) -> Answer {
        debug_assert_eq!(self.test(request), None, "no conflicting locks are granted");
        if request.from_head && request.space == Space::Range {
            self.head_clients.insert(request.owner.client);
        }
        self.set(request.owner, request.space, request.range, Some(request.mode))
    }

    fn lock(&mut self, request: Request, wait: Option<WaitId>, waits: &mut Waits) -> Outcome {
        let request = Request { range: in_space(request.space, request.range), ..request };
        let Request { owner, space, range, mode, .. } = request;
        if range.is_empty() || wait.is_some_and(|wait| waits.contains(wait)) {
            return Outcome { answer: Answer::Invalid, woken: Vec::new() };
        }
        let changes = self.held(space).of(owner, range).any(|held| held.mode != mode);
        // flock(2) gives up the old mode before it asks for the new one; two upgraders do not block each other.
        if space == Space::Flock && changes {
            self.flock.remove(|it| it == owner);
        }
        let answer = match self.test(&request) {
            None => self.grant(&request),
            Some(conflict) => match wait {
                None => Answer::Denied(conflict),
                Some(wait) => self.enqueue(Waiter { wait, request }, waits),
            },
        };
        let woken = if changes { self.wake(waits) } else { Vec::new() };
        self.refresh(space, range, waits);
        Outcome { answer, woken }
    }

    fn enqueue(&mut self, waiter: Waiter, waits: &mut Waits) -> Answer {
        if self.waiters.len() >= WAITERS_MAX {
            return Answer::Full;
        }
        let blockers = self.blockers(&waiter.request);
        if waits.closes_cycle(waiter.request.owner, &blockers) {
            return Answer::Deadlock;
        }
        waits.set(waiter.wait, waiter.request.owner, blockers);
        self.waiters.push(waiter);
        Answer::Waiting
    }

    /// The owners that a request waits for in the graph. None for flock(2), which detects no deadlocks: its
    /// owners are open file descriptions, which processes share.
    fn blockers(&self, request: &Request) -> Vec<Owner> {
        if request.space == Space::Flock {
            return Vec::new();
        }
        let mut owners: Vec<Owner> = self
            .held(request.space)
            .conflicts(request.owner, request.range, request.mode)
            .map(|held| held.owner)
            .collect();
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    fn unlock(&mut self, owner: Owner, space: Space, range: ByteRange, waits: &mut Waits) -> Outcome {
        let range = in_space(space, range);
        if range.is_empty() {
            return Outcome { answer: Answer::Invalid, woken: Vec::new() };
        }
        let freed = self.held(space).of(owner, range).next().is_some();
        match self.set(owner, space, range, None) {
            Answer::Granted => self.freed(freed, waits),
            answer => Outcome { answer, woken: Vec::new() },
        }
    }

    fn release(&mut self, chosen: impl Fn(Owner) -> bool) -> bool {
        self.range.remove(&chosen) | self.flock.remove(&chosen)
    }

    fn release_client(&mut self, client: Client, waits: &mut Waits) -> Outcome {
        self.drop_waiters(waits, |waiter| waiter.request.owner.client == client);
        self.shares.remove_client(client);
        self.head_clients.remove(&client);
        let mut freed = self.release(|it| it.client == client);
        for open in self.handles.of_client(client) {
            self.caches.leave(open);
            freed |= self.handles.remove(open);
        }
        self.freed(freed, waits)
    }

    fn freed(&mut self, freed: bool, waits: &mut Waits) -> Outcome {
        let woken = if freed { self.wake(waits) } else { Vec::new() };
        if freed {
            for space in [Space::Range, Space::Flock] {
                self.refresh(space, ByteRange::ALL, waits);
            }
        }
        Outcome { answer: Answer::Granted, woken }
    }

    /// Grants queued requests in order of arrival, and repeats if needed: a grant that changes the mode of a
    /// range can weaken a lock, or split a lock of the whole file, and so unblock earlier waiters.
    fn wake(&mut self, waits: &mut Waits) -> Vec<(WaitId, Answer)> {
        let mut woken = Vec::new();
        let mut again = true;
        while again {
            again = false;
            for Waiter { wait, request } in std::mem::take(&mut self.waiters) {
                if self.test(&request).is_some() {
                    self.waiters.push(Waiter { wait, request });
                    continue;
                }
                let Request { owner, space, range, mode, .. } = request;
                again |= self.held(space).of(owner, range).any(|held| held.mode != mode);
                waits.remove(wait);
                woken.push((wait, self.grant(&request)));
            }
        }
        woken
    }

    /// Updates the graph's edges for the waiters in a range.
    fn refresh(&self, space: Space, range: ByteRange, waits: &mut Waits) {
        for waiter in &self.waiters {
            if waiter.request.space == space && waiter.request.range.overlaps(&range) {
                waits.set(waiter.wait, waiter.request.owner, self.blockers(&waiter.request));
            }
        }
    }

    fn drop_waiters(&mut self, waits: &mut Waits, which: impl Fn(&Waiter) -> bool) {
        self.waiters.retain(|waiter| {
            let drop = which(waiter);
            if drop {
                waits.remove(waiter.wait);
            }
            !drop
        });
    }
}

/// Whether a range covers every byte that a file can have. For flock(2), Linux sends offset 0 and a length of all ones
/// over NFS 4, of 0 ("to the end") over NLM, and of 2^63 over SMB.
fn is_whole_file(range: ByteRange) -> bool {
    range.offset == 0 && range.end >= i64::MAX as u64
}

/// flock(2) knows only the whole file.
fn in_space(space: Space, range: ByteRange) -> ByteRange {
    match space {
        Space::Range => range,
        Space::Flock => ByteRange::ALL,
    }
}
