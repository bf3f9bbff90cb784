//! Requests about data.

use crate::head::{Head, NOBODY};
use crate::ops::file::has;
use fuser::{FileHandle, INodeNo, OpenFlags, ReplyData, ReplyWrite, Request, WriteFlags};
use rustix::fs::OFlags;
use types::Cred;
use vfs::{Durability, OpenId, Read, Vfs, Write, WriteOffset};

pub(crate) fn read<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    (ino, open): (INodeNo, FileHandle),
    offset: u64,
    length: u32,
    reply: ReplyData,
) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    let wanted = Read { file, open: Some(OpenId(open.0)), offset, length };
    let sets_time = head.access_times.as_ref().is_some_and(|times| times.take(OpenId(open.0)));
    head.serve(
        request.pid(),
        reply,
        |vfs| {
            Ok(async move {
                let read = vfs.read(&ctx, wanted).await?;
                if sets_time {
                    Box::pin(crate::access_times::note_read(&*vfs, &ctx, file)).await;
                }
                Ok(read)
            })
        },
        |reply, read| reply.data(&read.data),
    );
}

pub(crate) fn write<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    (ino, open): (INodeNo, FileHandle),
    offset: u64,
    data: &[u8],
    (how, flags): (WriteFlags, OpenFlags),
    reply: ReplyWrite,
) {
    let (mut ctx, file) = (head.ctx(request), head.numbers.file(ino));
    // The open grants the write. The credential decides only whether setuid and setgid bits are cleared,
    // which the server does for all users but root, and Linux for all callers without `CAP_FSETID`.
    if head.marks_setid_kills {
        match (how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID), ctx.cred.uid) {
            (true, 0) => ctx.cred.uid = NOBODY,
            (false, 1..) => ctx.cred = Cred::root(),
            _ => {}
        }
    }
    let length = data.len() as u32;
    // The kernel's idea of the end may be old. Pages of a mapping have their place already.
    let appends = has(flags, OFlags::APPEND) && !how.contains(WriteFlags::FUSE_WRITE_CACHE);
    let offset = if appends { WriteOffset::End } else { WriteOffset::At(offset) };
    let durability = if has(flags, OFlags::SYNC) {
        Durability::File
    } else if has(flags, OFlags::DSYNC) {
        Durability::Data
    } else {
        Durability::Unstable
    };
    let data = env::aligned::copy_of(&[data]);
    let wanted = Write { file, open: Some(OpenId(open.0)), offset, data, durability };
    head.serve(
        request.pid(),
        reply,
        |vfs| Ok(async move { vfs.write(&ctx, wanted).await }),
        move |reply, _| reply.written(length),
    );
}
