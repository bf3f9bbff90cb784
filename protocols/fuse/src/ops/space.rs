//! Requests about holes, reservations and copies.

use crate::head::{Head, NONSENSE, UNTIL_DONE};
use crate::wire::{NodeId, Reply, Request};
use rustix::fs::FallocateFlags;
use types::limits::{BLOCK_BYTES, IO_BYTES_MAX};
use types::{ByteRange, FileId, FsError};
use vfs::{
    Allocate, AllocateHow, CloneRange, Commit, Ctx, Durability, FsResult, GetAttr, OpenId, Read, Seek,
    SeekWhat, Vfs, Write, WriteOffset,
};

/// Whence of lseek(2) on Linux.
const SEEK_DATA: u32 = 3;
const SEEK_HOLE: u32 = 4;
/// Bytes that one copy request shares at most; the reply counts in 32 bits.
const SHARED_BYTES_MAX: u64 = 1 << 30;
/// Bytes that one copy request moves at most; the caller asks for the rest.
const COPY_BYTES_MAX: u64 = 16 << 20;

fn how(mode: u32) -> Result<AllocateHow, FsError> {
    let (keep, punch, zero) =
        (FallocateFlags::KEEP_SIZE, FallocateFlags::PUNCH_HOLE, FallocateFlags::ZERO_RANGE);
    let flags = FallocateFlags::from_bits_retain(mode);
    [
        (FallocateFlags::empty(), AllocateHow::Reserve),
        (keep, AllocateHow::ReserveKeepSize),
        (punch | keep, AllocateHow::Punch),
        (zero, AllocateHow::Zero),
        (zero | keep, AllocateHow::ZeroKeepSize),
    ]
    .into_iter()
    .find_map(|(known, how)| (known == flags).then_some(how))
    .ok_or(FsError::NotSupported)
}

pub(crate) fn fallocate(
    head: &Head,
    request: &Request,
    (ino, open): (NodeId, OpenId),
    (offset, length): (u64, u64),
    mode: u32,
    reply: Reply,
) {
    let (ctx, file, pages) = (head.writer_ctx(request), head.numbers.file(ino), head.pages.clone());
    let flags = FallocateFlags::from_bits_retain(mode);
    // The kernel drops the pages of the range only after a successful reply.
    let erases = flags.intersects(FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE);
    head.serve(
        if erases { UNTIL_DONE } else { request.pid },
        reply,
        |vfs| {
            let (open, range, how) = (Some(open), ByteRange::new(offset, length), how(mode)?);
            Ok(async move { vfs.allocate(&ctx, Allocate { file, open, range, how }).await })
        },
        move |reply, ()| {
            if !flags.contains(FallocateFlags::KEEP_SIZE) {
                pages.with_state(file, |state| state.raise(offset.saturating_add(length)));
            }
            reply.ok();
        },
    );
}

pub(crate) fn lseek(head: &Head, request: &Request, ino: NodeId, offset: i64, whence: u32, reply: Reply) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    head.serve(
        request.pid,
        reply,
        |vfs| {
            let offset = u64::try_from(offset).map_err(|_| FsError::NothingThere)?;
            let what = match whence {
                SEEK_DATA => SeekWhat::Data,
                SEEK_HOLE => SeekWhat::Hole,
                _ => return Err(NONSENSE),
            };
            Ok(async move { vfs.seek(&ctx, Seek { file, offset, what }).await })
        },
        |reply, found| reply.offset(found.offset.min(i64::MAX as u64)),
    );
}

/// Where one file ends and the other begins.
#[derive(Clone, Copy)]
struct Ends {
    from: (FileId, OpenId, u64),
    to: (FileId, OpenId, u64),
}

/// Shares whole blocks, and copies what cannot be shared: the kernel would take its pages for the source, and does not
/// ask whether they are still what others see.
pub(crate) fn copy_file_range(
    head: &Head,
    request: &Request,
    (from, from_open, from_offset): (NodeId, OpenId, u64),
    (to, to_open, to_offset): (NodeId, OpenId, u64),
    length: u64,
    reply: Reply,
) {
    let (ctx, pages) = (head.writer_ctx(request), head.pages.clone());
    let ends = Ends {
        from: (head.numbers.file(from), from_open, from_offset),
        to: (head.numbers.file(to), to_open, to_offset),
    };
    let is_synchronous = pages.is_synchronous(ends.to.0, to_open);
    pages.with_writers(ends.to.0, |writers| writers.add(request.pid));
    head.serve(
        request.pid,
        reply,
        |vfs| {
            Ok(async move {
                let size = vfs.getattr(&ctx, GetAttr { file: ends.from.0 }).await?.attr.size;
                let rest = size.saturating_sub(ends.from.2);
                if rest == 0 {
                    return Ok(0);
                }
                if let Some(shared) = share(&*vfs, &ctx, ends, length.min(SHARED_BYTES_MAX), rest).await? {
                    return Ok(shared as u32);
                }
                let copied = copy(&*vfs, &ctx, ends, length.min(rest).min(COPY_BYTES_MAX)).await?;
                // With a commit in every call, `cp` would never catch up with a busy log.
                if is_synchronous {
                    let range = ByteRange::new(to_offset, copied.into());
                    vfs.commit(&ctx, Commit { file: ends.to.0, range }).await?;
                }
                Ok(copied)
            })
        },
        move |reply, copied: u32| {
            if copied > 0 {
                pages.with_state(ends.to.0, |state| state.raise(to_offset.saturating_add(copied.into())));
            }
            reply.size(copied);
        },
    );
}

/// Shares what is asked for or as many whole blocks of it as there are; nothing when their place does not allow it.
async fn share(vfs: &dyn Vfs, ctx: &Ctx, ends: Ends, asked: u64, rest: u64) -> FsResult<Option<u64>> {
    let block = BLOCK_BYTES as u64;
    let ((from, from_open, from_offset), (to, to_open, to_offset)) = (ends.from, ends.to);
    let length = if asked >= rest { rest } else { asked / block * block };
    if length == 0 || !from_offset.is_multiple_of(block) || !to_offset.is_multiple_of(block) {
        return Ok(None);
    }
    let (from_open, to_open) = (Some(from_open), Some(to_open));
    let request = CloneRange { from, from_open, from_offset, to, to_open, to_offset, length };
    match vfs.clone_range(ctx, request).await {
        Ok(()) => Ok(Some(length)),
        // The source has just become shorter, or the ranges overlap.
        Err(FsError::Invalid | FsError::NotSupported) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn copy(vfs: &dyn Vfs, ctx: &Ctx, ends: Ends, length: u64) -> FsResult<u32> {
    let ((from, from_open, from_offset), (to, to_open, to_offset)) = (ends.from, ends.to);
    let mut done = 0;
    while done < length {
        let piece = (length - done).min(IO_BYTES_MAX as u64) as u32;
        let read = Read { file: from, open: Some(from_open), offset: from_offset + done, length: piece };
        let data = vfs.read(ctx, read).await?.data;
        if data.is_empty() {
            break;
        }
        let copied = data.len() as u64;
        let (open, offset) = (Some(to_open), WriteOffset::At(to_offset + done));
        vfs.write(ctx, Write { file: to, open, offset, data, durability: Durability::Unstable }).await?;
        done += copied;
    }
    Ok(done as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_of_fallocate_are_told_apart() {
        assert_eq!(how(0), Ok(AllocateHow::Reserve));
        assert_eq!(how(1), Ok(AllocateHow::ReserveKeepSize));
        assert_eq!(how(3), Ok(AllocateHow::Punch));
        assert_eq!(how(0x10), Ok(AllocateHow::Zero));
        assert_eq!(how(0x11), Ok(AllocateHow::ZeroKeepSize));
        assert_eq!(how(2), Err(FsError::NotSupported));
        assert_eq!(how(8), Err(FsError::NotSupported));
    }
}
