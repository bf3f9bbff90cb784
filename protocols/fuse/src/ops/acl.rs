//! POSIX ACLs, which the kernel reads and writes as two extended attributes.

use crate::head::Head;
use crate::rights::Rights;
use crate::wire::{NodeId, Reply, Request};
use access::{PosixAcl, PosixKind};
use std::ffi::OsStr;
use std::future::Future;
use types::{AclChange, Attr, FileId, FileKind, FsError, Mode, SetAttr};
use vfs::{FsResult, GetAttr, SetAttrOf};

pub(crate) const NAMES: [(&str, PosixKind); 2] =
    [("system.posix_acl_access", PosixKind::Access), ("system.posix_acl_default", PosixKind::Default)];

// linux/posix_acl_xattr.h.
const VERSION: u32 = 2;
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
const NO_ID: u32 = u32::MAX;

pub(crate) fn kind(name: &OsStr) -> Option<PosixKind> {
    NAMES.into_iter().find_map(|(text, kind)| (name == text).then_some(kind))
}

/// Whether the kernel's own check of this inode is exact. If not, the server decides.
pub(crate) fn is_posix(attr: &Attr) -> bool {
    access::is_posix(&attr.into(), PosixKind::Access)
}

/// The ACL that an idmapped mount shows instead of the usual one.
fn narrow(attr: &Attr, kind: PosixKind, idmap: bool) -> Option<PosixAcl> {
    (idmap && kind == PosixKind::Access).then(|| access::narrow_posix_acl(&attr.into()))?
}

/// The value of one of the two attributes.
pub(crate) fn value(attr: Option<&Attr>, kind: PosixKind, idmap: bool) -> Option<Vec<u8>> {
    let acl = match narrow(attr?, kind, idmap) {
        Some(narrow) => Some(narrow).filter(|acl| acl.mask.is_some())?,
        None => access::posix_acl(&attr?.into(), kind)?,
    };
    let entries = [(OWNER, acl.owner, NO_ID)]
        .into_iter()
        .chain(acl.users.iter().map(|(uid, bits)| (USER, *bits, *uid)))
        .chain([(OWNING_GROUP, acl.group, NO_ID)])
        .chain(acl.groups.iter().map(|(gid, bits)| (GROUP, *bits, *gid)))
        .chain(acl.mask.map(|bits| (MASK, bits, NO_ID)))
        .chain([(OTHER, acl.other, NO_ID)]);
    let mut value = VERSION.to_le_bytes().to_vec();
    for (tag, bits, id) in entries {
        value.extend(tag.to_le_bytes().into_iter().chain(bits.to_le_bytes()).chain(id.to_le_bytes()));
    }
    Some(value)
}

/// The kernel has validated the ACL, except that it lets an id appear twice.
fn decode(value: &[u8]) -> Option<PosixAcl> {
    let (entries, []) = value.strip_prefix(&VERSION.to_le_bytes())?.as_chunks::<8>() else { return None };
    let mut acl = PosixAcl::default();
    for &[t0, t1, p0, p1, a, b, c, d] in entries {
        let (bits, id) = (u16::from_le_bytes([p0, p1]) & 7, u32::from_le_bytes([a, b, c, d]));
        match u16::from_le_bytes([t0, t1]) {
            OWNER => acl.owner = bits,
            USER if acl.users.insert(id, bits).is_none() => {}
            OWNING_GROUP => acl.group = bits,
            GROUP if acl.groups.insert(id, bits).is_none() => {}
            MASK => acl.mask = Some(bits),
            OTHER => acl.other = bits,
            _ => return None,
        }
    }
    Some(acl)
}

impl Head {
    /// The attributes of a file that may have an ACL. The kernel asks for the ACL of nearly every file, so a file
    /// that is known to have none costs no request.
    pub(crate) fn attr_with_acl(
        &self,
        request: &Request,
        file: FileId,
    ) -> impl Future<Output = FsResult<Option<Attr>>> + use<> {
        let has_none = self.trusted.lease_end(file).is_some() && self.owners.has_no_acl(file);
        let asking = (!has_none).then(|| (self.vfs.clone(), self.ctx(request)));
        let gone = self.gone.clone();
        async move {
            let Some((vfs, ctx)) = asking else { return Ok(None) };
            match vfs.getattr(&ctx, GetAttr { file }).await {
                Err(FsError::Stale) => gone.attr(file).map(Some).ok_or(FsError::Stale),
                reply => Ok(Some(reply?.attr)),
            }
        }
    }
}

/// Sets or, without a value, removes an ACL.
pub(crate) fn set(
    head: &Head,
    request: &Request,
    ino: NodeId,
    kind: PosixKind,
    value: Option<&[u8]>,
    reply: Reply,
) {
    let (rights, file, owners) = (head.rights(request), head.numbers.file(ino), head.owners.clone());
    head.serve(
        request.pid,
        reply,
        |_| {
            let acl = value.map(|value| decode(value).ok_or(FsError::Invalid)).transpose()?;
            Ok(async move { change(&rights, file, kind, acl).await })
        },
        move |reply, attr| {
            // The kernel drops the inode's cached attributes and ACLs.
            owners.set(&attr);
            reply.ok();
        },
    );
}

async fn change(rights: &Rights, file: FileId, kind: PosixKind, acl: Option<PosixAcl>) -> FsResult<Attr> {
    let attr = rights.vfs.getattr(&rights.ctx, GetAttr { file }).await?.attr;
    if kind == PosixKind::Default && attr.kind != FileKind::Directory {
        return if acl.is_some() { Err(FsError::AccessDenied) } else { Ok(attr) };
    }
    if acl.is_some() && acl == narrow(&attr, kind, rights.owners.is_idmapped()) {
        return Ok(attr);
    }
    let Some(change) = access::set_posix_acl(&(&attr).into(), kind, acl.as_ref()) else { return Ok(attr) };
    let apply = |set| rights.setattr(SetAttrOf { file, open: None, set, if_ctime: None }, false);
    let AclChange { acl: None, mode } = change else {
        return apply(SetAttr { acl: Some(change), ..SetAttr::default() }).await;
    };
    match apply(SetAttr { acl: Some(change), ..SetAttr::default() }).await {
        // `cp -p` sets every mode this way, also where the cluster's version has no ACLs.
        Err(FsError::NotSupported) => {
            let mode = Mode(attr.mode.0 & !0o777 | mode.0 & 0o777);
            apply(SetAttr { mode: Some(mode), ..SetAttr::default() }).await
        }
        result => result,
    }
}

/// The mode of a new inode, and the one that counts instead in a directory with a default ACL.
pub(crate) fn creation_mode(bits: u32, umask: u32) -> (Mode, SetAttr) {
    let (asked, mode) = (crate::translate::mode(bits), crate::translate::mode(bits & !(umask & 0o777)));
    (mode, SetAttr { mode_before_umask: (asked != mode).then_some(asked), ..SetAttr::default() })
}
