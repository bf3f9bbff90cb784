//! The locks of all inodes, and the requests that wait for them.

use crate::inode::breaks::Breaks;
use crate::owners::deadlocks::{EDGES_MAX, Edge, Rank};
use locking::{
    Answer, CacheConflict, Client, Event, Locks, OpenKey, Others, Owner, Request, Share, ShareAccess, Space,
    WaitId, Waits,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::sync::oneshot;
use types::{ByteRange, FileId, FsError, Name, Time};
use vfs::{
    ClientId, HandleOp, HandleState, LockKind, LockOwner, OpenAccess, OpenElsewhere, OpenId, OpenName,
    ReleaseOwner, decided, in_way,
};

/// A blocked lock request.
struct Waiting {
    file: FileId,
    owner: Owner,
    since: Time,
    sender: oneshot::Sender<Answer>,
}

#[derive(Default)]
struct Table {
    inodes: HashMap<FileId, Locks>,
    waits: Waits,
    waiting: HashMap<WaitId, Waiting>,
    next_wait: u64,
    breaks: Breaks,
}

/// The lock state machine of every inode that has locks.
#[derive(Default)]
pub(crate) struct LockTable(Mutex<Table>);

impl Table {
    fn apply(&mut self, file: FileId, event: Event) -> Answer {
        let locks = self.inodes.entry(file).or_default();
        let outcome = locks.apply(event, &mut self.waits);
        self.applied(file, outcome.woken);
        outcome.answer
    }

    fn applied(&mut self, file: FileId, woken: Vec<(WaitId, Answer)>) {
        if let Some(locks) = self.inodes.get_mut(&file) {
            self.breaks.collect(file, locks);
            if locks.is_empty() {
                self.inodes.remove(&file);
            }
        }
        for (wait, answer) in woken {
            if let Some(waiting) = self.waiting.remove(&wait) {
                // A waiter that is gone has cancelled; its guard releases the lock.
                let _ = waiting.sender.send(answer);
            }
        }
    }
}

/// Cancels a wait when its request is dropped.
struct Waiter<'a> {
    table: &'a LockTable,
    file: FileId,
    wait: WaitId,
    request: Request,
    receiver: oneshot::Receiver<Answer>,
    /// The owner already holds a part of the range. An unlock would take that away too, so a late grant stays.
    converts: bool,
    done: bool,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut table = self.table.0.lock();
        table.waiting.remove(&self.wait);
        table.apply(self.file, Event::Cancel { wait: self.wait });
        if !self.converts && matches!(self.receiver.try_recv(), Ok(Answer::Granted)) {
            let Request { owner, space, range, .. } = self.request;
            table.apply(self.file, Event::Unlock { owner, space, range });
        }
    }
}

impl LockTable {
    /// A request that has to wait does so from `since`, and fails with a deadlock when `until_victim` returns.
    pub(crate) async fn lock<F: Future<Output = ()>>(
        &self,
        request: &vfs::Lock,
        from_head: bool,
        since: Time,
        until_victim: impl FnOnce(Rank) -> F,
    ) -> Result<(), FsError> {
        let event_for = |wait: Option<WaitId>| match request.event(wait) {
            Event::Lock { request, wait } => Event::Lock { request: Request { from_head, ..request }, wait },
            unlock => unlock,
        };
        let mut waiter = {
            let mut table = self.0.lock();
            if !request.wait {
                return decided(table.apply(request.file, event_for(None)));
            }
            table.next_wait += 1;
            let wait = WaitId(table.next_wait);
            let event = event_for(Some(wait));
            let Event::Lock { request: asked, .. } = event else {
                return decided(table.apply(request.file, event));
            };
            let (sender, receiver) = oneshot::channel();
            table.waiting.insert(wait, Waiting { file: request.file, owner: asked.owner, since, sender });
            let answer = table.apply(request.file, event);
            if answer != Answer::Waiting {
                table.waiting.remove(&wait);
                return decided(answer);
            }
            let converts = table.inodes.get(&request.file).is_some_and(|locks| {
                locks
                    .held_in(asked.space)
                    .any(|it| it.owner == asked.owner && it.range.overlaps(&asked.range))
            });
            Waiter { table: self, file: request.file, wait, request: asked, receiver, converts, done: false }
        };
        let rank = Rank { since, process: waiter.request.owner, wait: waiter.wait };
        let answer = tokio::select! {
            biased;
            answer = &mut waiter.receiver => answer,
            () = Box::pin(until_victim(rank)) => {
                self.refuse_wait(waiter.wait);
                (&mut waiter.receiver).await
            }
        };
        waiter.done = true;
        // The sender is dropped only when the client ends or the inode is deleted.
        answer.map_or(Err(FsError::Interrupted), decided)
    }

    /// The files of a filesystem that have an open or a lock, in order.
    pub(crate) fn files_in(&self, fs: types::FsId) -> Vec<FileId> {
        let mut files: Vec<_> = self.0.lock().inodes.keys().copied().filter(|file| file.fs == fs).collect();
        files.sort_unstable();
        files
    }

    /// Answers a request with a deadlock, unless it has just been granted.
    fn refuse_wait(&self, wait: WaitId) {
        let mut table = self.0.lock();
        if let Some(waiting) = table.waiting.remove(&wait) {
            table.apply(waiting.file, Event::Cancel { wait });
            let _ = waiting.sender.send(Answer::Deadlock);
        }
    }

    /// What blocks the requests of these processes.
    pub(crate) fn edges_of(&self, processes: &[Owner]) -> Vec<Edge> {
        let table = self.0.lock();
        let waits = processes.iter().flat_map(|process| table.waits.of(*process));
        let edges = waits.filter_map(|(wait, blockers)| {
            let waiting = table.waiting.get(&wait)?;
            let rank = Rank { since: waiting.since, process: waiting.owner, wait };
            Some(blockers.iter().map(move |blocker| (rank, *blocker)))
        });
        edges.flatten().take(EDGES_MAX).collect()
    }

    pub(crate) fn test(
        &self,
        request: &vfs::TestLock,
        from_head: bool,
    ) -> Option<(LockOwner, ByteRange, LockKind)> {
        let asked = Request { from_head, ..request.request()? };
        self.0.lock().inodes.get(&request.file)?.test(&asked).map(in_way)
    }

    /// From now on `client` holds exactly these locks of a file.
    pub(crate) fn hold(&self, file: FileId, client: ClientId, all: &[vfs::Lock]) {
        let mut guard = self.0.lock();
        let table = &mut *guard;
        let held = all.iter().filter_map(vfs::Lock::held);
        let woken = table.inodes.entry(file).or_default().replace(Client(client.0), held, &mut table.waits);
        table.applied(file, woken);
    }

    pub(crate) fn release_owner(&self, request: &ReleaseOwner) {
        let mut table = self.0.lock();
        table.apply(request.file, request.event());
        // The owner's waits were dropped too; their requests end as interrupted.
        table
            .waiting
            .retain(|_, waiting| waiting.file != request.file || waiting.owner != request.owner.into());
    }

    /// Applies [`Locks::set_aside`] to every inode.
    pub(crate) fn set_aside(&self, chosen: impl Fn(ClientId) -> bool) {
        let Table { inodes, waits, .. } = &mut *self.0.lock();
        for locks in inodes.values_mut() {
            locks.set_aside(|client| chosen(ClientId(client.0)), waits);
        }
    }

    /// Ends a client's locks and waits everywhere.
    pub(crate) fn end_client(&self, client: ClientId) {
        let mut table = self.0.lock();
        let files: Vec<FileId> = table.inodes.keys().copied().collect();
        for file in files {
            table.apply(file, Event::ReleaseClient { client: Client(client.0) });
        }
        table.breaks.end_client(client);
        // Their requests end as interrupted.
        table.waiting.retain(|_, waiting| waiting.owner.client != Client(client.0));
    }

    /// Drops the locks of a deleted inode, and interrupts the requests that wait for them.
    pub(crate) fn forget(&self, file: FileId) {
        let mut table = self.0.lock();
        if !table.inodes.contains_key(&file) {
            return;
        }
        let waits: Vec<WaitId> =
            table.waiting.iter().filter(|(_, waiting)| waiting.file == file).map(|(wait, _)| *wait).collect();
        for wait in waits {
            table.waiting.remove(&wait);
            table.apply(file, Event::Cancel { wait });
        }
        while let Some(owner) = table.inodes.get(&file).and_then(|locks| {
            let held = locks.held_in(Space::Range).chain(locks.held_in(Space::Flock)).next();
            held.map(|held| held.owner)
        }) {
            table.apply(file, Event::ReleaseOwner { owner });
        }
    }

    pub(crate) fn open(
        &self,
        file: FileId,
        open: OpenId,
        client: ClientId,
        access: OpenAccess,
        deny: OpenAccess,
    ) -> Result<(), FsError> {
        let share = Share { client: Client(client.0), access: share(access), deny: share(deny) };
        decided(self.0.lock().apply(file, Event::Open { open: OpenKey(open.0), share }))
    }

    /// The access that an open denies to other opens.
    pub(crate) fn denied_by(&self, file: FileId, open: OpenId) -> ShareAccess {
        let table = self.0.lock();
        let share = table.inodes.get(&file).and_then(|locks| locks.share(OpenKey(open.0)));
        share.map_or(ShareAccess::NONE, |share| share.deny)
    }

    /// The opens and locks that clients other than `client` have on a file.
    pub(crate) fn elsewhere(&self, file: FileId, client: ClientId) -> OpenElsewhere {
        let (table, client) = (self.0.lock(), Client(client.0));
        let Others { access, deny, locks } =
            table.inodes.get(&file).map(|of_file| of_file.others(client)).unwrap_or_default();
        let of = |share: ShareAccess| OpenAccess { read: share.read, write: share.write };
        OpenElsewhere { access: of(access), deny: of(deny), locks }
    }

    pub(crate) fn close(&self, file: FileId, open: OpenId) {
        self.0.lock().apply(file, Event::Close { open: OpenKey(open.0) });
    }

    /// Answers a question about the state of an inode.
    pub(crate) fn read<T>(&self, file: FileId, query: impl FnOnce(&Locks) -> T) -> T {
        match self.0.lock().inodes.get(&file) {
            Some(locks) => query(locks),
            None => query(&Locks::new()),
        }
    }

    /// Makes a change that releases no lock.
    pub(crate) fn edit<T>(&self, file: FileId, edit: impl FnOnce(&mut Locks) -> T) -> T {
        let mut table = self.0.lock();
        let result = edit(table.inodes.entry(file).or_default());
        table.applied(file, Vec::new());
        result
    }

    pub(crate) fn use_handle(
        &self,
        file: FileId,
        open: OpenId,
        op: HandleOp,
    ) -> Result<HandleState, FsError> {
        let mut guard = self.0.lock();
        let table = &mut *guard;
        let locks = table.inodes.get_mut(&file).ok_or(FsError::BadOpen)?;
        locks.expire_caching(table.breaks.now());
        let (state, woken) = locks.use_handle(OpenKey(open.0), op, &mut table.waits)?;
        table.applied(file, woken);
        Ok(state)
    }

    /// Uses the queues of lease breaks.
    pub(crate) fn breaks<T>(&self, work: impl FnOnce(&mut Breaks) -> T) -> T {
        work(&mut self.0.lock().breaks)
    }

    /// [`Locks::break_caching`].
    pub(crate) fn break_caching(&self, file: FileId, conflict: CacheConflict) -> Option<u64> {
        let Table { inodes, breaks, .. } = &mut *self.0.lock();
        let locks = inodes.get_mut(&file).filter(|locks| locks.is_cached())?;
        let deadline = locks.break_caching(conflict, breaks.now());
        breaks.collect(file, locks);
        deadline
    }

    /// Breaks all leases in a filesystem.
    pub(crate) fn break_filesystem(&self, fs: types::FsId) -> Option<u64> {
        let files: Vec<FileId> = self.0.lock().inodes.keys().filter(|file| file.fs == fs).copied().collect();
        files.into_iter().filter_map(|file| self.break_caching(file, CacheConflict::Change)).min()
    }

    /// Breaks the caching of the handles that were opened by a path through `dir`.
    pub(crate) fn break_handles_below(&self, dir: FileId) -> Option<u64> {
        let Table { inodes, breaks, .. } = &mut *self.0.lock();
        let below = inodes.iter_mut().filter(|(_, locks)| locks.is_cached() && locks.has_handles_below(dir));
        let deadlines = below.filter_map(|(file, locks)| {
            let deadline = locks.break_caching(CacheConflict::Unlink(None), breaks.now());
            breaks.collect(*file, locks);
            deadline
        });
        deadlines.min()
    }

    pub(crate) fn handle_state(&self, file: FileId, open: OpenId) -> HandleState {
        self.read(file, |locks| locks.handle_state(OpenKey(open.0)))
    }

    pub(crate) fn handle_name(&self, file: FileId, open: OpenId) -> Option<OpenName> {
        self.read(file, |locks| locks.handle_name(OpenKey(open.0)).cloned())
    }

    pub(crate) fn blocks_io(&self, file: FileId, open: OpenId, range: ByteRange, write: bool) -> bool {
        self.read(file, |locks| locks.blocks_io(OpenKey(open.0), range, write))
    }

    /// Whether any handle was opened by a path through `dir`.
    pub(crate) fn has_handles_below(&self, dir: FileId) -> bool {
        self.0.lock().inodes.values().any(|locks| locks.has_handles_below(dir))
    }

    /// Fails if the entry `name` of `dir` leads to `file` and a handle denies removing it.
    pub(crate) fn check_removal(
        &self,
        file: Option<FileId>,
        dir: FileId,
        name: &Name,
    ) -> Result<(), FsError> {
        let denied = file.is_some_and(|file| self.read(file, |locks| locks.denies_removal(dir, name)));
        if denied { Err(FsError::ShareConflict) } else { Ok(()) }
    }

    /// Whether any open denies this access to requests without an open.
    pub(crate) fn denies(&self, file: FileId, access: OpenAccess) -> bool {
        self.0.lock().inodes.get(&file).is_some_and(|locks| locks.denies(share(access), None))
    }
}

pub(crate) fn share(access: OpenAccess) -> ShareAccess {
    ShareAccess { read: access.read, write: access.write }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use types::FsId;
    use vfs::LockSpace;

    async fn ask(table: &LockTable, owner: u64, kind: LockKind, wait: bool) -> Result<(), FsError> {
        let (file, owner) = (FileId::root(FsId(1)), LockOwner { client: ClientId(1), owner });
        let (space, range) = (LockSpace::Range, ByteRange::ALL);
        let request = vfs::Lock { file, open: None, owner, space, range, kind, wait, reclaim: false };
        table.lock(&request, false, Time::default(), |_| std::future::pending::<()>()).await
    }

    #[tokio::test]
    async fn a_request_that_is_cancelled_as_it_is_granted_loses_no_earlier_lock() {
        for (had_lock, expected) in [(true, Err(FsError::LockConflict)), (false, Ok(()))] {
            let table = LockTable::default();
            assert_eq!(ask(&table, 1, LockKind::Shared, false).await, Ok(()));
            if had_lock {
                assert_eq!(ask(&table, 2, LockKind::Shared, false).await, Ok(()));
            }
            let mut waiting = Box::pin(ask(&table, 2, LockKind::Exclusive, true));
            assert_eq!(waiting.as_mut().now_or_never(), None);
            assert_eq!(ask(&table, 1, LockKind::Unlock, false).await, Ok(()));
            drop(waiting);
            assert_eq!(ask(&table, 3, LockKind::Exclusive, false).await, expected);
        }
    }
}
