//! The access decision. Every protocol's permission check ends in [`evaluate`].

use crate::bits::{ALWAYS, OWNER_ONLY, group_limit, rights_of_bits};
use types::{AccessMask, Ace, Acl, Attr, Cred, FileKind, Flags, Mode, Who, right};

/// The user that guests and squashed callers act as.
pub(crate) const NOBODY: u32 = 65_534;
const DATA_CHANGES: u32 = right::WRITE_DATA | right::APPEND_DATA;
const CHANGES: u32 = right::ALL & !(ALWAYS | right::READ_DATA | right::READ_XATTRS | right::EXECUTE);

/// The attributes of an inode that access depends on.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a> {
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The mode.
    pub mode: Mode,
    /// The kind.
    pub kind: FileKind,
    /// The flags.
    pub flags: Flags,
    /// The ACL, if there is more than the mode.
    pub acl: Option<&'a Acl>,
}

impl<'a> From<&'a Attr> for Object<'a> {
    fn from(attr: &'a Attr) -> Object<'a> {
        let Attr { uid, gid, mode, kind, flags, .. } = *attr;
        Object { uid, gid, mode, kind, flags, acl: attr.acl.as_deref() }
    }
}

impl<'a> Object<'a> {
    /// The ACL, if its entries alone decide.
    #[must_use]
    pub fn unmasked_acl(&self) -> Option<&'a Acl> {
        self.acl.filter(|acl| !acl.masked)
    }
}

/// What decided a right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The immutable flag.
    Immutable,
    /// The append-only flag.
    AppendOnly,
    /// The DOS read-only attribute.
    ReadOnly,
    /// The caller is the superuser.
    Superuser,
    /// The owner has this right without an entry.
    Ownership,
    /// The owner bits of the mode.
    OwnerBits,
    /// The group bits of the mode.
    GroupBits,
    /// The other bits of the mode.
    OtherBits,
    /// The group bits of the mode, which limit the entries.
    Mask,
    /// The entry at this index of [`Acl::entries`].
    Entry(usize),
    /// No entry allows it.
    NoEntry,
}

/// The callers that a principal stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Matches {
    Owner,
    OwningGroup,
    Everyone,
    Authenticated,
    User(u32),
    Group(u32),
    Nobody,
}

impl Matches {
    /// Under a mask, the mode does not tell guests from other users.
    pub(crate) fn of(who: &Who, masked: bool) -> Matches {
        match who {
            Who::Owner => Matches::Owner,
            Who::OwningGroup => Matches::OwningGroup,
            Who::Everyone => Matches::Everyone,
            Who::User(uid) => Matches::User(*uid),
            Who::Group(gid) => Matches::Group(*gid),
            Who::Sid(_) if is_owner_rights(who) => Matches::Owner,
            // NETWORK.
            Who::Sid(sid) if sid.is(5, &[2]) => Matches::Everyone,
            // Authenticated Users, and BUILTIN\Users.
            Who::Sid(sid) if sid.is(5, &[11]) || sid.is(5, &[32, 545]) => {
                if masked {
                    Matches::Everyone
                } else {
                    Matches::Authenticated
                }
            }
            Who::Sid(_) => Matches::Nobody,
        }
    }

    pub(crate) fn includes(self, cred: &Cred, object: &Object<'_>) -> bool {
        match self {
            Matches::Owner => cred.uid == object.uid,
            Matches::OwningGroup => cred.in_group(object.gid),
            Matches::Everyone => true,
            Matches::Authenticated => cred.uid != NOBODY,
            Matches::User(uid) => cred.uid == uid,
            Matches::Group(gid) => cred.in_group(gid),
            Matches::Nobody => false,
        }
    }
}

/// OWNER RIGHTS, which replaces the owner's implicit rights.
fn is_owner_rights(who: &Who) -> bool {
    matches!(who, Who::Sid(sid) if sid.is(3, &[4]))
}

/// Reports rules in order as (rights, allowed, reason). The first rule that names a right decides it.
fn evaluate(cred: &Cred, object: &Object<'_>, mut rule: impl FnMut(u32, bool, Reason)) {
    let Object { mode: Mode(mode), kind, flags, acl, .. } = *object;
    if flags.has(Flags::IMMUTABLE) {
        rule(CHANGES, false, Reason::Immutable);
    }
    if flags.has(Flags::APPEND_ONLY) {
        // Each write is checked against the end of the file.
        rule(CHANGES & !DATA_CHANGES, false, Reason::AppendOnly);
    }
    if cred.uid == 0 {
        rule(right::EXECUTE, kind == FileKind::Directory || mode & 0o111 != 0, Reason::Superuser);
        return rule(right::ALL, true, Reason::Superuser);
    }
    if flags.has(Flags::READ_ONLY) && kind == FileKind::File {
        rule(DATA_CHANGES, false, Reason::ReadOnly);
    }
    let (is_owner, masked) = (cred.uid == object.uid, acl.is_none_or(|acl| acl.masked));
    let entries = acl.map_or(&[][..], |acl| &acl.entries).iter().enumerate();
    let entries = entries.filter(|(_, ace)| ace.is_effective());
    let applies = |ace: &Ace| Matches::of(&ace.who, masked).includes(cred, object);
    if masked {
        let is_named = |ace: &Ace| matches!(ace.who, Who::User(_) | Who::Group(_)) && applies(ace);
        let class = if is_owner {
            rule(OWNER_ONLY, true, Reason::Ownership);
            Some((mode >> 6, Reason::OwnerBits))
        } else if !cred.in_group(object.gid) && !entries.clone().any(|(_, ace)| is_named(ace)) {
            Some((mode, Reason::OtherBits))
        } else {
            entries.clone().next().is_none().then_some((mode >> 3, Reason::GroupBits))
        };
        if let Some((bits, reason)) = class {
            rule(ALWAYS | rights_of_bits(bits, kind), true, reason);
            return rule(right::ALL, false, reason);
        }
        rule(ALWAYS, true, Reason::Mask);
        rule(!group_limit(mode >> 3, kind), false, Reason::Mask);
    } else if is_owner && !entries.clone().any(|(_, ace)| is_owner_rights(&ace.who)) {
        rule(right::READ_ACL | right::WRITE_ACL, true, Reason::Ownership);
    }
    for (index, ace) in entries.filter(|(_, ace)| applies(ace)) {
        rule(ace.mask, ace.allow, Reason::Entry(index));
    }
}

/// The [rights](right) that the caller has on the inode.
#[must_use]
pub fn rights(cred: &Cred, object: &Object<'_>) -> u32 {
    let (mut granted, mut undecided) = (0, right::ALL);
    evaluate(cred, object, |mask, allow, _| {
        if allow {
            granted |= mask & undecided;
        }
        undecided &= !mask;
    });
    granted
}

/// Whether the caller has one right, and why.
#[must_use]
pub fn explain(cred: &Cred, object: &Object<'_>, right: u32) -> (bool, Reason) {
    let mut decided = None;
    evaluate(cred, object, |mask, allow, reason| {
        if mask & right != 0 {
            decided.get_or_insert((allow, reason));
        }
    });
    decided.unwrap_or((false, Reason::NoEntry))
}

/// Which of read, write and execute the caller has.
#[must_use]
pub fn granted(cred: &Cred, object: &Object<'_>) -> AccessMask {
    let rights = rights(cred, object);
    let bit = |right: u32, mask: AccessMask| if rights & right == 0 { 0 } else { mask.0 };
    AccessMask(
        bit(right::READ_DATA, AccessMask::READ)
            | bit(right::WRITE_DATA, AccessMask::WRITE)
            | bit(right::EXECUTE, AccessMask::EXECUTE),
    )
}

/// Whether the caller may remove the entry of `child` from `dir`; the sticky bit is not considered.
///
/// Either DELETE_CHILD on the directory or DELETE on the child suffices. A mode cannot give DELETE, so for a
/// child that its mode governs, the right to add files stands in unless DELETE_CHILD is denied
/// (RFC 8881 6.2.1.3.2).
#[must_use]
pub fn may_delete(cred: &Cred, dir: &Object<'_>, child: &Object<'_>) -> bool {
    if dir.flags.union(child.flags).has(Flags::PROTECTING) {
        return false;
    }
    let (allowed, reason) = explain(cred, dir, right::DELETE_CHILD);
    allowed
        || rights(cred, child) & right::DELETE != 0
        || (reason == Reason::NoEntry
            && child.unmasked_acl().is_none()
            && rights(cred, dir) & right::WRITE_DATA != 0)
}
