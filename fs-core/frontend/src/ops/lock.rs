//! Byte-range and whole-file locks.

use crate::Frontend;
use crate::owners::deadlocks::until_victim;
use locking::Holds;
use types::FsError;
use vfs::{Ctx, Lock, LockKind, ReleaseOwner, TestLock, TestLockReply};

pub(crate) async fn lock(fe: &Frontend, ctx: &Ctx, request: Lock) -> Result<(), FsError> {
    if let Some(open) = request.open {
        fe.opens.of(open, request.file)?;
    } else {
        fe.inode(request.file).await?;
    }
    match request.kind {
        LockKind::Unlock => {}
        _ if request.reclaim => {
            Box::pin(fe.reclaim().admit(request.owner.client, request.file, Holds::LOCK)).await?;
        }
        _ => {
            if !ctx.restores {
                fe.reclaim().clients.may_lock()?;
            }
            fe.reclaim().note_holds(request.owner.client, Holds::LOCK).await?;
        }
    }
    fe.locks.lock(&request, ctx.from_head, fe.clock.now(), |rank| until_victim(fe, rank)).await
}

pub(crate) async fn test_lock(fe: &Frontend, ctx: &Ctx, request: TestLock) -> Result<TestLockReply, FsError> {
    fe.inode(request.file).await?;
    fe.reclaim().clients.may_lock()?;
    Ok(TestLockReply { conflict: fe.locks.test(&request, ctx.from_head) })
}

pub(crate) async fn release_owner(fe: &Frontend, _: &Ctx, request: ReleaseOwner) -> Result<(), FsError> {
    fe.locks.release_owner(&request);
    Ok(())
}
