//! Requests about data.

use crate::appends::Append;
use crate::head::{Head, NOBODY};
use crate::pages::Pages;
use crate::prefetch::{Key, Kind};
use crate::wire::{NodeId, Reply, Request};
use bytes::Bytes;
use rustix::fs::OFlags;
use types::{ByteRange, Cred, FileId, FsError};
use vfs::{Durability, OpenId, Read, Write, WriteOffset};

/// In `read_flags` and `write_flags`. Only a transfer that bypasses the page cache has a lock owner.
const HAS_LOCK_OWNER: u32 = 1 << 1;
// `fuse_write_in.write_flags`: the data are pages of a mapping; the write clears setuid and setgid bits.
const WRITE_CACHE: u32 = 1 << 0;
const WRITE_KILL_SUIDGID: u32 = 1 << 2;
/// `OFlags::DSYNC` has the bits of `O_SYNC`.
const O_DSYNC: OFlags = OFlags::from_bits_retain(0o10000);

pub(crate) fn read(
    head: &Head,
    request: &Request,
    (ino, open): (NodeId, OpenId),
    offset: u64,
    length: u32,
    (how, flags): (u32, OFlags),
    reply: Reply,
) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    let wanted = Read { file, open: Some(open), offset, length };
    let sets_time = head.access_times.as_ref().is_some_and(|times| times.take(open));
    let reply = if sets_time { head.changing([Key::inode(ino)], reply) } else { reply };
    let (prefetch, end) = (head.prefetch.clone(), offset.saturating_add(length.into()));
    let (range, pages) = (ByteRange { offset, end }, head.pages.clone());
    let (cache, thread) = (head.page_cache.clone(), request.pid);
    let mark = (how & HAS_LOCK_OWNER == 0)
        .then(|| pages.with_state(file, |state| state.begin_read(range)))
        .flatten();
    head.serve(
        request.pid,
        reply,
        |vfs| {
            Ok(async move {
                let data = if flags.contains(OFlags::DIRECT) {
                    vfs.read_uncached(&ctx, wanted).await?.data
                } else if let Some(all) =
                    prefetch.take((&*vfs, &ctx), (file, Kind::Content), |size| end >= size as u64).await
                {
                    all.slice(offset.min(all.len() as u64) as usize..end.min(all.len() as u64) as usize)
                } else {
                    vfs.read(&ctx, wanted).await?.data
                };
                if sets_time {
                    Box::pin(crate::access_times::note_read(&*vfs, &ctx, file)).await;
                }
                let Some(mark) = mark else { return Ok(data) };
                let end = offset + data.len() as u64;
                // Any notification can keep the kernel from lowering its size for a short read, so lower it first.
                if pages.with_state(file, |state| state.is_truncated(range, end, mark)) != Some(true)
                    || !cache.resize_for_read(file, thread, end, mark).await
                {
                    let is_safe = pages.with_state(file, |state| state.end_read(range, end, mark));
                    return if is_safe == Some(false) { Err(FsError::Interrupted) } else { Ok(data) };
                }
                let is_safe = |data: &Bytes| {
                    let end = offset + data.len() as u64;
                    pages.with_state(file, |state| state.end_read_after_resize(range, end)) != Some(false)
                };
                if is_safe(&data) {
                    return Ok(data);
                }
                // The file has grown between the read and the resize.
                let data = vfs.read(&ctx, Read { file, open: Some(open), offset, length }).await?.data;
                Some(data).filter(is_safe).ok_or(FsError::Interrupted)
            })
        },
        |reply, data| reply.data(&data),
    );
}

/// Ends a write in the file's state when it is dropped.
struct InFlight<'a> {
    pages: &'a Pages,
    file: FileId,
    range: ByteRange,
    is_direct: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.pages.with_state(self.file, |state| state.end_write(self.range, self.is_direct));
    }
}

pub(crate) fn write(
    head: &Head,
    request: &Request,
    (ino, open): (NodeId, OpenId),
    offset: u64,
    mut data: Bytes,
    (how, flags): (u32, OFlags),
    reply: Reply,
) {
    let (mut ctx, file) = (head.ctx(request), head.numbers.file(ino));
    // The open grants the write. The credential decides only whether setuid and setgid bits are cleared,
    // which the server does for all users but root, and Linux for all callers without `CAP_FSETID`.
    if head.features.marks_setid_kills {
        match (how & WRITE_KILL_SUIDGID != 0, ctx.cred.uid) {
            (true, 0) => ctx.cred.uid = NOBODY,
            (false, 1..) => ctx.cred = Cred::root(),
            _ => {}
        }
    }
    let length = data.len() as u32;
    if how & WRITE_CACHE != 0 {
        let range = ByteRange::new(offset, length.into());
        data.truncate(
            head.pages.with_state(file, |state| state.surviving_bytes(range)).unwrap_or(range.len()) as usize,
        );
        if data.is_empty() {
            return reply.size(length);
        }
    }
    // The kernel's idea of the end may be old. Pages of a mapping have their place already.
    let appends = flags.contains(OFlags::APPEND) && how & WRITE_CACHE == 0;
    let append = appends.then(|| Append::begin(head, request.unique, file, open, offset, length));
    let (range, is_direct) = (ByteRange::new(offset, length.into()), how & HAS_LOCK_OWNER != 0);
    let offset = if appends { WriteOffset::End } else { WriteOffset::At(offset) };
    let durability = if flags.contains(OFlags::SYNC) {
        Durability::File
    } else if flags.contains(O_DSYNC) {
        Durability::Data
    } else {
        Durability::Unstable
    };
    let wanted = Write { file, open: Some(open), offset, data, durability };
    let (pages, cache, thread) = (head.pages.clone(), head.page_cache.clone(), request.pid);
    let turn = reply.turn.clone();
    pages.with_writers(file, |writers| writers.add(request.pid));
    pages.with_state(file, |state| state.begin_write(range, is_direct));
    head.serve(
        request.pid,
        reply,
        |vfs| {
            Ok(async move {
                let _in_flight = InFlight { pages: &pages, file, range, is_direct };
                let is_in_order = match &append {
                    Some(append) => append.turn().await,
                    None => true,
                };
                let written = if is_in_order { vfs.write(&ctx, wanted).await } else { Err(FsError::Io) };
                // An append has found the file shorter than the kernel believes.
                if written?.offset < range.offset {
                    cache.resize(file, thread);
                }
                if how & WRITE_CACHE == 0 {
                    pages.with_appends(file, |appends, _| {
                        appends.written_end = appends.written_end.max(range.end)
                    });
                    // If the caller was killed, the next write may be waiting with a page that the drop needs.
                    append.into_iter().for_each(Append::succeed);
                    turn.iter().for_each(|turn| turn.end());
                    // For `O_DIRECT` the kernel drops the pages at its own offset, which an append may not have used.
                    if is_direct && (appends || !flags.contains(OFlags::DIRECT)) {
                        cache.drop_before_reply(file).await;
                    }
                    cache.written(file, range, is_direct);
                }
                Ok(())
            })
        },
        move |reply, ()| reply.size(length),
    );
}
