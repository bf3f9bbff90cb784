//! Takes back a lock that the daemon has granted while the mount's wait for it was cancelled.
//!
//! The reply to a cancelled request never arrives, so the mount sets the range at the daemon back to its own record. That
//! undo must not cross another request of the same lock owner for these bytes. It starts when the last of them has ended,
//! and later ones wait for it.

use crate::session::Shared;
use env::SpawnOn;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use types::{ByteRange, FileId, FsError};
use vfs::{Ctx, FsResult, Lock, LockKind, LockOwner, ReleaseOwner};

type Key = (FileId, LockOwner);

/// The lock requests of a mount that are in progress or have to be undone.
#[derive(Default)]
pub(crate) struct LockRequests {
    table: Mutex<HashMap<Key, OwnerRequests>>,
    undone: Notify,
}

#[derive(Default)]
struct OwnerRequests {
    running: Vec<ByteRange>,
    /// Each overlaps a running request.
    cancelled: Vec<(Ctx, Lock)>,
    undoing: Vec<ByteRange>,
}

fn overlaps(ranges: &[ByteRange], range: ByteRange) -> bool {
    ranges.iter().any(|other| other.overlaps(&range))
}

fn remove(ranges: &mut Vec<ByteRange>, range: ByteRange) {
    if let Some(position) = ranges.iter().position(|other| *other == range) {
        ranges.swap_remove(position);
    }
}

impl LockRequests {
    fn edit<T>(&self, key: Key, edit: impl FnOnce(&mut OwnerRequests) -> T) -> T {
        let mut table = self.table.lock();
        let requests = table.entry(key).or_default();
        let result = edit(requests);
        if requests.running.is_empty() && requests.undoing.is_empty() {
            table.remove(&key);
        }
        result
    }
}

impl OwnerRequests {
    /// False if the request must wait for an undo.
    fn begin(&mut self, range: ByteRange) -> bool {
        let may_begin = !overlaps(&self.undoing, range);
        self.running.extend(may_begin.then_some(range));
        may_begin
    }

    /// Ends a request, and returns the cancelled requests whose undo begins.
    fn end(&mut self, range: ByteRange, cancelled: Option<(Ctx, Lock)>) -> Vec<(Ctx, Lock)> {
        remove(&mut self.running, range);
        let cancelled = cancelled.filter(|new| self.cancelled.iter().all(|old| old.1 != new.1));
        self.cancelled.extend(cancelled);
        let running = &self.running;
        let due: Vec<_> = self.cancelled.extract_if(.., |(_, lock)| !overlaps(running, lock.range)).collect();
        self.undoing.extend(due.iter().map(|(_, lock)| lock.range));
        due
    }
}

/// A request in progress.
struct Running<'a> {
    shared: &'a Arc<Shared>,
    key: Key,
    range: ByteRange,
    /// The request, while it waits for a lock.
    waiting: Option<(Ctx, Lock)>,
}

impl<'a> Running<'a> {
    async fn begin(shared: &'a Arc<Shared>, key: Key, range: ByteRange) -> Running<'a> {
        loop {
            let undone = shared.lock_requests.undone.notified();
            if shared.lock_requests.edit(key, |requests| requests.begin(range)) {
                return Running { shared, key, range, waiting: None };
            }
            undone.await;
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let (range, cancelled) = (self.range, self.waiting.take());
        for (ctx, lock) in self.shared.lock_requests.edit(self.key, |requests| requests.end(range, cancelled))
        {
            // Without a runtime the mount is ending, and its locks with it.
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn_boxed(undo(self.shared.clone(), ctx, lock));
            }
        }
    }
}

/// Runs a mount's lock request, which its caller may cancel.
pub(crate) async fn lock(shared: &Arc<Shared>, ctx: &Ctx, request: Lock) -> FsResult<()> {
    let mut running = Running::begin(shared, (request.file, request.owner), request.range).await;
    if request.wait && request.kind != LockKind::Unlock {
        running.waiting = Some((ctx.clone(), request.clone()));
    }
    let outcome = shared.lock(ctx, request).await;
    running.waiting.take();
    outcome
}

/// Releases all locks of an owner at a mount.
pub(crate) async fn release_owner(shared: &Arc<Shared>, ctx: &Ctx, request: ReleaseOwner) -> FsResult<()> {
    let _running = Running::begin(shared, (request.file, request.owner), ByteRange::ALL).await;
    shared.release_owner(ctx, request).await
}

async fn undo(shared: Arc<Shared>, ctx: Ctx, cancelled: Lock) {
    let Lock { file, owner, range, .. } = cancelled;
    for request in shared.behind.undoing(&cancelled) {
        match shared.lock(&ctx, request).await {
            Ok(()) | Err(FsError::Stale) => {}
            Err(error) => tracing::warn!(%error, %file, "cannot release the lock of a cancelled request"),
        }
    }
    shared.lock_requests.edit((file, owner), |requests| remove(&mut requests.undoing, range));
    shared.lock_requests.undone.notify_waiters();
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Cred, FsId};
    use vfs::{ClientId, LockSpace};

    #[test]
    fn an_undo_crosses_no_request_for_the_same_bytes() {
        let (range, wider, apart) = (ByteRange::new(0, 10), ByteRange::new(5, 10), ByteRange::new(20, 10));
        let lock = Lock {
            file: FileId::root(FsId(1)),
            open: None,
            owner: LockOwner { client: ClientId(1), owner: 1 },
            space: LockSpace::Range,
            range,
            kind: LockKind::Exclusive,
            wait: true,
            reclaim: false,
        };
        let mut requests = OwnerRequests::default();
        assert!(requests.begin(wider) && requests.begin(apart));
        for _ in 0..2 {
            assert!(requests.begin(range));
            assert!(requests.end(range, Some((Ctx::new(Cred::root()), lock.clone()))).is_empty());
        }
        assert_eq!(requests.end(wider, None).len(), 1);
        assert!(!requests.begin(wider));
        assert!(requests.begin(apart));
    }
}
