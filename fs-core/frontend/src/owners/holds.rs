//! Holds: guards that an operation keeps at another owner while its command runs.
//!
//! The operation's owner, the *coordinator*, calls the inode's owner with a [`Ticket`]. That owner takes the guards
//! that it would take for an operation of its own, and calls back. The reply to that callback is the
//! [`Outcome`], and releases the hold. So the guards live on the stack of a call, and end with it if the tenure does.
//! The locks and their order are those of a single owner, so holds add no deadlock.
//!
//! `files` has the calls that a frontend answers, and the coherence layer has its own.

pub(crate) mod files;

use crate::inode::name_locks::{NameGuard, NameLocks};
use crate::{OwnerCall, Owners};
use files::FileCall;
use namespace::Removed;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::oneshot;
use types::{FileId, FsError, Leased};
use vfs::{FsResult, OwnerId};

/// The first of the numbers that an owner gives to opens, leases, delegations and callbacks.
pub fn first_id(owner: OwnerId) -> u64 {
    u64::from(owner.0) << 56
}

/// Names a hold at its coordinator.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ticket {
    coordinator: OwnerId,
    number: u64,
}

/// What the operation did to the inodes that it held.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// Nothing that their owner has to act on.
    Released,
    /// The command may yet take effect.
    Unknown,
    /// The command changed them.
    Changed,
    /// The inode lost a link.
    Removed(Removed),
}

/// A hold that has been asked for and not granted yet.
struct Pending {
    granted: oneshot::Sender<bool>,
    outcome: oneshot::Receiver<Outcome>,
}

/// The holds of one owner. Cheap to clone. The default is that of the only owner.
#[derive(Clone, Default)]
pub struct Holds(Arc<Inner>);

#[derive(Default)]
struct Inner {
    owners: Owners,
    next: AtomicU64,
    pending: Mutex<HashMap<u64, Pending>>,
    /// Whether holds end before their command runs: a deliberate bug that tests inject.
    ends_early: AtomicBool,
}

/// Guards at another owner. Dropping this releases them, without waiting for that.
pub struct Hold {
    outcome: oneshot::Sender<Outcome>,
    ended: oneshot::Receiver<FsResult<()>>,
    /// An SMB handle denies removing the entry that the hold named.
    pub(crate) denies_removal: bool,
}

impl Hold {
    /// Releases the hold now. The result completes once the inode's owner has acted on the outcome.
    pub fn end(self, outcome: Outcome) -> impl Future<Output = ()> + Send {
        // Either fails only at the end of the tenure, which drops the state that the hold was about.
        let _ = self.outcome.send(outcome);
        async move {
            let _ = self.ended.await;
        }
    }
}

/// Name locks, here and at other owners.
#[derive(Default)]
pub struct HeldNames<'a> {
    own: Vec<NameGuard<'a>>,
    foreign: Vec<Hold>,
}

impl Holds {
    pub(crate) fn new(owners: Owners) -> Holds {
        Holds(Arc::new(Inner { owners, ..Inner::default() }))
    }

    /// The owners among which the holds are taken.
    pub fn owners(&self) -> &Owners {
        &self.0.owners
    }

    /// The owner of `file`, unless that is this one.
    pub fn foreign(&self, file: FileId) -> Option<OwnerId> {
        let owners = self.owners();
        if owners.is_alone() {
            return None;
        }
        Some(owners.map().of_file(file)).filter(|owner| *owner != owners.own())
    }

    /// Calls another frontend. `T` is the reply that `call` documents.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, owner: OwnerId, call: FileCall) -> FsResult<T> {
        crate::owners::decode(&Box::pin(self.owners().call(owner, call)).await?)
    }

    /// Like [`Self::ask`], for all other owners at once.
    pub(crate) async fn ask_others<T: DeserializeOwned>(&self, call: FileCall) -> FsResult<Vec<T>> {
        let replies = Box::pin(self.owners().call_others(call)).await?;
        replies.iter().map(|reply| crate::owners::decode(reply)).collect()
    }

    /// Takes a hold at `owner`, whose handler for the call passes the ticket to [`Self::keep`]. If the caller is
    /// cancelled, the hold is released as soon as it is granted.
    pub async fn take<C: OwnerCall>(&self, owner: OwnerId, call: impl FnOnce(Ticket) -> C) -> FsResult<Hold> {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        let call = call(Ticket { coordinator: self.owners().own(), number });
        let ((granted, is_granted), (outcome, awaited)) = (oneshot::channel(), oneshot::channel());
        self.0.pending.lock().insert(number, Pending { granted, outcome: awaited });
        let (this, (end, ended)) = (self.clone(), oneshot::channel());
        env::spawn(async move {
            let result = this.owners().call(owner, call).await.map(drop);
            this.0.pending.lock().remove(&number);
            let _ = end.send(result);
        });
        match is_granted.await {
            Ok(denies_removal) => Ok(Hold { outcome, ended, denies_removal }),
            Err(_) => Err(ended.await.ok().and_then(Result::err).unwrap_or(FsError::Uncertain)),
        }
    }

    /// Tells the coordinator that the caller has the guards of a hold, and waits for its release.
    pub async fn keep(&self, ticket: Ticket, denies_removal: bool) -> Outcome {
        let granted = FileCall::Granted { number: ticket.number, denies_removal };
        self.ask(ticket.coordinator, granted).await.unwrap_or(Outcome::Unknown)
    }

    /// The coordinator's side of [`Self::keep`].
    async fn granted(&self, number: u64, denies_removal: bool) -> Outcome {
        let Some(pending) = self.0.pending.lock().remove(&number) else { return Outcome::Released };
        let _ = pending.granted.send(denies_removal);
        if self.0.ends_early.load(Ordering::Relaxed) {
            return Outcome::Released;
        }
        pending.outcome.await.unwrap_or(Outcome::Released)
    }

    pub(crate) fn end_early(&self) {
        self.0.ends_early.store(true, Ordering::Relaxed);
    }

    /// Locks each name at the owner of its directory: in `locks` here, through `call` elsewhere.
    pub async fn lock_names<'a, C: OwnerCall>(
        &self,
        locks: &'a NameLocks,
        names: Vec<Leased>,
        call: fn(Ticket, Vec<Leased>) -> C,
    ) -> FsResult<HeldNames<'a>> {
        let mut held = HeldNames::default();
        if names.iter().all(|name| self.foreign(name.file()).is_none()) {
            held.own = locks.hold(names).await;
            return Ok(held);
        }
        let mut by_owner = BTreeMap::<OwnerId, Vec<Leased>>::new();
        for name in names {
            by_owner.entry(self.owners().map().of_file(name.file())).or_default().push(name);
        }
        // A fixed order prevents deadlock.
        for (owner, names) in by_owner {
            if owner == self.owners().own() {
                held.own = Box::pin(locks.hold(names)).await;
            } else {
                held.foreign.push(Box::pin(self.take(owner, |ticket| call(ticket, names))).await?);
            }
        }
        Ok(held)
    }
}
