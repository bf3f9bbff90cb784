//! Sharing data between files.

use super::may_use::may_use;
use super::progress;
use super::use_handle::check_locks;
use crate::Frontend;
use crate::owners::holds::Step;
use crate::propose::{TRIES, unexpected};
use namespace::{Action, Failure, Reply};
use types::limits::FILE_BYTES_MAX;
use types::{ByteRange, FsError};
use vfs::{CloneRange, Ctx, OpenAccess};

pub(crate) async fn clone_range(fe: &Frontend, ctx: &Ctx, request: CloneRange) -> Result<(), FsError> {
    let CloneRange { from, from_open, from_offset, to, to_open, to_offset, length } = request;
    if ctx.again {
        return progress::completed(fe, ctx, to).await.map(drop);
    }
    fe.snapshots().check_clone(from.fs, to.fs)?;
    if from.fs != to.fs {
        return Err(FsError::CrossFilesystem);
    }
    let source_owner = fe.holds.foreign(from);
    match source_owner {
        Some(owner) => fe.holds.forward::<()>(owner, ctx, Step::CloneSource(from, from_open)).await?,
        None => may_use(fe, ctx, from, from_open, OpenAccess { read: true, write: false }).await?,
    }
    may_use(fe, ctx, to, to_open, OpenAccess { read: false, write: true }).await?;
    if let Some(id) = &ctx.request {
        fe.reclaim().settled(id).await?;
    }
    let target = fe.inodes.get(to);
    super::setattr::settle_doubts(fe, &target).await?;
    let _still = target.gate.write().await;
    if from != to
        && let Some(source) = fe.inodes.find(from)
    {
        fe.write_back().flush(&source).await?;
    }
    let _one = target.flushing.lock().await;
    fe.write_back().flush_held(&target).await?;
    let size = fe.inode(from).await?.size;
    let length = if length == 0 { size.saturating_sub(from_offset) } else { length };
    let end = from_offset.checked_add(length).ok_or(FsError::Invalid)?;
    let to_end = to_offset.checked_add(length).ok_or(FsError::Invalid)?;
    let overlap = from == to && from_offset < to_end && to_offset < end;
    if overlap || end > size {
        return Err(FsError::Invalid);
    }
    if to_end > FILE_BYTES_MAX {
        return Err(FsError::FileTooLarge);
    }
    if length == 0 {
        return Ok(());
    }
    let read = ByteRange::new(from_offset, length);
    match source_owner.zip(from_open) {
        Some((owner, open)) => fe.holds.forward::<()>(owner, ctx, Step::CheckLocks(from, open, read)).await?,
        None => check_locks(fe, from, from_open, read, false)?,
    }
    let range = ByteRange::new(to_offset, length);
    check_locks(fe, to, to_open, range, true)?;
    // With the request's ID, every further command would get the reply of the first.
    let of_steps = Ctx { request: None, ..ctx.clone() };
    let mut pace = Pace { bytes: length, kept: 0 };
    let (mut done, mut in_vain) = (0, 0);
    while in_vain < TRIES {
        let (from_offset, to_offset, length) =
            (from_offset + done, to_offset + done, pace.bytes.min(length - done));
        let action = Action::CloneRange { from: from.ino, from_offset, to: to.ino, to_offset, length };
        in_vain += 1;
        let record = progress::record(fe, ctx, range, to_offset + length);
        match fe.outcome_with(&of_steps, to.fs, action, record).await? {
            Ok(Reply::Attr { attr, .. }) => {
                fe.note_change(to, attr.change);
                done += length;
                if to_offset + length == to_end {
                    return Ok(());
                }
                in_vain = 0;
                pace.keep();
            }
            Ok(reply) => return Err(unexpected(&reply)),
            Err(Failure::Split { at }) if at > to_offset && at - to_offset < length => {
                pace = Pace { bytes: at - to_offset, kept: 0 };
            }
            Err(Failure::DrainFirst) => {
                fe.drain(from).await?;
                fe.drain(to).await?;
            }
            Err(Failure::Fs(error)) => return Err(error),
            // Some of the source is still in an archive.
            Err(Failure::Moved) => {
                Box::pin(fe.archive_restore().fill_range(from, ByteRange::new(from_offset, length))).await?
            }
            Err(Failure::Split { .. }) => return Err(FsError::Io),
        }
    }
    Err(FsError::Delay)
}

/// The bytes to clone per command. A size that was too large for one command usually is for the next ones
/// too.
struct Pace {
    bytes: u64,
    /// Commands that succeeded since the last split.
    kept: u32,
}

impl Pace {
    fn keep(&mut self) {
        self.kept += 1;
        if self.kept.is_multiple_of(16) {
            self.bytes = self.bytes.saturating_mul(2);
        }
    }
}
