//! The locks that this mount's owners hold, kept to reclaim after a daemon restart, and whether the daemon
//! knows of them.
//!
//! The mount decides the locks of a delegated file locally, with the same state machine as the daemon. A
//! request that must block goes to the daemon, which has the wait-for graph. The mount reports its locks
//! before such a request, and before another client takes a lock.

use super::file::FileBuffer;
use super::{FLUSH_AGE, WriteBehind};
use crate::links::Scope;
use locking::{Answer, Client, Conflict, Event, LockMode, Locks, Owner, Space, Waits};
use std::sync::Arc;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;
use types::{ByteRange, DelegationId, FileId};
use vfs::{
    ClientId, FsResult, Lock, LockKind, LockOwner, LockSpace, ReleaseOwner, TestLock, TestLockReply, decided,
    in_way,
};

const SPACES: [Space; 2] = [Space::Range, Space::Flock];

/// The locks of one file.
#[derive(Default)]
pub(super) struct FileLocks {
    held: Locks,
    /// Set while the daemon's view may differ from `held`.
    told: Option<ReportedLocks>,
    /// The number of requests bound for the daemon. The daemon decides as long as there are any.
    asking: u32,
    /// How many of those the daemon may have received. The mount does not report its locks meanwhile, because
    /// the daemon may be changing them.
    sent: u32,
    /// Whether any request has ever been bound for the daemon.
    has_asked: bool,
    /// Whether the file's current owner has granted a lock of it.
    was_granted: bool,
    /// The requests in flight for a shared range, each with the exclusive parts that a recovery has made shared.
    conversions: Vec<(Lock, Vec<ByteRange>)>,
}

/// The daemon's view of the locks.
struct ReportedLocks {
    /// `None`: the daemon's view is unknown.
    locks: Option<Locks>,
    /// Whether the mount has decided a request since. The delegation must then not be returned without a report.
    lacks_decision: bool,
    since: Instant,
}

/// Which side decides a lock request.
pub(crate) enum LockAuthority<'a, T> {
    /// The mount has decided, with this result.
    Here(T),
    /// The daemon decides, after the mount has reported its locks.
    Daemon(RemoteLockGuard<'a>),
}

/// While this guard exists, the daemon decides the locks of a file.
pub(crate) struct RemoteLockGuard<'a> {
    behind: &'a WriteBehind,
    file: FileId,
    /// The daemon may have received the request.
    is_sent: bool,
    /// The daemon's reply is recorded.
    is_settled: bool,
}

impl Drop for RemoteLockGuard<'_> {
    fn drop(&mut self) {
        self.behind.table.lock().edit(self.file, |of| {
            of.locks.asking -= 1;
            of.locks.sent -= u32::from(self.is_sent);
            if self.is_sent && !self.is_settled {
                of.locks.doubt();
            }
        });
    }
}

fn apply(locks: &mut Locks, event: Event) -> Answer {
    // No request blocks at the mount.
    locks.apply(event, &mut Waits::new()).answer
}

impl FileLocks {
    /// Whether there is no lock state to keep, given that the file is not delegated.
    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.asking == 0
    }

    /// Whether no lock request is bound for the daemon.
    pub(super) fn are_here(&self) -> bool {
        self.asking == 0
    }

    /// Whether the locks need to be reported to the daemon, and may be now.
    pub(super) fn are_untold(&self) -> bool {
        self.told.is_some() && self.sent == 0
    }

    /// Whether the daemon may be missing a local decision.
    pub(super) fn differ(&self) -> bool {
        self.told.as_ref().is_some_and(|told| told.lacks_decision)
    }

    /// Whether a report to the daemon is due now.
    fn is_due(&self, now: Instant) -> bool {
        self.told.as_ref().is_some_and(|told| now.saturating_duration_since(told.since) >= FLUSH_AGE)
    }

    fn decide(&mut self, event: Event) -> Answer {
        let before = if self.told.is_none() { Some(self.held.clone()) } else { None };
        let answer = apply(&mut self.held, event);
        if before.as_ref().is_some_and(|before| *before != self.held) {
            self.told = Some(ReportedLocks { locks: before, lacks_decision: true, since: Instant::now() });
        } else if self.told.as_ref().is_some_and(|told| told.locks.as_ref() == Some(&self.held)) {
            self.told = None;
        } else if let Some(told) = &mut self.told {
            // Even an unlock that changes nothing here may take back what the daemon has granted to a cancelled wait.
            told.lacks_decision = true;
        }
        answer
    }

    /// Starts a new delegation. The daemon's view may date from before it.
    pub(super) fn begin(&mut self) {
        if self.has_asked {
            self.doubt();
        }
    }

    /// Marks the daemon's view as unknown.
    fn doubt(&mut self) {
        let since = self.told.as_ref().map_or_else(Instant::now, |told| told.since);
        self.told = Some(ReportedLocks { locks: None, lacks_decision: self.differ(), since });
    }

    /// Records the daemon's reply. The daemon may have executed other requests in flight before this one.
    fn answered(&mut self, event: Event) {
        self.note(event);
        if self.sent > 1 {
            self.doubt();
        }
    }

    /// Applies the daemon's decision. A lock that seems to conflict was released earlier, by a request whose
    /// reply is still in flight.
    fn note(&mut self, event: Event) {
        while let (Answer::Denied(other), Event::Lock { request, .. }) = (apply(&mut self.held, event), event)
        {
            let offset = other.range.offset.max(request.range.offset);
            let range = ByteRange { offset, end: other.range.end.min(request.range.end) };
            apply(&mut self.held, Event::Unlock { owner: other.owner, space: request.space, range });
        }
    }

    /// Records that the daemon refused a lock. An owner that converts a flock(2) lock loses the one it had.
    fn refused(&mut self, event: Event) {
        let Event::Lock { request, .. } = event else { return };
        let had = |held: &Conflict| held.owner == request.owner && held.mode != request.mode;
        if request.space == Space::Flock && self.held.held_in(Space::Flock).any(had) {
            self.note(Event::Unlock { owner: request.owner, space: request.space, range: request.range });
        }
    }

    /// Records what a request releases whatever its reply: an unlocked range, a flock(2) lock that is being
    /// converted, or exclusive access that is being downgraded to shared.
    fn gives_up(&mut self, event: Event) {
        let Event::Lock { request, .. } = event else { return self.note(event) };
        let ByteRange { offset, end } = request.range;
        let own = self.held.held_in(request.space).filter(|held| held.owner == request.owner);
        let bytes: u64 =
            own.map(|held| held.range.end.min(end).saturating_sub(held.range.offset.max(offset))).sum();
        if request.mode == LockMode::Shared && bytes == request.range.len() {
            self.note(event);
        } else {
            self.refused(event);
        }
    }

    /// The parts of `range` that `owner` holds in `mode`.
    fn parts(&self, owner: Owner, range: ByteRange, mode: LockMode) -> Vec<ByteRange> {
        let own = self.held.held_in(Space::Range).filter(|held| held.owner == owner && held.mode == mode);
        own.filter(|held| held.range.overlaps(&range))
            .map(|held| ByteRange {
                offset: held.range.offset.max(range.offset),
                end: held.range.end.min(range.end),
            })
            .collect()
    }

    /// The previous owner may have granted the conversions in flight, and then let other clients share their ranges.
    fn assume_conversions(&mut self) {
        let mut conversions = std::mem::take(&mut self.conversions);
        for (lock, weakened) in &mut conversions {
            for range in self.parts(lock.owner.into(), lock.range, LockMode::Exclusive) {
                self.note(Lock { range, ..lock.clone() }.event(None));
                weakened.push(range);
            }
        }
        self.conversions = conversions;
    }

    /// The ranges that a recovery has made shared for `lock`, as far as they still are.
    fn weakened(&self, lock: &Lock) -> Vec<ByteRange> {
        let ranges =
            self.conversions.iter().filter(|(other, _)| other == lock).flat_map(|(_, ranges)| ranges);
        ranges.flat_map(|range| self.parts(lock.owner.into(), *range, LockMode::Shared)).collect()
    }

    fn is_downgrade(&self, lock: &Lock) -> bool {
        lock.kind == LockKind::Shared
            && lock.space == LockSpace::Range
            && !self.parts(lock.owner.into(), lock.range, LockMode::Exclusive).is_empty()
    }

    /// The requests that take back a grant of `lock` that is not recorded here. A downgrade has none, since others may
    /// share the range by now.
    fn undoing(&self, lock: &Lock) -> Vec<Lock> {
        if self.is_downgrade(lock) {
            return Vec::new();
        }
        let part = |offset, end, kind| Lock {
            range: ByteRange { offset, end },
            kind,
            open: None,
            wait: false,
            ..lock.clone()
        };
        let (owner, mut next, mut requests) = (Owner::from(lock.owner), lock.range.offset, Vec::new());
        let own = self.held.held_in(lock.space.into()).filter(|held| held.owner == owner);
        for held in own.filter(|held| held.range.overlaps(&lock.range)) {
            let (offset, end) = (held.range.offset.max(next), held.range.end.min(lock.range.end));
            requests.push(part(next, offset, LockKind::Unlock));
            requests.push(part(offset, end, LockKind::from(held.mode)));
            next = end;
        }
        requests.push(part(next, lock.range.end, LockKind::Unlock));
        requests.retain(|request| !request.range.is_empty() && request.kind != lock.kind);
        requests
    }

    fn all(&self, file: FileId) -> impl Iterator<Item = Lock> {
        let of = move |space| self.held.held_in(space).map(move |held| Lock::again(file, space, held));
        SPACES.into_iter().flat_map(of)
    }
}

impl WriteBehind {
    /// Decides locally from the file's locks, or leaves the decision to the daemon.
    fn decide<T>(
        &self,
        file: FileId,
        decide: impl FnOnce(&mut FileLocks) -> Option<T>,
    ) -> LockAuthority<'_, T> {
        let mut table = self.table.lock();
        let (is_locker, has_several_owners) = (table.is_locker, table.has_several_owners);
        let decided = table.edit(file, |of| {
            let may = if has_several_owners { of.locks.was_granted } else { is_locker };
            let decided =
                if may && of.decides_on_locks(Instant::now()) { decide(&mut of.locks) } else { None };
            if decided.is_none() {
                of.locks.asking += 1;
                of.locks.has_asked = true;
            }
            (decided, of.locks.are_untold())
        });
        match decided {
            (Some(decided), is_untold) => {
                table.has_decided |= is_untold;
                // The flusher keeps checking by itself for as long as there are locks to report.
                if is_untold && !std::mem::replace(&mut table.looks_again, true) {
                    self.news.notify_one();
                }
                LockAuthority::Here(decided)
            }
            (None, _) => LockAuthority::Daemon(RemoteLockGuard::new(self, file)),
        }
    }

    pub(crate) fn lock(&self, lock: &Lock) -> LockAuthority<'_, FsResult<()>> {
        self.decide(lock.file, |locks| match locks.decide(lock.event(None)) {
            Answer::Denied(_) if lock.wait => None,
            answer => Some(decided(answer)),
        })
    }

    pub(crate) fn test_lock(&self, test: &TestLock) -> LockAuthority<'_, TestLockReply> {
        self.decide(test.file, |locks| {
            let conflict = test.request().and_then(|request| locks.held.test(&request));
            Some(TestLockReply { conflict: conflict.map(in_way) })
        })
    }

    pub(crate) fn release_owner(&self, request: &ReleaseOwner) -> LockAuthority<'_, ()> {
        self.decide(request.file, |locks| {
            locks.decide(request.event());
            Some(())
        })
    }

    /// The mutex to hold while reporting the locks of `file`, and a guard that keeps them from changing.
    /// `None` if the daemon already knows them or is deciding a request.
    pub(crate) fn tells(&self, file: FileId) -> Option<(Arc<AsyncMutex<()>>, RemoteLockGuard<'_>)> {
        let mut table = self.table.lock();
        let of = table.files.get_mut(&file).filter(|of| of.has_to_tell())?;
        of.locks.asking += 1;
        Some((of.order.clone(), RemoteLockGuard::new(self, file)))
    }

    /// The files whose locks are due to be reported, and whether to check again soon.
    pub(crate) fn untold(&self, now: Instant) -> (Vec<FileId>, bool) {
        let mut table = self.table.lock();
        if !table.looks_again {
            return (Vec::new(), false);
        }
        let untold = table.files.iter().filter(|(_, of)| of.has_to_tell());
        // A lock report or flush in progress continues until it is done.
        let is_due = |of: &FileBuffer| of.locks.is_due(now) && of.order.try_lock().is_ok();
        let (due, later): (Vec<_>, Vec<_>) = untold.partition(|(_, of)| is_due(of));
        let (due, is_later) = (due.into_iter().map(|(file, _)| *file).collect::<Vec<_>>(), !later.is_empty());
        let has_decided = std::mem::take(&mut table.has_decided);
        table.looks_again = has_decided || is_later || !due.is_empty();
        (due, table.looks_again)
    }

    /// See [`FileBuffer::sole_use`].
    pub(crate) fn sole_use(&self, file: FileId) -> Option<DelegationId> {
        self.table.lock().files.get(&file)?.sole_use(Instant::now())
    }

    /// Whether the file has been locked since its entry was made.
    pub(crate) fn has_been_locked(&self, file: FileId) -> bool {
        self.table
            .lock()
            .files
            .get(&file)
            .is_some_and(|of| of.locks.has_asked || !of.locks.is_idle() || of.locks.told.is_some())
    }

    /// Drops all locks of an owner on the file.
    pub(crate) fn forget_owner(&self, file: FileId, owner: LockOwner) {
        self.table.lock().edit(file, |of| of.locks.note(Event::ReleaseOwner { owner: owner.into() }));
    }

    pub(crate) fn forget_locks_of(&self, client: ClientId, scope: &Scope) {
        let mut table = self.table.lock();
        let files: Vec<_> = table.files.keys().copied().filter(|file| scope.has(*file)).collect();
        for file in files {
            table.edit(file, |of| of.locks.note(Event::ReleaseClient { client: Client(client.0) }));
        }
    }

    /// Call before sending a request for a shared range. Until [`Self::end_conversion`], a recovery reclaims the
    /// exclusive parts of that range as shared.
    pub(crate) fn begin_conversion(&self, lock: &Lock) {
        self.table.lock().edit(lock.file, |of| of.locks.conversions.push((lock.clone(), Vec::new())));
    }

    /// The ranges that the owner of `lock` holds shared only because of such a recovery.
    pub(crate) fn weakened(&self, lock: &Lock) -> Vec<ByteRange> {
        self.table.lock().edit(lock.file, |of| of.locks.weakened(lock))
    }

    /// See [`vfs::Vfs::is_downgrade`].
    pub(crate) fn is_downgrade(&self, lock: &Lock) -> bool {
        self.table.lock().files.get(&lock.file).is_some_and(|of| of.locks.is_downgrade(lock))
    }

    /// The requests that set the range of a cancelled `lock` back to what its owner holds.
    pub(crate) fn undoing(&self, lock: &Lock) -> Vec<Lock> {
        self.table.lock().edit(lock.file, |of| of.locks.undoing(lock))
    }

    /// Returns whether any range is still [`Self::weakened`].
    pub(crate) fn end_conversion(&self, lock: &Lock) -> bool {
        self.table.lock().edit(lock.file, |of| {
            let is_weakened = !of.locks.weakened(lock).is_empty();
            if let Some(at) = of.locks.conversions.iter().position(|(other, _)| other == lock) {
                of.locks.conversions.remove(at);
            }
            is_weakened
        })
    }

    /// Prepares to send the [`WriteBehind::claims`] in `scope` to an owner that has no state of this mount. The
    /// mount decides none of them locally until that owner has granted a lock.
    pub(crate) fn begin_recovery(&self, scope: &Scope) {
        let mut table = self.table.lock();
        (table.is_locker, table.has_several_owners) = (false, !scope.is_all());
        for (_, of) in table.files.iter_mut().filter(|(file, _)| scope.has(**file)) {
            (of.locks.told, of.locks.was_granted) = (None, false);
            of.locks.assume_conversions();
        }
    }

    /// All held locks, as reclaim requests.
    pub(crate) fn claims(&self) -> Vec<Lock> {
        let table = self.table.lock();
        let all = table.files.iter().flat_map(|(file, of)| of.locks.all(*file));
        all.map(|lock| Lock { reclaim: true, ..lock }).collect()
    }
}

impl<'a> RemoteLockGuard<'a> {
    fn new(behind: &'a WriteBehind, file: FileId) -> RemoteLockGuard<'a> {
        RemoteLockGuard { behind, file, is_sent: false, is_settled: false }
    }

    /// Whether the request may go to the daemon now; if so, it counts as sent. `false`: the mount must report
    /// its locks first.
    pub(crate) fn goes(&mut self) -> bool {
        let may = self.behind.table.lock().edit(self.file, |of| {
            let may = !of.has_to_tell();
            of.locks.sent += u32::from(may);
            may
        });
        self.is_sent = may;
        may
    }

    /// The locks to report, and their delegation. `None`: the daemon knows them, or it is too late. The
    /// daemon's view counts as unknown until [`RemoteLockGuard::told`].
    pub(crate) fn untold(&self) -> Option<(DelegationId, Vec<Lock>)> {
        let mut table = self.behind.table.lock();
        let of = table.files.get_mut(&self.file).filter(|of| of.has_to_tell())?;
        of.locks.doubt();
        Some((of.delegation()?, of.locks.all(self.file).collect()))
    }

    /// Whether a queued close has returned the delegation since, and the daemon lacks no local decision.
    pub(crate) fn is_needless(&self) -> bool {
        self.behind.table.lock().edit(self.file, |of| of.delegation().is_none() && !of.locks.differ())
    }

    /// Records that the daemon accepted the report.
    pub(crate) fn told(self) {
        self.behind.table.lock().edit(self.file, |of| of.locks.told = None);
    }

    /// Records that the daemon rejected the report: all locks are lost, and so is the delegation.
    pub(crate) fn lost(self) {
        let mut table = self.behind.table.lock();
        table.edit(self.file, |of| {
            (of.locks.held, of.locks.told) = (Locks::new(), None);
            of.stop();
        });
        table.wanted.push(self.file);
        self.behind.news.notify_one();
    }

    /// Call before sending a request. Other clients may acquire what it releases before the reply arrives, so
    /// a restart in between must not reclaim that.
    pub(crate) fn gives_up(&self, lock: &Lock) {
        // An owner whose wait is interrupted expects to still hold the range it had.
        if lock.wait && lock.space == LockSpace::Range && lock.kind != LockKind::Unlock {
            return;
        }
        self.behind.table.lock().edit(self.file, |of| of.locks.gives_up(lock.event(None)));
    }

    /// Records that the daemon granted a lock or an unlock.
    pub(crate) fn granted(mut self, lock: &Lock) {
        let mut table = self.behind.table.lock();
        table.is_locker |= lock.kind != LockKind::Unlock;
        let user = lock.open.filter(|_| !table.is_for_heads);
        let wants = table.edit(self.file, |of| {
            of.locks.answered(lock.event(None));
            of.locks.was_granted |= lock.kind != LockKind::Unlock;
            of.locked(user)
        });
        if wants {
            table.wanted.push(self.file);
            self.behind.news.notify_one();
        }
        self.is_settled = true;
    }

    /// Records that the daemon refused a lock.
    pub(crate) fn refused(mut self, lock: &Lock) {
        self.behind.table.lock().edit(self.file, |of| of.locks.refused(lock.event(None)));
        self.is_settled = true;
    }

    /// Records that an owner releases all its locks, before the daemon is notified.
    pub(crate) fn released(&self, owner: LockOwner) {
        let event = Event::ReleaseOwner { owner: owner.into() };
        self.behind.table.lock().edit(self.file, |of| of.locks.answered(event));
    }

    /// Records a reply that changes no local state.
    pub(crate) fn done(mut self) {
        self.is_settled = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::FsId;

    fn lock() -> impl Strategy<Value = Lock> {
        let kind = prop_oneof![
            2 => Just(LockKind::Unlock), 2 => Just(LockKind::Shared), 1 => Just(LockKind::Exclusive)
        ];
        let space = prop_oneof![4 => Just(LockSpace::Range), 1 => Just(LockSpace::Flock)];
        (0u64..4, space, 0u64..20, 1u64..8, kind).prop_map(|(owner, space, offset, length, kind)| Lock {
            file: FileId::root(FsId(1)),
            open: None,
            owner: LockOwner { client: ClientId(1), owner },
            space,
            range: ByteRange::new(offset, length),
            kind,
            wait: false,
            reclaim: false,
        })
    }

    proptest! {
        #[test]
        fn local_and_daemon_decisions_agree_and_converge(
            steps in prop::collection::vec((lock(), any::<bool>()), 1..60),
        ) {
            let (mut all, mut daemon, mut here) = (Locks::new(), Locks::new(), FileLocks::default());
            for (lock, is_here) in steps {
                let event = lock.event(None);
                let expected = apply(&mut all, event);
                if is_here {
                    prop_assert_eq!(here.decide(event), expected);
                } else {
                    let held = here.all(lock.file).filter_map(|lock| lock.held());
                    daemon.replace(Client(1), held.collect::<Vec<_>>(), &mut Waits::new());
                    here.told = None;
                    let answer = apply(&mut daemon, event);
                    prop_assert_eq!(answer, expected);
                    match answer {
                        Answer::Granted => here.note(event),
                        _ => here.refused(event),
                    }
                }
                prop_assert_eq!(&here.held, &all);
                prop_assert!(here.told.is_some() || daemon == all);
            }
            let mut anew = Locks::new();
            for claim in here.all(FileId::root(FsId(1))) {
                prop_assert_eq!(apply(&mut anew, claim.event(None)), Answer::Granted);
            }
            prop_assert_eq!(anew, all);
        }
    }

    #[test]
    fn a_local_decision_is_owed_to_the_daemon_while_its_view_is_unknown() {
        let mut locks = FileLocks::default();
        locks.doubt();
        assert!(!locks.differ());
        locks.decide(Event::ReleaseOwner { owner: LockOwner { client: ClientId(1), owner: 1 }.into() });
        assert!(locks.differ());
        locks.doubt();
        assert!(locks.differ());
    }

    #[test]
    fn grant_received_before_the_unlock_that_allowed_it_counts() {
        let lock = |owner, kind, offset, end| Lock {
            file: FileId::root(FsId(1)),
            open: None,
            owner: LockOwner { client: ClientId(1), owner },
            space: LockSpace::Range,
            range: ByteRange { offset, end },
            kind,
            wait: false,
            reclaim: false,
        };
        let mut locks = FileLocks::default();
        locks.note(lock(1, LockKind::Exclusive, 0, 100).event(None));
        locks.note(lock(2, LockKind::Exclusive, 10, 20).event(None));
        locks.note(lock(1, LockKind::Unlock, 10, 20).event(None));
        let held: Vec<_> =
            locks.held.held_in(Space::Range).map(|held| (held.owner.owner, held.range.offset)).collect();
        assert_eq!(held, [(1, 0), (2, 10), (1, 20)]);
    }
}
