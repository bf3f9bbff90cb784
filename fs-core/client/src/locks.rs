//! Lock operations: decided at the mount, or sent to the daemon once it knows of the locks granted locally.

use crate::links::{Connected, To};
use crate::session::{Backoff, Shared};
use crate::write_behind::{LockAuthority, RemoteLockGuard};
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::{Answer, Call};
use types::{FileId, FsError};
use vfs::{Ctx, FsResult, Lock, LockKind, LockSpace, ReleaseOwner, Reply, TestLock, TestLockReply};

/// A request in flight that may turn exclusive ranges into shared ones. A recovery assumes that it has. If the request
/// then fails or is cancelled, its owner expects these ranges to be exclusive: they are taken again, or count as lost.
struct Conversion<'a> {
    shared: &'a Shared,
    lock: &'a Lock,
    is_granted: bool,
}

impl<'a> Conversion<'a> {
    fn begin(shared: &'a Shared, lock: &'a Lock) -> Conversion<'a> {
        shared.behind.begin_conversion(lock);
        Conversion { shared, lock, is_granted: false }
    }

    async fn undo(&self, ctx: &Ctx) {
        let ctx = Ctx { request: None, impatient: false, ..ctx.clone() };
        for range in self.shared.behind.weakened(self.lock) {
            let lock =
                Lock { range, kind: LockKind::Exclusive, wait: false, reclaim: false, ..self.lock.clone() };
            let LockAuthority::Daemon(asking) = self.shared.behind.lock(&lock) else { continue };
            // After a failure the range stays weakened.
            let _ = self.shared.send_lock(&ctx, asking, &lock).await;
        }
    }
}

impl Drop for Conversion<'_> {
    fn drop(&mut self) {
        if self.shared.behind.end_conversion(self.lock) && !self.is_granted {
            let Lock { file, owner, .. } = *self.lock;
            tracing::error!(%file, "an exclusive lock is lost: a restart has interrupted its conversion");
            self.shared.lose_lock(file, owner.client);
        }
    }
}

impl Shared {
    pub(crate) async fn lock(&self, ctx: &Ctx, request: Lock) -> FsResult<()> {
        if self.is_revoked() {
            return Err(FsError::AccessDenied);
        }
        if let Some(open) = request.open.filter(|open| !self.trees.has_open(*open)) {
            if self.local_opens.has(open) {
                crate::local_opens::report(self, open).await;
            }
            self.opens.is_whole(open)?;
        }
        let asking = match self.behind.lock(&request) {
            LockAuthority::Here(outcome) => return outcome,
            LockAuthority::Daemon(asking) => asking,
        };
        let converts = request.kind == LockKind::Shared && request.space == LockSpace::Range;
        let mut conversion = converts.then(|| Conversion::begin(self, &request));
        let outcome = self.send_lock(ctx, asking, &request).await;
        if let Some(conversion) = &mut conversion {
            conversion.is_granted = outcome.is_ok();
            if !conversion.is_granted {
                Box::pin(conversion.undo(ctx)).await;
            }
        }
        outcome
    }

    async fn send_lock(&self, ctx: &Ctx, asking: RemoteLockGuard<'_>, request: &Lock) -> FsResult<()> {
        let asking = self.goes(request.file, asking).await;
        asking.gives_up(request);
        match self.ask(ctx, request.clone().into()).await {
            Ok((_, _noting)) => {
                asking.granted(request);
                Ok(())
            }
            Err(error) => {
                if matches!(error, FsError::LockConflict | FsError::Interrupted | FsError::Deadlock) {
                    asking.refused(request);
                }
                Err(error)
            }
        }
    }

    pub(crate) async fn test_lock(&self, ctx: &Ctx, request: TestLock) -> FsResult<TestLockReply> {
        let asking = match self.behind.test_lock(&request) {
            LockAuthority::Here(reply) => return Ok(reply),
            LockAuthority::Daemon(asking) => self.goes(request.file, asking).await,
        };
        let tested = self.ask(ctx, request.into()).await;
        asking.done();
        match tested? {
            (Reply::TestLock(reply), _) => Ok(reply),
            _ => Err(FsError::Io),
        }
    }

    pub(crate) async fn release_owner(&self, ctx: &Ctx, request: ReleaseOwner) -> FsResult<()> {
        let asking = match self.behind.release_owner(&request) {
            LockAuthority::Here(()) => return Ok(()),
            LockAuthority::Daemon(asking) => self.goes(request.file, asking).await,
        };
        // Record the release before the reply: a restart in between must not reclaim these locks.
        asking.released(request.owner);
        self.ask(ctx, request.into()).await?;
        asking.done();
        Ok(())
    }

    /// Waits until a lock request on the file may be sent to the daemon, reporting local locks first.
    async fn goes<'a>(&self, file: FileId, mut asking: RemoteLockGuard<'a>) -> RemoteLockGuard<'a> {
        while !asking.goes() {
            self.tell_locks(file).await;
        }
        asking
    }

    /// Reports the locks held on the file. On return, the daemon knows them, or their loss is recorded for
    /// the file's opens.
    pub(crate) async fn tell_locks(&self, file: FileId) {
        let Some((order, asking)) = self.behind.tells(file) else { return };
        let _order = order.lock().await;
        self.tell(file, asking).await;
    }

    async fn tell(&self, file: FileId, asking: RemoteLockGuard<'_>) {
        let mut pauses = Backoff::new();
        while let Ok((Connected { member: client, .. }, _noting)) = self.links.enter(To::File(file)).await {
            // Recovery may have reported them already.
            let Some((id, held)) = asking.untold() else { return };
            let ask = Call::Locks { client: self.options.client(), file, id, held };
            match client.call(ask, Bytes::new(), None).await {
                Ok((Answer::IsOurs(true), _)) => return asking.told(),
                Ok((Answer::IsOurs(false), _)) if asking.is_needless() => return,
                Err(FabricError::Closed | FabricError::TimedOut) => client.close(),
                Err(FabricError::Busy) => pauses.pause().await,
                _ => {
                    tracing::error!(%file, "daemon rejected local locks: they are lost");
                    self.opens.lose(file);
                    return asking.lost();
                }
            }
        }
    }
}
