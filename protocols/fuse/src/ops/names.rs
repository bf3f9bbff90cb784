//! Requests about names: lookup, making, linking, removing, renaming.

use super::acl::creation_mode;
use crate::entries::Entry;
use crate::head::{Head, NONSENSE};
use crate::snapshot_nodes;
use crate::translate::{name, node_kind};
use crate::wire::{NodeId, Reply, Request};
use bytes::Bytes;
use rustix::fs::RenameFlags;
use rustix::io::Errno;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;
use types::{AccessMask, Attr, FileId, FsError, Name, SetAttr};
use vfs::{
    Access, Find, FindReply, GetAttr, Link, LookupParent, LookupReply, Mkdir, Mknod, ReadLink, Rename,
    RenameHow, Rmdir, Symlink, Unlink, Vfs,
};

impl Head {
    /// Tells the kernel of an entry.
    fn entry(&self) -> impl FnOnce(Reply, Attr) + Send + 'static {
        let entry = self.timed_entry(None);
        move |reply, found| entry(reply, found, Duration::ZERO, Duration::ZERO)
    }

    /// What was found of `name` in `dir`, and how long that may be trusted.
    fn trusted_entry(
        &self,
        (parent, dir): (NodeId, FileId),
        name: &OsStr,
    ) -> impl FnOnce(Reply, (Name, FindReply)) + Send + 'static {
        let (entry, trusts, text) = (self.timed_entry(Some(parent)), self.trusts(dir), name.to_owned());
        let moved = self.moved.clone();
        move |reply, (name, found)| match found {
            FindReply::Entry(LookupReply { attr, trust, name_trust }) => {
                moved.looked_up((dir, &text), &attr);
                let (trust, name_trust) =
                    (trusts.attributes(&attr, trust), trusts.name(&text, &attr, name_trust));
                entry(reply, attr, trust, name_trust);
            }
            FindReply::Missing { trust } => {
                moved.refresh((dir, &text), None);
                match trusts.missing(&name, trust) {
                    Duration::ZERO => reply.error(Errno::NOENT),
                    trust => reply.missing(trust),
                }
            }
        }
    }

    fn timed_entry(
        &self,
        parent: Option<NodeId>,
    ) -> impl FnOnce(Reply, Attr, Duration, Duration) + Send + 'static {
        let (numbers, pages, owners) = (self.numbers, self.pages.clone(), self.owners.clone());
        move |reply, attr, attributes, name| {
            pages.told(&attr);
            numbers.looked_up(&attr, parent);
            owners.looked_up(&attr);
            reply.entry(&numbers.entry(&attr, parent), name, attributes);
        }
    }
}

pub(crate) fn lookup(head: &Head, request: &Request, parent: NodeId, text: &OsStr, reply: Reply) {
    let (rights, dir) = (head.rights(request), head.numbers.file(parent));
    match text.as_bytes() {
        b"." => return by_number(head, request, parent, reply),
        // The root of a mounted subdirectory is its own parent.
        b".." if dir == head.numbers.root => return by_number(head, request, parent, reply),
        b".." => {
            return match snapshot_nodes::parent(parent) {
                Some(above) => by_number(head, request, above, reply),
                None => parent_of(head, request, dir, reply),
            };
        }
        _ => {}
    }
    let (server_decides, prefetch, moved) =
        (head.owners.server_decides(dir), head.prefetch.clone(), head.moved.clone());
    let pins = head.pins.is_repeating(request.pid).then(|| head.pins.clone());
    let cache = head.page_cache.clone();
    head.serve(
        request.pid,
        reply,
        |_| {
            let name = name(text)?;
            Ok(async move {
                if server_decides {
                    // The mount's own cache would answer without a check.
                    let search = Access { file: dir, mask: AccessMask::EXECUTE };
                    if rights.vfs.access(&rights.ctx, search).await?.granted.is_empty() {
                        return Err(FsError::AccessDenied);
                    }
                } else if pins.is_none()
                    && let Some(mut listed) = prefetch.lookup(&rights, dir, &name).await
                {
                    moved.before_entry((dir, OsStr::from_bytes(name.as_bytes())), &mut listed).await?;
                    cache.before_attributes(&rights.ctx, &listed.attr).await;
                    return Ok((name, FindReply::Entry(listed)));
                }
                let wanted = Find { dir, name: name.clone() };
                let mut found = match pins {
                    Some(pins) => Box::pin(pins.find(&rights, wanted)).await?,
                    None => rights.find(wanted).await?,
                };
                if let FindReply::Entry(entry) = &mut found {
                    moved.before_entry((dir, OsStr::from_bytes(name.as_bytes())), entry).await?;
                    cache.before_attributes(&rights.ctx, &entry.attr).await;
                }
                Ok((name, found))
            })
        },
        head.trusted_entry((parent, dir), text),
    );
}

/// The kernel has forgotten what somebody has a handle of (open_by_handle_at(2), which knfsd is built on).
fn by_number(head: &Head, request: &Request, node: NodeId, reply: Reply) {
    let (ctx, file, cache) = (head.ctx(request), head.numbers.file(node), head.page_cache.clone());
    let work = |vfs: Arc<dyn Vfs>| {
        Ok(async move {
            let found = vfs.getattr(&ctx, GetAttr { file }).await?;
            cache.before_attributes(&ctx, &found.attr).await;
            Ok(found)
        })
    };
    let entry = head.timed_entry(snapshot_nodes::parent(node));
    head.serve(request.pid, reply, work, |reply, found| {
        entry(reply, found.attr, Duration::ZERO, Duration::ZERO)
    });
}

/// As [`by_number`], on the way from a folder up to the root.
fn parent_of(head: &Head, request: &Request, dir: FileId, reply: Reply) {
    let rights = head.rights(request);
    let work = |_| Ok(async move { rights.lookup_parent(LookupParent { dir }).await });
    let entry = head.entry();
    head.serve(request.pid, reply, work, |reply, found| entry(reply, found.attr));
}

pub(crate) fn readlink(head: &Head, request: &Request, ino: NodeId, reply: Reply) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    if let Some((_, target)) = head.pins.link(file) {
        return reply.data(&target);
    }
    head.serve(
        request.pid,
        reply,
        |vfs| Ok(async move { vfs.readlink(&ctx, ReadLink { file }).await }),
        |reply, link| reply.data(&link.target),
    );
}

pub(crate) fn mknod(
    head: &Head,
    request: &Request,
    (parent, text): (NodeId, &OsStr),
    (bits, umask): (u32, u32),
    device: u32,
    reply: Reply,
) {
    let (rights, dir) = (head.rights(request), head.numbers.file(parent));
    head.serve(
        request.pid,
        reply,
        |_| {
            let (name, kind) = (name(text)?, node_kind(bits, device)?);
            let (mode, set) = creation_mode(bits, umask);
            let request = Mknod { dir, name, kind, mode, set };
            Ok(async move { Ok(rights.mknod(request).await?.attr) })
        },
        head.entry(),
    );
}

pub(crate) fn mkdir(
    head: &Head,
    request: &Request,
    (parent, text): (NodeId, &OsStr),
    (bits, umask): (u32, u32),
    reply: Reply,
) {
    let (rights, dir) = (head.rights(request), head.numbers.file(parent));
    let (entry, moved, new_name) = (head.entry(), head.moved.clone(), text.to_owned());
    head.serve(
        request.pid,
        reply,
        |_| {
            let (mode, set) = creation_mode(bits, umask);
            let request = Mkdir { dir, name: name(text)?, mode, set };
            Ok(async move { Ok(rights.mkdir(request).await?.attr) })
        },
        move |reply, attr| {
            moved.refresh((dir, &new_name), Some(&attr));
            entry(reply, attr);
        },
    );
}

pub(crate) fn symlink(
    head: &Head,
    request: &Request,
    (parent, text): (NodeId, &OsStr),
    target: &OsStr,
    reply: Reply,
) {
    let (rights, dir) = (head.rights(request), head.numbers.file(parent));
    head.serve(
        request.pid,
        reply,
        |_| {
            let target = Bytes::copy_from_slice(target.as_bytes());
            let request = Symlink { dir, name: name(text)?, target, set: SetAttr::default() };
            Ok(async move { Ok(rights.symlink(request).await?.attr) })
        },
        head.entry(),
    );
}

pub(crate) fn link(
    head: &Head,
    request: &Request,
    ino: NodeId,
    (parent, text): (NodeId, &OsStr),
    reply: Reply,
) {
    let (rights, file, dir) = (head.rights(request), head.numbers.file(ino), head.numbers.file(parent));
    let (cache, turn) = (head.page_cache.clone(), reply.turn.clone());
    head.serve(
        request.pid,
        reply,
        |_| {
            let request = Link { file, dir, name: name(text)? };
            Ok(async move {
                let attr = rights.link(request).await?.attr;
                turn.iter().for_each(|turn| turn.end());
                cache.before_binding_attributes(&rights.ctx, &attr).await;
                Ok(attr)
            })
        },
        head.entry(),
    );
}

pub(crate) fn unlink(head: &Head, request: &Request, (parent, text): (NodeId, &OsStr), reply: Reply) {
    let (rights, dir) = (head.rights(request), head.numbers.file(parent));
    head.serve(
        request.pid,
        reply,
        |_| {
            let request = Unlink { dir, name: name(text)? };
            Ok(async move { rights.unlink(request).await })
        },
        |reply, _| reply.ok(),
    );
}

pub(crate) fn rmdir(head: &Head, request: &Request, (parent, text): (NodeId, &OsStr), reply: Reply) {
    let (rights, dir, gone) = (head.rights(request), head.numbers.file(parent), head.gone.clone());
    head.serve(
        request.pid,
        reply,
        |_| {
            let request = Rmdir { dir, name: name(text)? };
            Ok(async move {
                let removed = rights.rmdir(request).await?;
                removed.gone.into_iter().for_each(|attr| gone.note(attr));
                Ok(())
            })
        },
        |reply, ()| reply.ok(),
    );
}

pub(crate) fn rename(
    head: &Head,
    request: &Request,
    (from_dir, from): (NodeId, &OsStr),
    (to_dir, to): (NodeId, &OsStr),
    flags: RenameFlags,
    reply: Reply,
) {
    let rights = head.rights(request);
    let (from_dir, to_dir) = (head.numbers.file(from_dir), head.numbers.file(to_dir));
    let (gone, trusted, moved) = (head.gone.clone(), head.trusted.clone(), head.moved.clone());
    head.serve(
        request.pid,
        reply,
        |_| {
            let how = if flags.is_empty() {
                RenameHow::Replace
            } else if flags == RenameFlags::NOREPLACE {
                RenameHow::NoReplace
            } else if flags == RenameFlags::EXCHANGE {
                RenameHow::Exchange
            } else if flags == RenameFlags::WHITEOUT {
                RenameHow::Whiteout
            } else {
                return Err(NONSENSE);
            };
            let (from_name, to_name) = (name(from)?, name(to)?);
            let exchange = how == RenameHow::Exchange;
            let from = Entry { dir: from_dir, name: from.to_owned() };
            let to = Entry { dir: to_dir, name: to.to_owned() };
            trusted.renaming(&from, &to, exchange);
            let request = Rename { from_dir, from_name, to_dir, to_name, how };
            Ok(async move {
                moved.before_rename(&from, &to, exchange).await?;
                // The first cluster version has no whiteouts, and overlayfs expects EINVAL then.
                let refusal = |error| if error == FsError::NotSupported { NONSENSE } else { error };
                let renamed = rights.rename(request).await.map_err(refusal)?;
                moved.renamed(&from, &to, exchange);
                trusted.renamed(from, to, exchange);
                renamed.gone.into_iter().for_each(|attr| gone.note(attr));
                Ok(())
            })
        },
        |reply, ()| reply.ok(),
    );
}
