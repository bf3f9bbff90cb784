//! Holds: guards that an operation keeps at another owner while its command runs.
//!
//! The operation's owner, the *coordinator*, calls the inode's owner with a [`Ticket`]. That owner takes the guards
//! that it would take for an operation of its own, and calls back. The reply to that callback is the
//! [`Outcome`], and releases the hold. So the guards live on the stack of a call, and end with it if either owner is lost.
//! The locks and their order are those of a single owner, so holds add no deadlock.
//!
//! A hold is never recovered: `claims` keeps the command from taking effect without it, and the client resends its
//! request. `files` and `steps` have the calls that a frontend answers, and the coherence layer has its own.

mod claims;
pub(crate) mod files;
mod new_files;
mod steps;

pub use claims::{Claim, under};
pub(crate) use claims::{submit, submit_at};
pub use new_files::{Delegated, NewFileCall};
pub(crate) use new_files::{ExclusiveOpen, Opened};
pub use steps::AwaitSessions;
pub(crate) use steps::Step;

use crate::inode::name_locks::{NameGuard, NameLocks};
use crate::{OwnerCall, Owners};
use claims::{Kept, Status};
use files::FileCall;
use metadata::Run;
use namespace::Removed;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use types::{FileId, FsError, Leased};
use vfs::{FsResult, OwnerId};

const REPEAT_TIMEOUT: Duration = Duration::from_secs(30);
const REPEAT_PAUSE: Duration = Duration::from_millis(250);

/// The first of the numbers that an owner gives to opens, leases, delegations and callbacks.
pub fn first_id(owner: OwnerId) -> u64 {
    u64::from(owner.0) << 56
}

/// The error of an operation that has lost a call before it changed anything.
pub fn without_effect(error: FsError) -> FsError {
    if error == FsError::Uncertain { FsError::Delay } else { error }
}

/// The error of an operation whose command has taken effect. A deferral would let the client retry under a new request
/// ID, which finds no cached reply.
pub(crate) fn after_effect(error: FsError) -> FsError {
    if matches!(error, FsError::Delay | FsError::Grace) { FsError::Uncertain } else { error }
}

/// Names a hold. No ticket is used twice in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Ticket {
    coordinator: OwnerId,
    epoch: u32,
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
    granted: oneshot::Sender<(Run, bool)>,
    status: Arc<Status>,
    outcome: oneshot::Receiver<Outcome>,
}

/// The holds of one owner. Cheap to clone. The default is that of the only owner.
#[derive(Clone, Default)]
pub struct Holds(Arc<Inner>);

#[derive(Default)]
struct Inner {
    owners: Owners,
    next: AtomicU64,
    run: Run,
    pending: Mutex<BTreeMap<Ticket, Pending>>,
    kept: Kept,
    /// Whether commands run although their holds are lost: a deliberate bug that tests inject.
    ignores_claims: AtomicBool,
    /// Whether holds end before their command runs: a deliberate bug that tests inject.
    ends_early: AtomicBool,
}

/// Guards at another owner. Dropping this releases them, without waiting for that.
pub struct Hold {
    claim: Claim,
    outcome: oneshot::Sender<Outcome>,
    ended: oneshot::Receiver<FsResult<()>>,
    /// An SMB handle denies removing the entry that the hold named.
    pub(crate) denies_removal: bool,
}

impl Hold {
    /// What a command that relies on this hold has to run [`under`].
    pub fn claim(&self) -> Claim {
        self.claim.clone()
    }

    /// Releases the hold now. The result completes once the inode's owner has acted on the outcome.
    pub fn end(self, outcome: Outcome) -> impl Future<Output = ()> + Send {
        // A holder that misses the outcome scans for what the command has left, and so does its successor.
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

impl HeldNames<'_> {
    /// The claims of the locks at other owners.
    pub fn claims(&self) -> Vec<Claim> {
        self.foreign.iter().map(Hold::claim).collect()
    }

    /// Fails if a lock is known to be lost. For an operation that has no command.
    pub(crate) fn check(&self) -> FsResult<()> {
        if self.foreign.iter().any(|hold| hold.claim.has_ended()) { Err(FsError::Delay) } else { Ok(()) }
    }
}

impl Holds {
    pub(crate) fn new(owners: Owners, run: Run) -> Holds {
        Holds(Arc::new(Inner { owners, run, ..Inner::default() }))
    }

    fn ticket(&self) -> Ticket {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        Ticket { coordinator: self.owners().own(), epoch: self.0.run.epoch, number }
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
    pub(crate) async fn call<T: DeserializeOwned>(&self, owner: OwnerId, call: FileCall) -> FsResult<T> {
        crate::owners::decode(&Box::pin(self.owners().call(owner, call)).await?)
    }

    /// Like [`Self::call`] for background work that may run twice. Repeats the call over a fail-over.
    pub(crate) async fn call_repeatedly<T: DeserializeOwned>(
        &self,
        owner: OwnerId,
        call: impl Fn() -> FileCall,
    ) -> FsResult<T> {
        let until = Instant::now() + REPEAT_TIMEOUT;
        loop {
            match self.call(owner, call()).await {
                Err(FsError::Delay | FsError::Uncertain) if Instant::now() < until => {}
                result => return result,
            }
            sleep(REPEAT_PAUSE).await;
        }
    }

    /// Takes a hold at `owner`, whose handler for the call passes the ticket to [`Self::keep`]. If the caller is
    /// cancelled, the hold is released as soon as it is granted.
    pub async fn take<C: OwnerCall>(&self, owner: OwnerId, call: impl FnOnce(Ticket) -> C) -> FsResult<Hold> {
        let (ticket, status) = (self.ticket(), Arc::<Status>::default());
        let call = call(ticket);
        let ((granted, is_granted), (outcome, awaited)) = (oneshot::channel(), oneshot::channel());
        self.0.pending.lock().insert(ticket, Pending { granted, status: status.clone(), outcome: awaited });
        let (this, of_call, (end, ended)) = (self.clone(), status.clone(), oneshot::channel());
        env::spawn(async move {
            let result = this.owners().call(owner, call).await.map(drop);
            of_call.has_ended.store(true, Ordering::Release);
            this.0.pending.lock().remove(&ticket);
            let _ = end.send(result);
        });
        match is_granted.await {
            Ok((run, denies_removal)) => Ok(Hold {
                claim: Claim { holder: owner, run, ticket, status },
                outcome,
                ended,
                denies_removal,
            }),
            Err(_) => Err(ended.await.ok().and_then(Result::err).map_or(FsError::Delay, without_effect)),
        }
    }

    /// Notifies the coordinator that the caller has the guards of a hold, and waits for its release or its loss. After
    /// that, no command under the hold reaches this owner's shards.
    pub async fn keep(&self, ticket: Ticket, denies_removal: bool) -> Outcome {
        let granted = FileCall::Granted { ticket, run: self.0.run, denies_removal };
        match self.0.kept.during(ticket, self.call::<Outcome>(ticket.coordinator, granted)).await {
            Ok(outcome) => outcome,
            // The coordinator never learned of the grant.
            Err(FsError::Delay) => Outcome::Released,
            Err(_) => Outcome::Unknown,
        }
    }

    /// The coordinator's side of [`Self::keep`].
    async fn granted(&self, ticket: Ticket, run: Run, denies_removal: bool) -> Outcome {
        let Some(pending) = self.0.pending.lock().remove(&ticket) else { return Outcome::Released };
        let _ = pending.granted.send((run, denies_removal));
        if self.0.ends_early.load(Ordering::Relaxed) {
            return Outcome::Released;
        }
        match pending.outcome.await {
            Ok(outcome) => outcome,
            Err(_) if pending.status.is_in_doubt.load(Ordering::Acquire) => Outcome::Unknown,
            Err(_) => Outcome::Released,
        }
    }

    pub(crate) fn end_early(&self) {
        self.0.ends_early.store(true, Ordering::Relaxed);
        self.ignore_claims();
    }

    pub(crate) fn ignore_claims(&self) {
        self.0.ignores_claims.store(true, Ordering::Relaxed);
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
