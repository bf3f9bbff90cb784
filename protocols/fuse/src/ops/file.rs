//! Requests about opens: their beginning, their durability, their end.

use crate::head::{Head, UNTIL_DONE};
use crate::rights::Rights;
use crate::translate::name;
use fuser::{
    FileHandle, FopenFlags, Generation, INodeNo, LockOwner, OpenAccMode, OpenFlags, ReplyCreate, ReplyEmpty,
    ReplyOpen, Request,
};
use rustix::fs::OFlags;
use std::ffi::OsStr;
use std::time::Duration;
use types::{ByteRange, Flags, FsError};
use vfs::{
    Close, Commit, Create, CreateHow, FsResult, Open, OpenAccess, OpenId, OpenReply, OpenTarget,
    ReleaseOwner, Tmpfile, Vfs,
};

/// Set in the flags of an open by execve(2) (`__FMODE_EXEC` of the Linux kernel).
const FOR_EXECUTION: i32 = 0x20;

pub(crate) fn has(flags: OpenFlags, wanted: OFlags) -> bool {
    OFlags::from_bits_retain(flags.0 as u32).contains(wanted)
}

fn access(flags: OpenFlags) -> OpenAccess {
    match flags.acc_mode() {
        OpenAccMode::O_RDONLY => OpenAccess { read: true, write: false },
        OpenAccMode::O_WRONLY => OpenAccess { read: false, write: true },
        OpenAccMode::O_RDWR => OpenAccess { read: true, write: true },
    }
}

fn request_of(target: OpenTarget, flags: OpenFlags, create: Option<Create>) -> Open {
    Open {
        target,
        access: access(flags),
        deny: OpenAccess::default(),
        create,
        truncate: has(flags, OFlags::TRUNC),
        reclaim: false,
        for_execution: flags.0 & FOR_EXECUTION != 0,
    }
}

/// Pages survive the open only while the kernel may trust attributes for a time.
fn caching<V: Vfs>(head: &Head<V>) -> FopenFlags {
    if head.options.attr_timeout.is_zero() { FopenFlags::empty() } else { FopenFlags::FOPEN_KEEP_CACHE }
}

/// An append-only file is opened for writing only with `O_APPEND`, which the server does not see.
async fn checked_open<V: Vfs>(
    rights: &Rights<V>,
    request: Open,
    flags: OpenFlags,
    kill_setid: bool,
) -> FsResult<OpenReply> {
    let opened = rights.open(request, kill_setid).await?;
    if opened.attr.flags.has(Flags::APPEND_ONLY) && access(flags).write && !has(flags, OFlags::APPEND) {
        rights.vfs.close(&rights.ctx, Close { open: opened.open }).await?;
        return Err(FsError::NotPermitted);
    }
    Ok(opened)
}

pub(crate) fn open<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    ino: INodeNo,
    (flags, kill_setid): (OpenFlags, bool),
    reply: ReplyOpen,
) {
    let (rights, file, caching) = (head.rights(request), head.numbers.file(ino), caching(head));
    let pages = head.pages.clone();
    let wanted = request_of(OpenTarget::File(file), flags, None);
    let access_times = head.access_times.clone().filter(|_| !has(flags, OFlags::NOATIME));
    head.serve(
        UNTIL_DONE,
        reply,
        |_| Ok(async move { checked_open(&rights, wanted, flags, kill_setid).await }),
        move |reply, opened| {
            pages.opened(&opened.attr);
            access_times.inspect(|times| times.opened(opened.open, &opened.attr));
            reply.opened(FileHandle(opened.open.0), caching);
        },
    );
}

pub(crate) fn create<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    (parent, text): (INodeNo, &OsStr),
    (bits, umask): (u32, u32),
    (flags, kill_setid): (OpenFlags, bool),
    reply: ReplyCreate,
) {
    let (rights, dir, caching) = (head.rights(request), head.numbers.file(parent), caching(head));
    let (numbers, timeout) = (head.numbers, head.options.entry_timeout.min(head.options.attr_timeout));
    let (pages, trusts, named) = (head.pages.clone(), head.trusts(dir), text.to_owned());
    let owners = head.owners.clone();
    head.serve(
        UNTIL_DONE,
        reply,
        |_| {
            let target = OpenTarget::Entry { dir, name: name(text)? };
            let how = if has(flags, OFlags::EXCL) { CreateHow::Guarded } else { CreateHow::Unchecked };
            let (mode, set) = super::acl::creation_mode(bits, umask);
            let create = Create { how, mode, set };
            let request = request_of(target, flags, Some(create));
            Ok(async move { checked_open(&rights, request, flags, kill_setid).await })
        },
        move |reply, opened| {
            pages.opened(&opened.attr);
            owners.looked_up(&opened.attr);
            let trust = timeout.max(trusts.made(&named, &opened.attr, opened.trust));
            let attr = numbers.attr(&opened.attr);
            reply.created(&trust, &attr, Generation(0), FileHandle(opened.open.0), caching);
        },
    );
}

/// The kernel enforces the access mode, and that a file opened with `O_EXCL` is never linked.
pub(crate) fn tmpfile<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    parent: INodeNo,
    (bits, umask): (u32, u32),
    reply: ReplyCreate,
) {
    let (rights, dir, caching) = (head.rights(request), head.numbers.file(parent), caching(head));
    let (numbers, pages, owners) = (head.numbers, head.pages.clone(), head.owners.clone());
    let (mode, set) = super::acl::creation_mode(bits, umask);
    let wanted = Tmpfile { dir, mode, mode_before_umask: set.mode_before_umask.unwrap_or(mode), uid: None };
    head.serve(
        UNTIL_DONE,
        reply,
        |_| Ok(async move { rights.tmpfile(wanted).await }),
        move |reply, opened| {
            pages.opened(&opened.attr);
            owners.looked_up(&opened.attr);
            let attr = numbers.attr(&opened.attr);
            reply.created(&Duration::ZERO, &attr, Generation(0), FileHandle(opened.open.0), caching);
        },
    );
}

/// A descriptor closes: who closes it is told what has become of what was written, and POSIX locks of its owner on the file go,
/// whichever descriptor took them.
pub(crate) fn flush<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    (ino, open): (INodeNo, FileHandle),
    owner: LockOwner,
    reply: ReplyEmpty,
) {
    let file = head.numbers.file(ino);
    let locks = head.lockers.closes(file, owner.0, open.0).then(|| (head.ctx(request), head.owner(owner)));
    let lockers = head.lockers.clone();
    head.serve(
        request.pid(),
        reply,
        |vfs| {
            Ok(async move {
                let written = vfs.settle(file, OpenId(open.0)).await;
                if let Some((ctx, owner)) = locks {
                    vfs.release_owner(&ctx, ReleaseOwner { file, owner }).await?;
                }
                lockers.flushed(file, open.0);
                written
            })
        },
        |reply, ()| reply.ok(),
    );
}

/// The last descriptor has closed: the open ends, with the flock and OFD locks taken through it.
pub(crate) fn release<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    ino: INodeNo,
    open: FileHandle,
    reply: ReplyEmpty,
) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    head.pages.closed(file);
    if let Some(times) = &head.access_times {
        times.take(OpenId(open.0));
    }
    let owners: Vec<_> =
        head.lockers.ends(file, open.0).into_iter().map(|owner| head.owner(LockOwner(owner))).collect();
    let lockers = head.lockers.clone();
    head.serve(
        UNTIL_DONE,
        reply,
        |vfs| {
            Ok(async move {
                for owner in owners {
                    if let Err(error) = vfs.release_owner(&ctx, ReleaseOwner { file, owner }).await {
                        tracing::warn!(%error, %file, "cannot release the locks of a closed file");
                    }
                }
                lockers.ended(file, open.0);
                vfs.close(&ctx, Close { open: OpenId(open.0) }).await
            })
        },
        |reply, ()| reply.ok(),
    );
}

pub(crate) fn fsync<V: Vfs>(
    head: &Head<V>,
    request: &Request,
    ino: INodeNo,
    open: FileHandle,
    reply: ReplyEmpty,
) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    let wanted = Commit { file, range: ByteRange { offset: 0, end: u64::MAX } };
    head.serve(
        request.pid(),
        reply,
        |vfs| {
            Ok(async move {
                vfs.commit(&ctx, wanted).await?;
                // What could not be written until then is told here.
                vfs.take_loss(file, OpenId(open.0))
            })
        },
        |reply, _| reply.ok(),
    );
}
