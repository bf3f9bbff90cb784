//! The view of `getfacl` and `setfacl`.
//!
//! A POSIX ACL is stored without loss. Any other ACL is shown as a POSIX ACL that grants at least as much, and
//! a change to that view replaces only the entries of the users and groups that it changes.

use crate::bits::{ALWAYS, Classes, bits_of_rights, group_limit, rights_of_bits};
use crate::change::{effective_classes, mode_only, stored, withdraw_effective};
use crate::decision::{Matches, Object};
use crate::entries::DEFAULT_FLAGS;
use std::collections::BTreeMap;
use types::{Ace, Acl, AclChange, FileKind, Mode, Who};

/// A POSIX.1e ACL; every value is three `rwx` bits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PosixAcl {
    /// `user::`.
    pub owner: u16,
    /// `user:ID:`.
    pub users: BTreeMap<u32, u16>,
    /// `group::`.
    pub group: u16,
    /// `group:ID:`.
    pub groups: BTreeMap<u32, u16>,
    /// `mask::`; required if there are named users or groups.
    pub mask: Option<u16>,
    /// `other::`.
    pub other: u16,
}

/// The two POSIX ACLs of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PosixKind {
    /// The one that governs the inode.
    Access,
    /// The one that a directory gives to new inodes.
    Default,
}

impl PosixAcl {
    /// The ACL that equals a mode.
    #[must_use]
    pub fn of_mode(Mode(mode): Mode) -> PosixAcl {
        PosixAcl { owner: mode >> 6 & 7, group: mode >> 3 & 7, other: mode & 7, ..PosixAcl::default() }
    }

    /// Its permission bits.
    #[must_use]
    pub fn mode(&self) -> Mode {
        Mode(self.owner << 6 | self.mask.unwrap_or(self.group) << 3 | self.other)
    }

    fn of_classes(classes: &Classes<'_>, mode: Option<Mode>) -> PosixAcl {
        let mut acl = PosixAcl::of_mode(mode.unwrap_or_else(|| Mode(classes.mode())));
        let named = classes.named();
        if named.is_empty() && (mode.is_none() || classes.entries.is_empty()) {
            return acl;
        }
        (acl.mask, acl.group) = (Some(acl.group), classes.bits(Matches::OwningGroup));
        for class in named {
            match class {
                Matches::User(uid) => acl.users.insert(uid, classes.bits(class)),
                Matches::Group(gid) => acl.groups.insert(gid, classes.bits(class)),
                _ => None,
            };
        }
        acl
    }

    /// The bits of a member of the group class.
    fn bits(&self, class: Matches) -> Option<u16> {
        match class {
            Matches::User(uid) => self.users.get(&uid).copied(),
            Matches::Group(gid) => self.groups.get(&gid).copied(),
            Matches::OwningGroup => Some(self.group),
            _ => None,
        }
    }

    /// The entries that give this ACL under its mode. A user's deny entry keeps the groups from adding rights.
    fn entries(&self, flags: u8) -> Vec<Ace> {
        if self.mask.is_none() {
            return Vec::new();
        }
        let kind = FileKind::Directory;
        let allow = |who, bits| Ace::allow(who, ALWAYS | rights_of_bits(bits, kind));
        let users = self.users.iter().flat_map(|(&uid, &bits)| {
            [allow(Who::User(uid), bits), Ace::deny(Who::User(uid), group_limit(!bits, kind))]
        });
        let groups = self.groups.iter().map(|(&gid, &bits)| allow(Who::Group(gid), bits));
        let all = users.chain([allow(Who::OwningGroup, self.group)]).chain(groups);
        all.filter(|ace| ace.mask != 0).map(|ace| Ace { flags, ..ace }).collect()
    }
}

impl PosixKind {
    /// The entries of this kind, and the mode that masks them.
    fn classes<'a>(self, acl: &'a Acl, object: &Object<'_>) -> (Classes<'a>, Option<Mode>) {
        if self == PosixKind::Access {
            return (effective_classes(acl, object), acl.masked.then_some(object.mode));
        }
        let (entries, masked) = (acl.inheritable().collect(), acl.default_mode.is_some());
        (Classes { entries, kind: object.kind, masked, hidden: 0, owners: None }, acl.default_mode)
    }

    fn withdraw(self, entries: &mut Vec<Ace>, chosen: impl Fn(&Ace) -> bool) {
        if self == PosixKind::Access {
            return withdraw_effective(entries, chosen);
        }
        entries.retain_mut(|ace| {
            if !ace.is_inheritable() || !chosen(ace) {
                return true;
            }
            let is_effective = ace.is_effective();
            ace.flags &= Ace::INHERITED;
            is_effective
        });
    }
}

/// The inode's POSIX ACL; `None` if the mode says it all, or if nothing is inherited.
#[must_use]
pub fn posix_acl(object: &Object<'_>, kind: PosixKind) -> Option<PosixAcl> {
    let (classes, mode) = kind.classes(object.acl?, object);
    let view = PosixAcl::of_classes(&classes, mode);
    let exists = match kind {
        PosixKind::Access => view.mask.is_some(),
        PosixKind::Default => {
            object.kind == FileKind::Directory && (mode.is_some() || !classes.entries.is_empty())
        }
    };
    exists.then_some(view)
}

/// Whether the POSIX view is exact.
#[must_use]
pub fn is_posix(object: &Object<'_>, kind: PosixKind) -> bool {
    let Some(acl) = object.acl else { return true };
    let (classes, mode) = kind.classes(acl, object);
    if mode.is_none() {
        return kind == PosixKind::Default && classes.entries.is_empty();
    }
    let plain = classes.entries.iter().map(|ace| Ace { flags: 0, ..(*ace).clone() });
    plain.eq(PosixAcl::of_classes(&classes, mode).entries(0))
}

/// The change that sets or removes a POSIX ACL; `None` if the view is that already.
#[must_use]
pub fn set_posix_acl(object: &Object<'_>, kind: PosixKind, new: Option<&PosixAcl>) -> Option<AclChange> {
    let of_mode = (kind == PosixKind::Access).then(|| PosixAcl::of_mode(object.mode));
    let (view, new) = (posix_acl(object, kind).or_else(|| of_mode.clone()), new.or(of_mode.as_ref()));
    if view.as_ref() == new {
        return None;
    }
    let mut acl = object.acl.cloned().unwrap_or_else(mode_only);
    let flags = if kind == PosixKind::Access { 0 } else { DEFAULT_FLAGS };
    let mut mask = new.map(PosixAcl::mode);
    match (object.acl, view, new) {
        (Some(old), Some(view), Some(new)) if new.mask.is_some() && !is_posix(object, kind) => {
            let (classes, old_mask) = kind.classes(old, object);
            let is_changed = |ace: &Ace| view.bits(classes.class(ace)) != new.bits(classes.class(ace));
            kind.withdraw(&mut acl.entries, is_changed);
            // The entry for the bits of others must not give a group what the new ACL withholds.
            let least = new.groups.values().fold(new.group, |least, bits| least & bits);
            let is_wider = |ace: &Ace| bits_of_rights(ace.mask, object.kind) & !least != 0;
            kind.withdraw(&mut acl.entries, |ace| ace.flags == Ace::OF_MODE && is_wider(ace));
            let added = new.entries(flags).into_iter().filter(is_changed);
            let (users, groups): (Vec<_>, Vec<_>) = added.partition(|ace| matches!(ace.who, Who::User(_)));
            acl.entries = users.into_iter().chain(acl.entries).chain(groups).collect();
            // Entries that need no mask keep the rights that a mask would take, such as WRITE_ACL.
            mask = mask.filter(|mask| old_mask.is_some() || kind.classes(&acl, object).0.mode() != mask.0);
        }
        _ => {
            kind.withdraw(&mut acl.entries, |_| true);
            acl.entries.extend(new.iter().flat_map(|new| new.entries(flags)));
        }
    }
    acl.control &= !Acl::NULL;
    if kind == PosixKind::Default {
        acl.default_mode = mask;
        return Some(AclChange { acl: stored(acl), mode: object.mode });
    }
    acl.masked = mask.is_some();
    if acl.masked {
        acl.control &= !Acl::NO_EXECUTE_BITS;
    }
    Some(AclChange { acl: stored(acl), mode: new.map_or(object.mode, PosixAcl::mode) })
}
