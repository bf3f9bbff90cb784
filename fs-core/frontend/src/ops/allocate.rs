//! Reserving, freeing and zeroing.

use super::may_use::may_use;
use super::progress;
use super::use_handle::check_locks;
use crate::Frontend;
use crate::propose::{TRIES, unexpected};
use crate::writeback::reservation::CounterGuard;
use namespace::queries::reserved::held;
use namespace::{Action, Failure, Reply, Space};
use types::limits::FILE_BYTES_MAX;
use types::{ByteRange, FileId, FsError};
use vfs::{Allocate, AllocateHow, Ctx, OpenAccess};

/// Extents scanned in one step.
const EXTENTS: usize = 1024;

pub(crate) async fn allocate(fe: &Frontend, ctx: &Ctx, request: Allocate) -> Result<(), FsError> {
    let Allocate { file, open, range, how } = request;
    if ctx.again {
        return progress::completed(fe, ctx, file).await.map(drop);
    }
    fe.snapshots().writable(file.fs)?;
    may_use(fe, ctx, file, open, OpenAccess { read: false, write: true }).await?;
    if range.is_empty() {
        return Err(FsError::Invalid);
    }
    if range.end > FILE_BYTES_MAX {
        return Err(FsError::FileTooLarge);
    }
    check_locks(fe, file, open, range, true)?;
    let (space, extend) = match how {
        AllocateHow::Reserve => (Space::Reserve, true),
        AllocateHow::ReserveKeepSize => (Space::Reserve, false),
        AllocateHow::Punch => (Space::Punch, false),
        AllocateHow::Zero => (Space::Zero, true),
        AllocateHow::ZeroKeepSize => (Space::Zero, false),
    };
    if let Some(id) = &ctx.request {
        fe.reclaim().settled(id).await?;
    }
    let active = fe.inodes.get(file);
    super::setattr::settle_doubts(fe, &active).await?;
    let _still = active.gate.write().await;
    let _one = active.flushing.lock().await;
    fe.write_back().flush_held(&active).await?;
    let _aside = set_aside(fe, file, range, space).await?;
    let reserved = reserve(fe, ctx, file, (range, space, extend)).await;
    // Count the preallocated space in the ledger before releasing the temporary reservation.
    let counted = fe.with_ledger(|_| ()).await;
    reserved.and(counted)
}

/// Takes a temporary reservation for the space that is about to be preallocated.
async fn set_aside(
    fe: &Frontend,
    file: FileId,
    range: ByteRange,
    space: Space,
) -> Result<Option<CounterGuard<'_>>, FsError> {
    if space == Space::Punch {
        return Ok(None);
    }
    let (mut more, mut left) = (0, range);
    while !left.is_empty() {
        let here = fe.unlocked(|| fe.query(|map| held(map, file, left, EXTENTS))).await?;
        let told = ByteRange { offset: left.offset, end: here.told };
        // Zeros replace written data, whose space may be freed only later.
        let has = if space == Space::Zero { here.reserved } else { here.reserved + here.written };
        more += told.len().saturating_sub(has);
        left.offset = here.told;
        tokio::task::yield_now().await;
    }
    if let Ok(taking) = fe.write_back().reserve_for_preallocation(more) {
        return Ok(Some(taking));
    }
    if more > fe.stripes.usage().total {
        // Moving all data to the tier would not help.
        return Err(FsError::NoSpace);
    }
    // Flushing to free space would block on this file, so only check for space freed meanwhile.
    fe.stripes.look_at_usage().await;
    fe.with_ledger(|_| ()).await?;
    fe.write_back().reserve_after_garbage(|| fe.write_back().reserve_for_preallocation(more)).await.map(Some)
}

async fn reserve(
    fe: &Frontend,
    ctx: &Ctx,
    file: FileId,
    (range, space, extend): (ByteRange, Space, bool),
) -> Result<(), FsError> {
    // With the request's ID, every further command would get the reply of the first.
    let of_steps = Ctx { request: None, ..ctx.clone() };
    let mut left = range;
    for _ in 0..TRIES * 1024 {
        let mut step = left;
        loop {
            let action = Action::Space { ino: file.ino, range: step, space, extend };
            let record = progress::record(fe, ctx, range, step.end);
            match fe.outcome_with(&of_steps, file.fs, action, record).await? {
                Ok(Reply::Attr { attr, .. }) => {
                    fe.note_change(file, attr.change);
                    break;
                }
                Ok(reply) => return Err(unexpected(&reply)),
                Err(Failure::Split { at }) if at > step.offset && at < step.end => {
                    step = ByteRange { offset: step.offset, end: at }
                }
                Err(Failure::DrainFirst) => fe.drain(file).await?,
                Err(Failure::Fs(error)) => return Err(error),
                Err(_) => return Err(FsError::Io),
            }
        }
        left.offset = step.end;
        if left.is_empty() {
            return Ok(());
        }
    }
    Err(FsError::Delay)
}
