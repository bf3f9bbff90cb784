//! The records of how far a write, allocation or reflink has got, for a client that has lost the reply.
//!
//! They answer only requests with [`Ctx::again`]. A plain resend is executed again: its client has decided
//! from these records to send it, and may have replayed older writes over the first attempt.

use crate::Frontend;
use namespace::{Append, Appended};
use types::{ByteRange, Feature, FileId, FsError};
use vfs::{Ctx, ProgressReply, QueryProgress};

/// The record for the command that takes an allocation or reflink of `range` up to the offset `reached`.
pub(super) fn record(fe: &Frontend, ctx: &Ctx, range: ByteRange, reached: u64) -> Vec<Append> {
    let done = Appended { offset: range.offset, bytes: reached - range.offset, whole: reached == range.end };
    let request = ctx.request.filter(|_| fe.supports(Feature::ProgressRecords));
    Vec::from_iter(request.map(|request| Append { request, done }))
}

/// What earlier attempts have applied, all of it durable. [`FsError::NotDone`] if that is nothing.
async fn recorded(fe: &Frontend, ctx: &Ctx, file: FileId) -> Result<Appended, FsError> {
    let request = ctx.request.filter(|_| file.fs.is_live()).ok_or(FsError::NotDone)?;
    fe.reclaim().settled(&request).await?;
    let active = fe.inodes.get(file);
    // Waits for an attempt that has outlived its connection.
    let _pass = active.gate.read().await;
    if matches!(active.state.lock().offset_of(&request), Ok(Some(_))) {
        fe.write_back().flush(&active).await?;
    }
    fe.unlocked(|| fe.query(|map| namespace::progress(map, file, &request))).await?.ok_or(FsError::NotDone)
}

/// The offset of a change that earlier attempts have completed.
#[env::boxed]
pub(super) async fn completed(fe: &Frontend, ctx: &Ctx, file: FileId) -> Result<u64, FsError> {
    let done = recorded(fe, ctx, file).await?;
    if !done.whole {
        return Err(FsError::NotDone);
    }
    // The session now drops what it retains of that range, which may be a later write of another of its clients.
    let active = fe.inodes.get(file);
    fe.write_back().flush(&active).await?;
    Ok(done.offset)
}

pub(crate) async fn query_progress(
    fe: &Frontend,
    ctx: &Ctx,
    request: QueryProgress,
) -> Result<ProgressReply, FsError> {
    let done = recorded(fe, ctx, request.file).await?;
    let reached = if done.whole { u64::MAX } else { done.offset + done.bytes };
    Ok(ProgressReply { reached, verifier: fe.verifier })
}
