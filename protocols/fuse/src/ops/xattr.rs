//! Requests about extended attributes.

use super::acl;
use crate::head::{Head, NONSENSE};
use crate::prefetch::{Kind, LABEL};
use crate::translate::xattr_name;
use crate::wire::{NodeId, Reply, Request};
use bytes::Bytes;
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use std::ffi::OsStr;
use types::FsError;
use vfs::{GetXattr, ListXattr, RemoveXattr, SetXattr, SetXattrHow};

/// What a program may do beyond its user.
const CAPABILITY: &str = "security.capability";

/// Gives what fits into `size`; a size of 0 only asks how much there is (getxattr(2)).
fn give(reply: Reply, size: u32, value: &[u8]) {
    if size == 0 {
        reply.size(value.len() as u32);
    } else if value.len() > size as usize {
        reply.error(Errno::RANGE);
    } else {
        reply.data(value);
    }
}

pub(crate) fn get(head: &Head, request: &Request, ino: NodeId, text: &OsStr, size: u32, reply: Reply) {
    if let Some(kind) = acl::kind(text) {
        let (file, idmap, cache) = (head.numbers.file(ino), head.options.idmap, head.acl_cache.clone());
        let attr = head.attr_with_acl(request, file);
        let value = async move {
            let attr = attr.await?;
            cache.limit(file);
            acl::value(attr.as_ref(), kind, idmap).ok_or(FsError::NoAttribute)
        };
        return head.serve(request.pid, reply, |_| Ok(value), move |reply, value| give(reply, size, &value));
    }
    let (mut rights, file) = (head.rights(request), head.numbers.file(ino));
    if text.as_encoded_bytes().starts_with(b"trusted.") {
        // The kernel has checked `CAP_SYS_ADMIN`. The server would hide the attribute, not refuse it.
        rights.ctx = rights.as_root();
    }
    head.serve(
        request.pid,
        reply,
        |_| {
            let request = GetXattr { file, name: xattr_name(text)? };
            if text == CAPABILITY && head.trusted.is_bare(file) {
                return Err(FsError::NoAttribute);
            }
            let prefetch = (text == LABEL).then(|| head.prefetch.clone());
            Ok(async move {
                if let Some(prefetch) = prefetch {
                    prefetch.used(&rights, file, Kind::Label);
                    if prefetch
                        .take((&*rights.vfs, &rights.ctx), (file, Kind::Label), |_| true)
                        .await
                        .is_some()
                    {
                        return Err(FsError::NoAttribute);
                    }
                }
                rights.getxattr(request).await
            })
        },
        move |reply, got| give(reply, size, &got.value),
    );
}

pub(crate) fn list(head: &Head, request: &Request, ino: NodeId, size: u32, reply: Reply) {
    let (ctx, file) = (head.ctx(request), head.numbers.file(ino));
    let (attr, idmap) = (head.attr_with_acl(request, file), head.options.idmap);
    head.serve(
        request.pid,
        reply,
        |vfs| Ok(async move { Ok((vfs.listxattr(&ctx, ListXattr { file }).await?, attr.await?)) }),
        move |reply, (listed, attr)| {
            let mut names = Vec::new();
            for (name, _) in
                acl::NAMES.iter().filter(|(_, kind)| acl::value(attr.as_ref(), *kind, idmap).is_some())
            {
                names.extend(name.bytes().chain([0]));
            }
            // Without a caller, the request ran as root.
            for name in listed.names.iter().filter(|name| !idmap || !name.as_bytes().starts_with(b"trusted."))
            {
                names.extend_from_slice(name.as_bytes());
                names.push(0);
            }
            give(reply, size, &names);
        },
    );
}

pub(crate) fn set(
    head: &Head,
    request: &Request,
    ino: NodeId,
    text: &OsStr,
    value: &[u8],
    flags: u32,
    reply: Reply,
) {
    if let Some(kind) = acl::kind(text) {
        return acl::set(head, request, ino, kind, Some(value), reply);
    }
    let (rights, file) = (head.rights(request), head.numbers.file(ino));
    head.trusted.dresses(file);
    head.serve(
        request.pid,
        reply,
        |_| {
            let flags = XattrFlags::from_bits(flags).ok_or(NONSENSE)?;
            let how = match (flags.contains(XattrFlags::CREATE), flags.contains(XattrFlags::REPLACE)) {
                (false, false) => SetXattrHow::Either,
                (true, false) => SetXattrHow::Create,
                (false, true) => SetXattrHow::Replace,
                (true, true) => return Err(NONSENSE),
            };
            let value = Bytes::copy_from_slice(value);
            let request = SetXattr { file, name: xattr_name(text)?, value, how };
            Ok(async move { rights.setxattr(request).await })
        },
        |reply, _| reply.ok(),
    );
}

pub(crate) fn remove(head: &Head, request: &Request, ino: NodeId, text: &OsStr, reply: Reply) {
    if let Some(kind) = acl::kind(text) {
        return acl::set(head, request, ino, kind, None, reply);
    }
    let (mut rights, file) = (head.rights(request), head.numbers.file(ino));
    if text == CAPABILITY {
        // The kernel has decided (cap_inode_removexattr), also where it does this itself for who changes the file.
        rights.ctx = rights.as_root();
    }
    head.serve(
        request.pid,
        reply,
        |_| {
            let request = RemoveXattr { file, name: xattr_name(text)? };
            Ok(async move { rights.removexattr(request).await })
        },
        |reply, _| reply.ok(),
    );
}
