//! Requests about attributes, rights and capacity.

use crate::caller::is_killed;
use crate::head::{Head, UNTIL_DONE};
use crate::wire::{NodeId, Reply, Request, Stat};
use std::time::Duration;
use types::limits::NAME_BYTES_MAX;
use types::{AccessMask, Attr, FsError, SetAttr};
use vfs::{Access, GetAttrReply, OpenId, SetAttrOf, StatFs};

/// Unit of the block counts of statfs(2).
const STATFS_UNIT: u32 = 4096;

impl Head {
    fn attr(
        &self,
        send: fn(Reply, &Stat, Duration),
    ) -> impl FnOnce(Reply, (Attr, Duration)) + Send + 'static {
        let numbers = self.numbers;
        let (pages, trusted, owners) = (self.pages.clone(), self.trusted.clone(), self.owners.clone());
        let asked = trusted.asked();
        move |reply, (attr, trust)| {
            pages.told(&attr);
            let trust = if owners.refreshed(&attr) { trust } else { Duration::ZERO };
            send(reply, &numbers.attr(&attr), trusted.attributes(asked, attr.file, trust));
        }
    }
}

pub(crate) fn getattr(
    head: &Head,
    request: &Request,
    ino: NodeId,
    reply: Reply,
    send: fn(Reply, &Stat, Duration),
) {
    let (ctx, file, gone) = (head.ctx(request), head.numbers.file(ino), head.gone.clone());
    let (cache, prefetch, pins) = (head.page_cache.clone(), head.prefetch.clone(), head.pins.clone());
    head.serve(
        request.pid,
        reply,
        |vfs| {
            Ok(async move {
                let GetAttrReply { attr, trust } = match prefetch.getattr(&*vfs, &ctx, file).await {
                    Err(FsError::Stale) => {
                        let last = gone.attr(file).or_else(|| Some(pins.link(file)?.0));
                        return last.map(|attr| (attr, Duration::ZERO)).ok_or(FsError::Stale);
                    }
                    reply => reply?,
                };
                cache.before_getattr(&ctx, &attr).await;
                Ok((attr, trust))
            })
        },
        head.attr(send),
    );
}

pub(crate) fn setattr(
    head: &Head,
    request: &Request,
    ino: NodeId,
    open: Option<OpenId>,
    (set, kill_setid): (SetAttr, bool),
    reply: Reply,
) {
    let (rights, file, owners) = (head.rights(request), head.numbers.file(ino), head.owners.clone());
    let (pages, cache, numbers) = (head.pages.clone(), head.page_cache.clone(), head.numbers);
    // The open speaks for the size only; an open that reads must not stand in the way of the rest.
    let open = open.filter(|_| set.size.is_some());
    let wanted = SetAttrOf { file, open, set, if_ctime: None };
    // For a killed caller, the kernel also rolls back an append that is still in progress.
    let has_left_append = || {
        pages.with_appends(file, |appends, _| appends.is_pending()) == Some(true) && is_killed(request.pid)
    };
    if let Some((open, size)) = open.zip(wanted.set.size)
        && (pages.with_appends(file, |appends, _| appends.may_be_rollback(open, size)) == Some(true)
            || has_left_append())
    {
        // The kernel holds back the file's pages until the reply, so they must not be invalidated as for a GETATTR.
        let ctx = head.ctx(request);
        return head.serve(
            request.pid,
            reply,
            |vfs| {
                Ok(async move {
                    let GetAttrReply { attr, .. } = vfs.getattr(&ctx, vfs::GetAttr { file }).await?;
                    // Neither the size nor the content proves that the last bytes are this mount's.
                    // The kernel ignores the error, and a program can repeat its call.
                    if attr.size == size { Ok(attr) } else { Err(FsError::Io) }
                })
            },
            move |reply, attr| {
                pages.set(&attr);
                reply.attr(&numbers.attr(&attr), Duration::ZERO);
            },
        );
    }
    let resizer = pages.with_state(file, |state| state.resizer).flatten().filter(|it| *it == request.pid);
    if let Some(size) = wanted.set.size {
        pages.with_state(file, |state| state.begin_own_truncate(size));
    }
    let calls = pages.with_state(file, |state| state.has_readers().then(|| state.calls())).flatten();
    let afterwards = calls.map(|calls| (cache.clone(), calls));
    let turn = reply.turn.clone();
    // The kernel drops the truncated pages only after a successful reply.
    let caller = if wanted.set.size.is_some() { UNTIL_DONE } else { request.pid };
    head.serve(
        caller,
        reply,
        |_| {
            Ok(async move {
                if let Some(thread) = resizer {
                    return cache.serve_resize(&rights.ctx, file, thread).await;
                }
                // During a truncate, the kernel writes no page back.
                let truncates = wanted.set.size.is_some();
                let attr = rights.setattr(wanted, kill_setid).await?;
                turn.iter().for_each(|turn| turn.end());
                if !truncates {
                    cache.before_binding_attributes(&rights.ctx, &attr).await;
                }
                Ok(attr)
            })
        },
        move |reply, attr| {
            pages.set(&attr);
            owners.set(&attr);
            reply.attr(&numbers.attr(&attr), Duration::ZERO);
            if let Some((cache, calls)) = afterwards {
                cache.after_setattr(&attr, calls);
            }
        },
    );
}

pub(crate) fn access(head: &Head, request: &Request, ino: NodeId, mask: u32, reply: Reply) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    // The bits of access(2) are those of the contract.
    let mask = AccessMask((mask & 7) as u8);
    head.serve(
        request.pid,
        reply,
        |vfs| {
            Ok(async move {
                let granted = vfs.access(&ctx, Access { file, mask }).await?.granted;
                if granted.contains(mask) { Ok(()) } else { Err(FsError::AccessDenied) }
            })
        },
        |reply, ()| reply.ok(),
    );
}

pub(crate) fn statfs(head: &Head, request: &Request, ino: NodeId, reply: Reply) {
    let (ctx, fs, at) = (head.ctx(request), head.numbers.root.fs, Some(head.numbers.file(ino)));
    head.serve(
        request.pid,
        reply,
        |vfs| Ok(async move { vfs.statfs(&ctx, StatFs { fs, at }).await }),
        |reply, has| {
            let units = |bytes: u64| bytes / u64::from(STATFS_UNIT);
            let files = [has.files.saturating_add(has.files_free), has.files_free];
            reply.statfs(
                [has.total, has.free, has.available].map(units),
                files,
                STATFS_UNIT,
                NAME_BYTES_MAX as u32,
            );
        },
    );
}
