//! SMB oplocks and leases (MS-FSA 2.1.5.18, MS-SMB2 3.3.1.4): the rights to cache an inode's reads, writes
//! and handles. An oplock is modelled as a lease whose key is one handle. A lease ends with its last handle.
//!
//! A conflicting access *breaks* a lease, which lowers its rights:
//!
//! - A read-only lease drops to nothing at once.
//! - Any other lease keeps its rights until the holder acknowledges, or loses them all at the deadline.
//! - A conflict during a break lowers the target. The next break is sent after the acknowledgement.
//!
//! Times are milliseconds on the caller's clock.

use crate::{Client, HandleMode, OpenKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// How long a holder has to acknowledge a break. Windows uses the same time.
pub const BREAK_TIMEOUT_MS: u64 = 35_000;
const DIRECTORY_SHIFT: u8 = 3;

/// A set of the three things that can be cached. The bits are those of MS-SMB2.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Caching(pub u8);

impl Caching {
    /// The empty set.
    pub const NONE: Caching = Caching(0);
    /// Data and attributes that were read.
    pub const READ: Caching = Caching(1);
    /// Handles that the application has closed.
    pub const HANDLE: Caching = Caching(2);
    /// Writes and byte-range locks.
    pub const WRITE: Caching = Caching(4);
    /// All three.
    pub const ALL: Caching = Caching(7);

    /// The union.
    #[must_use]
    pub const fn with(self, other: Caching) -> Caching {
        Caching(self.0 | other.0)
    }

    /// The intersection.
    #[must_use]
    pub const fn and(self, other: Caching) -> Caching {
        Caching(self.0 & other.0)
    }

    /// The difference. Nothing can be cached without [`Caching::READ`].
    #[must_use]
    pub const fn without(self, other: Caching) -> Caching {
        let rest = self.0 & !other.0 & Caching::ALL.0;
        Caching(if rest & Caching::READ.0 == 0 { 0 } else { rest })
    }

    /// Whether the sets intersect.
    #[must_use]
    pub const fn has(self, any: Caching) -> bool {
        self.0 & any.0 != 0
    }

    /// Whether this is a subset of `other`.
    #[must_use]
    pub const fn is_within(self, other: Caching) -> bool {
        self.0 & !other.0 == 0
    }

    /// This set as a request for a directory's lease. Such requests have bits of their own on the wire, so
    /// that an owner that does not track all changes of directory entries grants nothing.
    #[must_use]
    pub const fn for_directory(self) -> Caching {
        Caching(self.without(Caching::WRITE).0 << DIRECTORY_SHIFT)
    }

    /// What a [`Caching::for_directory`] asks for; `None` for any other set.
    #[must_use]
    pub const fn of_directory(self) -> Option<Caching> {
        match self.0 >> DIRECTORY_SHIFT {
            0 => None,
            wanted => Some(Caching(wanted).without(Caching::WRITE)),
        }
    }

    /// Whether a break from this state has to be acknowledged.
    #[must_use]
    pub const fn needs_acknowledgement(self) -> bool {
        !self.is_within(Caching::READ)
    }
}

impl fmt::Display for Caching {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = [(Caching::READ, 'R'), (Caching::WRITE, 'W'), (Caching::HANDLE, 'H')];
        let text: String = letters.into_iter().filter(|(bit, _)| self.has(*bit)).map(|(_, c)| c).collect();
        f.write_str(if text.is_empty() { "none" } else { &text })
    }
}

/// Names a lease. Handles with the same key do not break each other's caching.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum CacheKey {
    /// An oplock, numbered by the head.
    Oplock(u64),
    /// A lease.
    Lease {
        /// The GUID of the SMB client.
        client: u128,
        /// The key that it chose.
        key: u128,
    },
}

impl CacheKey {
    /// Whether this is [`CacheKey::Oplock`].
    #[must_use]
    pub const fn is_oplock(self) -> bool {
        matches!(self, CacheKey::Oplock(_))
    }
}

/// What a new handle is for, which decides what it breaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum OpenIntent {
    /// Attributes only: breaks nothing.
    Attributes,
    /// Attributes and the security descriptor: breaks oplocks, but no lease.
    Security,
    /// Anything else: breaks write caching.
    #[default]
    Data,
    /// Emptying the file: breaks everything.
    Overwrite,
}

/// The part of an open that concerns leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CacheRequest {
    /// The lease that the handle joins or starts.
    pub key: Option<CacheKey>,
    /// What the client wants to cache.
    pub wanted: Caching,
    /// The epoch from which a new lease counts its changes.
    pub epoch: u16,
    /// The directory lease that changes through this handle do not break.
    pub parent: Option<CacheKey>,
    /// What the handle is for.
    pub intent: OpenIntent,
    /// The open has waited for a break before, and so waits until all breaks are over.
    pub has_waited: bool,
}

/// The state of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CacheState {
    /// What may be cached.
    pub caching: Caching,
    /// Counts changes.
    pub epoch: u16,
    /// Whether a break awaits its acknowledgement.
    pub is_breaking: bool,
}

/// A break notification, which lowers a holder's caching.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheBreak {
    /// The lease.
    pub key: CacheKey,
    /// Its state before.
    pub from: Caching,
    /// The most that the holder may keep.
    pub to: Caching,
    /// Its epoch from now on.
    pub epoch: u16,
}

/// An access, other than opening a handle, that may conflict with leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CacheConflict {
    /// Another protocol reads the attributes: waits for cached writes.
    Stat,
    /// Another protocol reads or opens for reading: waits for write caching and for handles that deny reading.
    Read,
    /// Another protocol changes anything or opens for that: waits until nothing is cached.
    Change,
    /// A handle writes or locks: ends all caching by others, and does not wait.
    Write(Option<OpenKey>),
    /// A handle renames or deletes: waits for the handles that other leases cache.
    Unlink(Option<OpenKey>),
    /// What a directory lists changes: ends all leases but this one, and does not wait.
    Listing(Option<CacheKey>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Breaking {
    /// The target in the break notification.
    announced: Caching,
    /// What the waiting requests allow; at most `announced`.
    required: Caching,
    deadline: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Lease {
    /// The head that relays its breaks.
    pub(crate) client: Client,
    pub(crate) key: CacheKey,
    pub(crate) caching: Caching,
    pub(crate) epoch: u16,
    breaking: Option<Breaking>,
    /// Its handles.
    pub(crate) members: BTreeMap<OpenKey, HandleMode>,
}

impl Lease {
    pub(crate) fn state(&self) -> CacheState {
        CacheState { caching: self.caching, epoch: self.epoch, is_breaking: self.breaking.is_some() }
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.breaking.map(|breaking| breaking.deadline)
    }

    /// Whether the holder may have writes that it has not sent.
    pub(crate) fn caches_writes(&self) -> bool {
        self.caching.has(Caching::WRITE) && self.members.values().any(|mode| mode.access.write)
    }

    /// Takes `lost` away. Returns the break to send, unless one is in progress or nothing changes.
    fn take(&mut self, lost: Caching, now: u64) -> Option<CacheBreak> {
        let mut to = self.caching.without(lost);
        if to == self.caching {
            return None;
        }
        if self.key.is_oplock() {
            to = to.and(Caching::READ);
        }
        if let Some(breaking) = &mut self.breaking {
            breaking.required = breaking.required.and(to);
            return None;
        }
        self.epoch = self.epoch.wrapping_add(1);
        Some(self.announce(to, to, now.saturating_add(BREAK_TIMEOUT_MS)))
    }

    fn announce(&mut self, announced: Caching, required: Caching, deadline: u64) -> CacheBreak {
        let from = self.caching;
        debug_assert!(announced.is_within(from), "a break adds no caching");
        if from.needs_acknowledgement() {
            self.breaking = Some(Breaking { announced, required, deadline });
        } else {
            self.caching = Caching::NONE;
        }
        CacheBreak { key: self.key, from, to: announced, epoch: self.epoch }
    }

    /// Lowers the lease to what the holder keeps. If more was demanded meanwhile, returns the next break; it has
    /// the first one's deadline. Like Windows, it takes read caching in a step of its own.
    fn acknowledge(&mut self, kept: Caching) -> Option<CacheBreak> {
        self.caching = self.caching.and(kept).without(Caching::NONE);
        let Breaking { required, deadline, .. } = self.breaking.take()?;
        if self.caching.is_within(required) {
            return None;
        }
        let step = if self.caching.needs_acknowledgement() { Caching::READ } else { Caching::NONE };
        Some(self.announce(required.with(step).and(self.caching), required, deadline))
    }
}

/// The leases of one inode.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Caches {
    pub(crate) leases: Vec<Lease>,
    /// What each handle was opened with.
    pub(crate) requests: BTreeMap<OpenKey, CacheRequest>,
    /// Changes in progress. Nothing is granted meanwhile.
    pub(crate) changes: u32,
    pub(crate) breaks: Vec<(Client, CacheBreak)>,
    /// A break has ended or made progress, so waiting requests must check again.
    pub(crate) has_yielded: bool,
}

impl Caches {
    pub(crate) fn of(&self, open: OpenKey) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.members.contains_key(&open))
    }

    /// Revokes the leases whose holders have not acknowledged in time.
    pub(crate) fn expire(&mut self, now: u64) {
        for lease in &mut self.leases {
            if lease.breaking.take_if(|breaking| breaking.deadline <= now).is_some() {
                (lease.caching, self.has_yielded) = (Caching::NONE, true);
            }
        }
    }

    /// Breaks each lease by what `demand` returns: the caching to take, and whether to wait for its break.
    /// Returns the earliest deadline of the breaks to wait for.
    pub(crate) fn demand(&mut self, now: u64, demand: impl Fn(&Lease) -> (Caching, bool)) -> Option<u64> {
        self.expire(now);
        let mut until: Option<u64> = None;
        for lease in &mut self.leases {
            let (lost, waits) = demand(lease);
            if let Some(sent) = lease.take(lost, now) {
                self.breaks.push((lease.client, sent));
            }
            until = until.into_iter().chain(lease.deadline().filter(|_| waits)).min();
        }
        until
    }

    pub(crate) fn acknowledge(&mut self, open: OpenKey, kept: Caching) {
        let Some(lease) = self.leases.iter_mut().find(|lease| lease.members.contains_key(&open)) else {
            return;
        };
        self.has_yielded = true;
        if let Some(next) = lease.acknowledge(kept) {
            self.breaks.push((lease.client, next));
        }
    }

    /// Adds a handle to its lease. A new lease gets `allowed`; an existing one is upgraded only to exactly what
    /// was asked for.
    pub(crate) fn join(
        &mut self,
        (open, mode): (OpenKey, HandleMode),
        client: Client,
        request: CacheRequest,
        allowed: Caching,
    ) -> Option<&mut Lease> {
        self.requests.insert(open, request);
        let key = request.key?;
        let known = self.leases.iter().position(|lease| (lease.client, lease.key) == (client, key));
        if known.is_none() {
            let (epoch, members) = (request.epoch.wrapping_add(1), BTreeMap::new());
            self.leases.push(Lease { client, key, caching: allowed, epoch, breaking: None, members });
        }
        let at = known.unwrap_or(self.leases.len() - 1);
        let lease = &mut self.leases[at];
        let is_upgrade = lease.caching != allowed && lease.caching.is_within(allowed);
        if is_upgrade && allowed == request.wanted && lease.breaking.is_none() {
            (lease.caching, lease.epoch) = (allowed, lease.epoch.wrapping_add(1));
        }
        lease.members.insert(open, mode);
        Some(lease)
    }

    /// Adds a reclaimed handle. Its lease counts as complete and as being broken to nothing: the head does that to
    /// all its leases when the owner changes, because a break may have been lost.
    pub(crate) fn restore(
        &mut self,
        handle: (OpenKey, HandleMode),
        client: Client,
        request: CacheRequest,
        now: u64,
    ) {
        if let Some(lease) = self.join(handle, client, request, Caching::NONE) {
            lease.caching = Caching::ALL;
            lease.announce(Caching::NONE, Caching::NONE, now.saturating_add(BREAK_TIMEOUT_MS));
        }
    }

    /// Takes a handle out of its lease.
    pub(crate) fn leave(&mut self, open: OpenKey) {
        self.requests.remove(&open);
        self.leases.retain_mut(|lease| {
            self.has_yielded |= lease.members.remove(&open).is_some() && lease.breaking.is_some();
            !lease.members.is_empty()
        });
    }
}
