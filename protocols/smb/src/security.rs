//! Security descriptors as a view of the ACL (MS-SMB2 3.3.5.20.3, 3.3.5.21.3, 3.3.5.9).

mod sacl;

use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::open::Open;
use crate::privileges::{self, ADMINISTRATORS_GID, is_administrator};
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

fn administrators() -> Sid {
    Sid::new(5, &[32, 544])
}

/// The principal of an entry for `sid`.
fn principal(mapper: &Mapper, sid: &Sid) -> Who {
    if *sid == administrators() { Who::Group(ADMINISTRATORS_GID) } else { mapper.who(sid) }
}

fn sid_of(mapper: &Mapper, who: &Who) -> Sid {
    if *who == Who::Group(ADMINISTRATORS_GID) { administrators() } else { mapper.sid(who) }
}

/// The mapper that knows the directory's users and groups in an inode's descriptor and in a new one.
async fn resolve(call: &Call<'_>, old: Option<&Object<'_>>, new: Option<&Descriptor>) -> SmbResult<Mapper> {
    let mut mapper = call.server.mapper.clone();
    if let Some(old) = old {
        let named = old.acl.iter().flat_map(|acl| &acl.entries).map(|ace| ace.who.clone());
        let named = named.filter(|who| *who != Who::Group(ADMINISTRATORS_GID));
        let principals = named.chain([Who::User(old.uid), Who::Group(old.gid)]).collect();
        Box::pin(mapper.resolve_ids(principals)).await;
    }
    if let Some(new) = new {
        let named = new.dacl.iter().flatten().map(|ace| &ace.sid);
        let named = named.chain(new.sacl.iter().flatten().map(|ace| &ace.sid));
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
    sacl::describe(mapper, object, parts, &mut descriptor);
    descriptor
}

/// `OWNER@` and `GROUP@` become the actual owner and group where they apply, and the creator where inherited.
fn dacl(mapper: &Mapper, object: &Object<'_>) -> Vec<security::Ace> {
    let mut dacl = Vec::new();
    for ace in access::windows_entries(object) {
        let Ace { allow, flags, mask, .. } = ace;
        let mut add =
            |who: &Who, flags| dacl.push(security::Ace { allow, flags, mask, sid: sid_of(mapper, who) });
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
    let ace = Ace { allow: wire.allow, flags, mask, who: principal(mapper, &wire.sid) };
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
    let mut list: Vec<Ace> = dacl.iter().map(|wire| entry(mapper, wire)).collect();
    // The descriptor of a plain mode, copied from another file, becomes that mode.
    match access::mode_shown_by(object, &list) {
        Some(mode) => list = access::entries(&Object { mode, acl: None, ..*object }),
        // So does that of a mode over entries. An edit of the file's own list keeps the owner's entry.
        None if object.kind == FileKind::File => {
            let first_allowed = dacl.iter().find(|ace| ace.allow);
            if !shown.dacl.iter().flatten().any(|ace| Some(ace) == first_allowed)
                && let Some(change) = access::masked_acl_shown_by(object, &list, flags)
            {
                return Some(change);
            }
        }
        None => access::keep_creators_access(object, &mut list),
    }
    access::set_entries(object, list, flags)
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
        Some((Who::User(uid), _)) if !is_administrator(cred) && ![old.uid, cred.uid].contains(&uid) => {
            return Err(Status::INVALID_OWNER);
        }
        Some((Who::User(uid), _)) => (object.uid, acl.foreign_owner) = (uid, None),
        // The former owner must not keep the right to change the ACL.
        Some((who, sid))
            if (matches!(who, Who::Group(_)) || sid == administrators()) && privileges::is_member(cred) =>
        {
            (object.uid, acl.foreign_owner) = (0, Some(sid));
        }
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
    if set.acl.is_none() && (acl != before || (set.uid.is_some() && acl.foreign_owner.is_some())) {
        let is_plain = acl == Acl { masked: true, ..Acl::default() };
        set.acl = Some(AclChange { acl: (!is_plain).then(|| Arc::new(acl)), mode: old.mode });
    }
    let fits = set.new_acl().is_none_or(Acl::fits);
    if fits { Ok(set) } else { Err(Status::INSUFFICIENT_RESOURCES) }
}

/// The parts that the descriptor of a create context has.
fn present_parts(new: &Descriptor) -> u32 {
    let parts = [
        (new.owner.is_some(), part::OWNER),
        (new.group.is_some(), part::GROUP),
        (new.control & control::DACL_PRESENT != 0, part::DACL),
        (new.has_policies, part::SACL),
    ];
    let parts = parts.into_iter().filter(|(has, _)| *has).fold(0, |all, (_, part)| all | part);
    new.sacl.iter().flatten().fold(parts, |all, ace| all | sacl::part_of(ace.is_label))
}

/// The change that gives another server's descriptor to an inode of root with the mode 0.
pub fn imported(mapper: &Mapper, mut new: Descriptor, kind: FileKind) -> SmbResult<SetAttr> {
    new.control |= control::DACL_AUTO_INHERIT_REQ;
    let object = Object { uid: 0, gid: 0, mode: Mode(0), kind, flags: Flags(0), acl: None };
    let parts = present_parts(&new);
    let set = change(mapper, &Cred::root(), &object, &new, parts)?;
    Ok(match sacl::change(mapper, &object, &new, parts)? {
        Some(system) => sacl::add(set, &object, &system),
        None => set,
    })
}

/// The attributes that the descriptor of a create context gives to a new inode.
pub(crate) async fn first_attributes(call: &Call<'_>, bytes: &[u8], kind: FileKind) -> SmbResult<SetAttr> {
    let (new, cred) = (Descriptor::decode(bytes)?, &call.ctx.cred);
    let mut parts = present_parts(&new);
    if parts & part::SACL != 0 && !is_administrator(cred) {
        return Err(Status::PRIVILEGE_NOT_HELD);
    }
    // `finish_create` sets the others.
    if privileges::is_member(cred) {
        parts &= part::DACL;
    }
    let has_dacl = parts & part::DACL != 0;
    // The directory may decide the group.
    let object = Object { uid: cred.uid, gid: u32::MAX, mode: Mode(0), kind, flags: Flags(0), acl: None };
    let set = change(&resolve(call, None, Some(&new)).await?, cred, &object, &new, parts)?;
    let acl = has_dacl.then(|| set.acl.clone().unwrap_or(AclChange { acl: None, mode: object.mode }));
    Ok(SetAttr { acl, ..set })
}

/// Gives a new inode the parts of its create context's descriptor that need a privilege.
pub(crate) async fn finish_create(call: &Call<'_>, open: &Open, bytes: &[u8]) -> SmbResult<()> {
    let new = Descriptor::decode(bytes)?;
    let left = if privileges::is_member(&call.ctx.cred) { u32::MAX } else { part::SACL | part::LABEL };
    match present_parts(&new) & left {
        0 => Ok(()),
        parts => store(call, open, &new, parts).await,
    }
}

/// The parts that a request names. Fails unless the open has the right that `needs` lists for each.
fn permitted_parts(open: &Open, asked: u32, needs: &[(u32, u32)]) -> SmbResult<u32> {
    let all = part::OWNER | part::GROUP | part::DACL | part::SACL | part::LABEL;
    let parts = if asked & part::BACKUP == 0 { asked } else { all };
    needs.iter().filter(|(some, _)| parts & some != 0).try_for_each(|(_, right)| open.require(*right))?;
    Ok(parts)
}

pub(crate) async fn query(call: &Call<'_>, open: &Open, request: &QueryInfo) -> SmbResult<Reply> {
    let needs = [(part::SACL, SYSTEM_SECURITY), (!part::SACL, right::READ_ACL)];
    let parts = permitted_parts(open, request.additional, &needs)?;
    let attr = getattr(call, open.file).await?;
    let object = Object::from(&attr);
    let bytes = describe(&resolve(call, Some(&object), None).await?, &object, parts).encode()?;
    if bytes.len() > request.output_max {
        return Ok(Reply::with_status(Status::BUFFER_TOO_SMALL, security::too_small(bytes.len())));
    }
    Ok(Reply::ok(reply::query(&bytes)))
}

/// Completes the ACL that a user copies from a colleague's document to the file that replaces it.
///
/// A mode leaves deletion to the directory, so its descriptor shows no such right, and under another owner it cannot
/// become that mode again. If nobody could then save the file a second time, its writers get the right to delete it.
async fn keep_replaceable(
    call: &Call<'_>,
    open: &Open,
    old: &Object<'_>,
    set: &mut SetAttr,
) -> SmbResult<()> {
    let (Some(entry), Some(AclChange { acl: Some(acl), .. })) = (open.entry(), &mut set.acl) else {
        return Ok(());
    };
    let is_view_of = |ace: &Ace| match ace.who {
        Who::User(uid) if uid != old.uid => {
            access::masked_acl_shown_by(&Object { uid, acl: None, ..*old }, &acl.entries, 0).is_some()
        }
        _ => false,
    };
    if old.kind != FileKind::File
        || acl.masked
        || !acl.entries.iter().find(|ace| ace.allow).is_some_and(is_view_of)
    {
        return Ok(());
    }
    let dir = getattr(call, entry.dir).await?;
    let may_delete = |file: &Object<'_>| access::may_delete(&call.ctx.cred, &Object::from(&dir), file);
    if may_delete(old) && !may_delete(&Object { acl: Some(&**acl), ..*old }) {
        for ace in &mut Arc::make_mut(acl).entries {
            if ace.allow && ace.mask & right::WRITE_DATA != 0 {
                ace.mask |= right::DELETE;
            }
        }
    }
    Ok(())
}

/// Gives the open's inode the `parts` of `new`.
async fn store(call: &Call<'_>, open: &Open, new: &Descriptor, parts: u32) -> SmbResult<()> {
    let attr = getattr(call, open.file).await?;
    let object = Object::from(&attr);
    let mapper = resolve(call, Some(&object), Some(new)).await?;
    let mut set = change(&mapper, &call.ctx.cred, &object, new, parts)?;
    keep_replaceable(call, open, &object, &mut set).await?;
    let (mut system, mut ctx) = (sacl::change(&mapper, &object, new, parts)?, call.ctx.clone());
    if is_administrator(&ctx.cred) {
        ctx = privileges::superuser(&ctx);
        if let Some(system) = system.take() {
            set = sacl::add(set, &object, &system);
        }
    }
    let mut now = attr.clone();
    if set != SetAttr::default() {
        let is_own_group = set.gid.is_none_or(|gid| ctx.cred.in_group(gid));
        let request = SetAttrOf { file: open.file, open: None, set, if_ctime: None };
        let mut changed = call.vfs.setattr(&ctx, request.clone()).await;
        // The handle's rights decide (MS-FSA 2.1.5.17), except for a program that runs with its owner's or group's.
        let is_setid = attr.kind == FileKind::File && attr.mode.0 & (access::SETUID | access::SETGID) != 0;
        // A privilege ends with the membership.
        let is_by_acl = object.unmasked_acl().is_some() && !is_administrator(&open.ctx.cred);
        if matches!(changed, Err(FsError::NotPermitted)) && is_own_group && !is_setid && is_by_acl {
            let request = SetAttrOf { if_ctime: Some(attr.ctime), ..request };
            changed = call.vfs.setattr(&privileges::superuser(&ctx), request).await;
        }
        now = changed
            .map_err(|error| match error {
                FsError::Invalid => Status::INVALID_ACL,
                FsError::Busy => Status::RETRY,
                error => status(error),
            })?
            .attr;
    }
    // The core takes a user's label only from the superuser.
    let object = Object::from(&now);
    if system.is_some()
        && let Some(system) = sacl::change(&mapper, &object, new, parts)?
    {
        privileges::change_as_superuser(call, &now, sacl::add(SetAttr::default(), &object, &system)).await?;
    }
    Ok(())
}

pub(crate) async fn set(call: &Call<'_>, open: &Open, request: &SetInfo) -> SmbResult<Reply> {
    let new = Descriptor::decode(&request.input)?;
    let needs = [
        (part::OWNER | part::GROUP | part::LABEL, right::WRITE_OWNER),
        (part::DACL, right::WRITE_ACL),
        (part::SACL, SYSTEM_SECURITY),
    ];
    let parts = permitted_parts(open, request.additional, &needs)?;
    if parts & part::SACL != 0 && (call.tree.disk()?.share.read_only || !is_administrator(&call.ctx.cred)) {
        return Err(Status::ACCESS_DENIED);
    }
    store(call, open, &new, parts).await?;
    Ok(Reply::ok(reply::set_info()))
}
