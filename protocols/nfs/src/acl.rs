//! The attributes `acl`, `aclsupport` and `dacl` (RFC 8881 section 6).
//!
//! Users and groups are decimal numbers, as in `owner`. A SID that maps to neither appears in its text form.

use access::Object;
use nfs_wire::{Attributes, Bitmap, Dacl, Fattr, Status, attr};
use types::{Ace, Acl, AclChange, Attr, Cred, FileKind, Flags, Mode, SetAttr, Sid, Who, right};
use xdr::Opaque;

/// ACL4_SUPPORT_ALLOW_ACL and ACL4_SUPPORT_DENY_ACL.
pub(crate) const SUPPORT: u32 = 3;
const LISTS: Bitmap = Bitmap::of(&[attr::ACL, attr::DACL]);

const ALLOW: u32 = 0;
const DENY: u32 = 1;
/// The four inheritance flags have the values of [`Ace::flags`].
const INHERITANCE: u32 = 0xf;
const IDENTIFIER_GROUP: u32 = 0x40;
const INHERITED: u32 = 0x80;
/// The flags of `dacl` have the values of [`Acl::control`].
const DACL_FLAGS: u8 = Acl::AUTO_INHERIT | Acl::PROTECTED | Acl::DEFAULTED;

/// Special principals that are the SIDs S-1-5-N.
const SPECIAL: [(&str, u32); 7] = [
    ("DIALUP@", 1),
    ("NETWORK@", 2),
    ("BATCH@", 3),
    ("INTERACTIVE@", 4),
    ("SERVICE@", 6),
    ("ANONYMOUS@", 7),
    ("AUTHENTICATED@", 11),
];

fn encode(ace: &Ace) -> nfs_wire::Ace {
    let (who, group) = match &ace.who {
        Who::Owner => ("OWNER@".to_owned(), 0),
        Who::OwningGroup => ("GROUP@".to_owned(), IDENTIFIER_GROUP),
        Who::Everyone => ("EVERYONE@".to_owned(), 0),
        Who::User(uid) => (uid.to_string(), 0),
        Who::Group(gid) => (gid.to_string(), IDENTIFIER_GROUP),
        Who::Sid(sid) => {
            let special = SPECIAL.into_iter().find(|(_, part)| sid.is(5, &[*part]));
            (special.map_or_else(|| sid.to_string(), |(name, _)| name.to_owned()), 0)
        }
    };
    let inherited = if ace.flags & Ace::INHERITED == 0 { 0 } else { INHERITED };
    let flag = u32::from(ace.flags) & INHERITANCE | group | inherited;
    nfs_wire::Ace {
        kind: if ace.allow { ALLOW } else { DENY },
        flag,
        mask: ace.mask,
        who: Opaque(who.into()),
    }
}

/// An entry whose user or group is given as a number.
pub fn decode(ace: &nfs_wire::Ace) -> Result<Ace, Status> {
    if ace.kind > DENY || ace.flag & !(INHERITANCE | IDENTIFIER_GROUP | INHERITED) != 0 {
        return Err(Status::AttrNotSupp);
    }
    let text = std::str::from_utf8(&ace.who.0).map_err(|_| Status::BadOwner)?;
    let special = SPECIAL.into_iter().find(|(name, _)| *name == text).map(|(_, part)| Sid::new(5, &[part]));
    let who = match (text, special.or_else(|| Sid::parse(text))) {
        ("OWNER@", _) => Who::Owner,
        ("GROUP@", _) => Who::OwningGroup,
        ("EVERYONE@" | "S-1-1-0", _) => Who::Everyone,
        (_, Some(sid)) => Who::Sid(sid),
        _ => match crate::attrs::id(text.as_bytes())? {
            u32::MAX => return Err(Status::BadOwner),
            uid if ace.flag & IDENTIFIER_GROUP == 0 => Who::User(uid),
            gid => Who::Group(gid),
        },
    };
    let inherited = if ace.flag & INHERITED == 0 { 0 } else { Ace::INHERITED };
    Ok(Ace {
        allow: ace.kind == ALLOW,
        flags: (ace.flag & INHERITANCE) as u8 | inherited,
        mask: ace.mask,
        who,
    })
}

/// An entry as the `acl` attribute has it.
fn without_inherited(ace: &Ace) -> Ace {
    Ace { flags: ace.flags & !Ace::INHERITED, ..ace.clone() }
}

/// Adds the lists that are wanted. Fails if the caller may not read them.
pub(crate) fn add(
    attributes: &mut Attributes,
    wanted: &Bitmap,
    cred: &Cred,
    attr: &Attr,
) -> Result<(), Status> {
    if !wanted.intersects(&LISTS) {
        return Ok(());
    }
    if access::rights(cred, &attr.into()) & right::READ_ACL == 0 {
        return Err(Status::Access);
    }
    let entries = access::entries(&attr.into());
    let flag = attr.acl.as_ref().map_or(0, |acl| acl.control & DACL_FLAGS).into();
    attributes.acl =
        Some(entries.iter().map(|ace| encode(&without_inherited(ace))).collect::<Vec<_>>().into());
    attributes.dacl = Some(Dacl { flag, aces: entries.iter().map(encode).collect::<Vec<_>>().into() });
    Ok(())
}

/// Whether SETATTR needs the file's attributes for [`change`].
pub(crate) fn is_in(fattr: &Fattr) -> bool {
    fattr.mask.intersects(&LISTS)
}

/// The change that `fattr` asks of an inode; `None` if there is none.
pub(crate) fn change(fattr: &Fattr, object: &Object<'_>) -> Result<Option<AclChange>, Status> {
    let wire = Attributes::from_fattr(fattr)?;
    let (aces, flag) = match (wire.acl, wire.dacl) {
        (None, None) => return Ok(None),
        (Some(aces), None) => (aces, None),
        (None, Some(Dacl { flag, aces })) if flag & !u32::from(DACL_FLAGS) == 0 => (aces, Some(flag as u8)),
        _ => return Err(Status::Inval),
    };
    let mut list = aces.iter().map(decode).collect::<Result<Vec<_>, _>>()?;
    let (shown, old) = (access::entries(object), object.acl.map_or(0, |acl| acl.control));
    let control = match flag {
        Some(flag) if flag == old & DACL_FLAGS && list == shown => return Ok(None),
        Some(flag) => flag,
        None => {
            list = list.iter().map(without_inherited).collect();
            if shown.iter().map(without_inherited).eq(list.iter().cloned()) {
                return Ok(None);
            }
            // RFC 8881 6.4.3.2: the list no longer follows the directory's.
            if old & Acl::AUTO_INHERIT == 0 { 0 } else { Acl::AUTO_INHERIT | Acl::PROTECTED }
        }
    };
    let change = access::set_entries(object, list, control);
    let fits = change.as_ref().and_then(|change| change.acl.as_ref()).is_none_or(|acl| acl.fits());
    if fits { Ok(change) } else { Err(Status::NoSpc) }
}

/// The ACL that a new inode gets in the place of the inherited one.
pub(crate) fn first(fattr: &Fattr, kind: FileKind, set: &SetAttr) -> Result<Option<AclChange>, Status> {
    if !is_in(fattr) {
        return Ok(None);
    }
    let (uid, gid) = (set.uid.unwrap_or(u32::MAX), set.gid.unwrap_or(u32::MAX));
    let object = Object { uid, gid, mode: Mode(0), kind, flags: Flags(0), acl: None };
    Ok(Some(change(fattr, &object)?.unwrap_or(AclChange { acl: None, mode: object.mode })))
}
