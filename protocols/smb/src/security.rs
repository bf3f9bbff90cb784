//! Security descriptors as a view of the ACL (MS-SMB2 3.3.5.20.3, 3.3.5.21.3, 3.3.5.9).

use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::open::Open;
use crate::status::status;
use access::Object;
use identity::Mapper;
use smb_wire::flags::access::{SYSTEM_SECURITY, expand_generic};
use smb_wire::request::{QueryInfo, SetInfo};
use smb_wire::security::{self, Descriptor, control, part};
use smb_wire::{SmbResult, Status, reply};
use std::sync::Arc;
use types::{Ace, Acl, AclChange, Cred, FileKind, Flags, FsError, Mode, SetAttr, Sid, Who, right};
use vfs::SetAttrOf;

/// Flags of [`Acl::control`] with their values in a descriptor.
const CONTROL: [(u8, u16); 3] = [
    (Acl::AUTO_INHERIT, control::DACL_AUTO_INHERITED),
    (Acl::PROTECTED, control::DACL_PROTECTED),
    (Acl::DEFAULTED, control::DACL_DEFAULTED),
];

/// The mapper that knows the directory's users and groups in an inode's descriptor and in a new one.
async fn resolve(call: &Call<'_>, old: Option<&Object<'_>>, new: Option<&Descriptor>) -> SmbResult<Mapper> {
    let mut mapper = call.server.mapper.clone();
    if let Some(old) = old {
        let named = old.acl.iter().flat_map(|acl| &acl.entries).map(|ace| ace.who.clone());
        let principals = named.chain([Who::User(old.uid), Who::Group(old.gid)]).collect();
        Box::pin(mapper.resolve_ids(principals)).await;
    }
    if let Some(new) = new {
        let named = new.dacl.iter().flatten().map(|ace| &ace.sid);
        let sids = named.chain(&new.owner).chain(&new.group).cloned().collect();
        Box::pin(mapper.resolve_sids(sids)).await.map_err(|_| Status::NO_LOGON_SERVERS)?;
    }
    Ok(mapper)
}

/// The parts of the inode's descriptor that `parts` names.
fn describe(mapper: &Mapper, object: &Object<'_>, parts: u32) -> Descriptor {
    let (acl, mut descriptor) = (object.acl, Descriptor::default());
    if parts & part::OWNER != 0 {
        let foreign = acl.and_then(|acl| acl.foreign_owner.clone());
        descriptor.owner = foreign.or_else(|| Some(mapper.sid(&Who::User(object.uid))));
    }
    if parts & part::GROUP != 0 {
        let foreign = acl.and_then(|acl| acl.foreign_group.clone());
        descriptor.group = foreign.or_else(|| Some(mapper.sid(&Who::Group(object.gid))));
    }
    if parts & part::DACL != 0 {
        let flags = acl.map_or(0, |acl| acl.control);
        let set = CONTROL.into_iter().filter(|(own, _)| flags & own != 0);
        descriptor.control = set.fold(control::DACL_PRESENT, |all, (_, bit)| all | bit);
        descriptor.dacl = (flags & Acl::NULL == 0).then(|| dacl(mapper, object));
    }
    descriptor
}

/// `OWNER@` and `GROUP@` become the actual owner and group where they apply, and the creator where inherited.
fn dacl(mapper: &Mapper, object: &Object<'_>) -> Vec<security::Ace> {
    let mut dacl = Vec::new();
    for ace in access::entries(object) {
        let Ace { allow, flags, mask, .. } = ace;
        let mut add =
            |who: &Who, flags| dacl.push(security::Ace { allow, flags, mask, sid: mapper.sid(who) });
        let actual = match ace.who {
            Who::Owner => Who::User(object.uid),
            Who::OwningGroup => Who::Group(object.gid),
            _ => {
                add(&ace.who, flags);
                continue;
            }
        };
        if ace.is_effective() {
            add(&actual, flags & Ace::INHERITED);
        }
        if ace.is_inheritable() {
            add(&ace.who, flags | Ace::INHERIT_ONLY);
        }
    }
    dacl
}

fn entry(mapper: &Mapper, wire: &security::Ace) -> Ace {
    let (flags, mask) = (wire.flags & Ace::FLAGS, expand_generic(wire.mask));
    let ace = Ace { allow: wire.allow, flags, mask, who: mapper.who(&wire.sid) };
    // CREATOR OWNER and CREATOR GROUP match nobody until they are inherited.
    match [Who::Owner, Who::OwningGroup].into_iter().find(|who| mapper.sid(who) == wire.sid) {
        Some(who) if ace.is_inheritable() => Ace { flags: flags | Ace::INHERIT_ONLY, who, ..ace },
        _ => ace,
    }
}

/// The change that gives the inode the DACL of `new`; `None` if it shows that already.
fn set_dacl(mapper: &Mapper, object: &Object<'_>, new: &Descriptor) -> Option<AclChange> {
    let flags_of =
        |bits: u16| CONTROL.iter().filter(|(_, bit)| bits & bit != 0).fold(0, |all, (own, _)| all | own);
    let shown = describe(mapper, object, part::DACL);
    if shown.dacl == new.dacl && flags_of(shown.control) == flags_of(new.control) {
        return None;
    }
    // As on Windows, automatic inheritance is recorded only when it is also requested.
    let unrequested = if new.control & control::DACL_AUTO_INHERIT_REQ == 0 { Acl::AUTO_INHERIT } else { 0 };
    let flags = flags_of(new.control) & !unrequested;
    let Some(dacl) = &new.dacl else {
        return access::set_entries(object, vec![Ace::allow(Who::Everyone, right::ALL)], flags | Acl::NULL);
    };
    if shown.dacl == new.dacl {
        return access::set_entries(object, access::entries(object), flags);
    }
    let list: Vec<Ace> = dacl.iter().map(|wire| entry(mapper, wire)).collect();
    // The descriptor of a plain mode, copied from another file, becomes that mode.
    let generalise = |ace: &Ace| match ace.who {
        Who::User(uid) if uid == object.uid => Ace { who: Who::Owner, ..ace.clone() },
        Who::Group(gid) if gid == object.gid => Ace { who: Who::OwningGroup, ..ace.clone() },
        _ => ace.clone(),
    };
    let as_mode = access::set_entries(object, list.iter().map(generalise).collect(), flags);
    let is_mode =
        |change: &AclChange| change.acl.as_ref().is_none_or(|acl| acl.masked && acl.entries.is_empty());
    as_mode.filter(is_mode).or_else(|| access::set_entries(object, list, flags))
}

/// The attributes that give an inode the `parts` of `new`. An owner or group that maps to no id is kept beside
/// the real one.
fn change(
    mapper: &Mapper,
    cred: &Cred,
    old: &Object<'_>,
    new: &Descriptor,
    parts: u32,
) -> SmbResult<SetAttr> {
    let mut acl = old.acl.cloned().unwrap_or(Acl { masked: true, ..Acl::default() });
    let (before, mut object) = (acl.clone(), *old);
    let asked = |part: u32, sid: &Option<Sid>, missing: Status| {
        let sid = (parts & part != 0).then(|| sid.clone().ok_or(missing)).transpose()?;
        SmbResult::Ok(sid.map(|sid| (mapper.who(&sid), sid)))
    };
    match asked(part::OWNER, &new.owner, Status::INVALID_OWNER)? {
        Some((Who::User(uid), _)) if cred.uid != 0 && ![old.uid, cred.uid].contains(&uid) => {
            return Err(Status::INVALID_OWNER);
        }
        Some((Who::User(uid), _)) => (object.uid, acl.foreign_owner) = (uid, None),
        Some((_, sid)) => acl.foreign_owner = Some(sid),
        None => {}
    }
    match asked(part::GROUP, &new.group, Status::INVALID_PRIMARY_GROUP)? {
        Some((Who::Group(gid), _)) => (object.gid, acl.foreign_group) = (gid, None),
        Some((_, sid)) => acl.foreign_group = Some(sid),
        None => {}
    }
    let mut set = SetAttr::default();
    (set.uid, set.gid) =
        ((object.uid != old.uid).then_some(object.uid), (object.gid != old.gid).then_some(object.gid));
    if parts & part::DACL != 0 {
        set.acl = set_dacl(mapper, &Object { acl: Some(&acl), ..object }, new);
    }
    if set.acl.is_none() && acl != before {
        let is_plain = acl == Acl { masked: true, ..Acl::default() };
        set.acl = Some(AclChange { acl: (!is_plain).then(|| Arc::new(acl)), mode: old.mode });
    }
    let fits = set.acl.as_ref().and_then(|change| change.acl.as_ref()).is_none_or(|acl| acl.fits());
    if fits { Ok(set) } else { Err(Status::INSUFFICIENT_RESOURCES) }
}

/// The attributes that the descriptor of a create context gives to a new inode.
pub(crate) async fn first_attributes(call: &Call<'_>, bytes: &[u8], kind: FileKind) -> SmbResult<SetAttr> {
    let (new, cred) = (Descriptor::decode(bytes)?, &call.ctx.cred);
    if new.has_sacl {
        return Err(Status::PRIVILEGE_NOT_HELD);
    }
    let has_dacl = new.control & control::DACL_PRESENT != 0;
    let parts =
        [(new.owner.is_some(), part::OWNER), (new.group.is_some(), part::GROUP), (has_dacl, part::DACL)];
    let parts = parts.into_iter().filter(|(has, _)| *has).fold(0, |all, (_, part)| all | part);
    // The directory may decide the group.
    let object = Object { uid: cred.uid, gid: u32::MAX, mode: Mode(0), kind, flags: Flags(0), acl: None };
    let set = change(&resolve(call, None, Some(&new)).await?, cred, &object, &new, parts)?;
    let acl = has_dacl.then(|| set.acl.clone().unwrap_or(AclChange { acl: None, mode: object.mode }));
    Ok(SetAttr { acl, ..set })
}

pub(crate) async fn query(call: &Call<'_>, open: &Open, request: &QueryInfo) -> SmbResult<Reply> {
    if request.additional & (part::SACL | part::BACKUP) != 0 {
        open.require(SYSTEM_SECURITY)?;
    }
    if request.additional != 0 {
        open.require(right::READ_ACL)?;
    }
    let attr = getattr(call, open.file).await?;
    let object = Object::from(&attr);
    let bytes = describe(&resolve(call, Some(&object), None).await?, &object, request.additional).encode()?;
    if bytes.len() > request.output_max {
        return Ok(Reply::with_status(Status::BUFFER_TOO_SMALL, security::too_small(bytes.len())));
    }
    Ok(Reply::ok(reply::query(&bytes)))
}

pub(crate) async fn set(call: &Call<'_>, open: &Open, request: &SetInfo) -> SmbResult<Reply> {
    let (new, parts) = (Descriptor::decode(&request.input)?, request.additional);
    for (some, right) in [
        (part::OWNER | part::GROUP, right::WRITE_OWNER),
        (part::DACL, right::WRITE_ACL),
        (part::SACL | part::BACKUP, SYSTEM_SECURITY),
    ] {
        if parts & some != 0 {
            open.require(right)?;
        }
    }
    if parts & part::IN_SACL != 0 && new.has_sacl {
        return Err(Status::NOT_SUPPORTED);
    }
    let attr = getattr(call, open.file).await?;
    let object = Object::from(&attr);
    let set = change(&resolve(call, Some(&object), Some(&new)).await?, &call.ctx.cred, &object, &new, parts)?;
    if set != SetAttr::default() {
        let changed =
            call.vfs.setattr(call.ctx, SetAttrOf { file: open.file, open: None, set, if_ctime: None });
        changed
            .await
            .map_err(|error| if error == FsError::Invalid { Status::INVALID_ACL } else { status(error) })?;
    }
    Ok(Reply::ok(reply::set_info()))
}
