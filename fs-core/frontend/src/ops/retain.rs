//! Retention: protecting files from change.

use crate::Frontend;
use namespace::Action;
use types::FsError;
use vfs::{Ctx, GetAttrReply, Retain, SetGuard};

pub(crate) async fn retain(fe: &Frontend, ctx: &Ctx, request: Retain) -> Result<GetAttrReply, FsError> {
    let Retain { file, retention, bypass, seen } = request;
    let active = fe.inodes.get(file);
    // Earlier writes are flushed, and no more are accepted until the retention is set.
    let _still = active.gate.write().await;
    let _one = active.flushing.lock().await;
    fe.write_back().flush_held(&active).await?;
    fe.propose_change(ctx, file, Action::Retain { ino: file.ino, retention, bypass, seen }).await
}

pub(crate) async fn set_guard(fe: &Frontend, ctx: &Ctx, request: SetGuard) -> Result<GetAttrReply, FsError> {
    let SetGuard { dir, guard } = request;
    fe.propose_change(ctx, dir, Action::Guard { ino: dir.ino, guard }).await
}
