//! The view of NFSv4 and Windows: a plain list of entries, without a mask.

use crate::bits::{ALWAYS, OWNER_ONLY, group_limit, rights_of_bits};
use crate::change::{derived_mode, mode_only, stored};
use crate::decision::{Matches, Object};
use types::{Ace, Acl, AclChange, FileKind, Mode, Who, right};

/// The flags of an entry of a POSIX default ACL.
pub(crate) const DEFAULT_FLAGS: u8 = Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT | Ace::INHERIT_ONLY;

/// A list of entries that gives every caller the rights that it has on the inode.
#[must_use]
pub fn entries(object: &Object<'_>) -> Vec<Ace> {
    let none = mode_only();
    let acl = object.acl.unwrap_or(&none);
    if !acl.masked && acl.default_mode.is_none() {
        return acl.entries.iter().filter(|ace| ace.flags != Ace::OF_SACL).cloned().collect();
    }
    let effective = acl.effective().map(|ace| Ace { flags: ace.flags & Ace::INHERITED, ..ace.clone() });
    let mut list: Vec<Ace> = effective.collect();
    if acl.masked {
        list = apply_mask(&list, object.mode, object.kind, 0);
    }
    let inherit_only = |ace: &Ace| Ace { flags: ace.flags | Ace::INHERIT_ONLY, ..ace.clone() };
    let inheritable: Vec<Ace> = acl.inheritable().map(inherit_only).collect();
    list.extend(match acl.default_mode {
        Some(mode) => apply_mask(&inheritable, mode, object.kind, DEFAULT_FLAGS),
        None => inheritable,
    });
    list
}

/// Entries that give what `entries` give under `mode`. Those that are added get `flags`.
fn apply_mask(entries: &[Ace], Mode(mode): Mode, kind: FileKind, flags: u8) -> Vec<Ace> {
    let (owner, others) = (rights_of_bits(mode >> 6, kind) | OWNER_ONLY, rights_of_bits(mode, kind));
    let allow = |who: Who, mask: u32| Ace { flags, ..Ace::allow(who, mask | ALWAYS) };
    let deny = |who: Who, mask: u32| Ace { flags, ..Ace::deny(who, mask) };
    let mut list = vec![allow(Who::Owner, owner), deny(Who::Owner, !owner)];
    let mut group_class = vec![Who::OwningGroup];
    for ace in entries {
        if matches!(ace.who, Who::User(_) | Who::Group(_)) && !group_class.contains(&ace.who) {
            group_class.push(ace.who.clone());
        }
    }
    if entries.is_empty() {
        list.push(allow(Who::OwningGroup, rights_of_bits(mode >> 3, kind)));
    }
    for ace in entries {
        let mask = if ace.allow { ace.mask & group_limit(mode >> 3, kind) | ALWAYS } else { ace.mask };
        match Matches::of(&ace.who, true) {
            Matches::Owner => {}
            Matches::Everyone => {
                list.extend(group_class.iter().map(|who| Ace { mask, who: who.clone(), ..ace.clone() }));
            }
            _ => list.push(Ace { mask, ..ace.clone() }),
        }
    }
    list.extend(group_class.into_iter().map(|who| deny(who, others)));
    list.push(allow(Who::Everyone, others));
    trim_denials(list)
}

/// Leaves a deny entry only the rights that a later entry would give and no earlier one has given, so that
/// ordinary modes show no deny entries.
pub(crate) fn trim_denials(mut list: Vec<Ace>) -> Vec<Ace> {
    let allowed = |entries: &[Ace], chosen: &dyn Fn(&Ace) -> bool| {
        entries.iter().filter(|ace| ace.allow && chosen(ace)).fold(0, |all, ace| all | ace.mask)
    };
    for at in 0..list.len() {
        let Ace { allow: false, who, .. } = &list[at] else { continue };
        let is_other_user = |ace: &Ace| matches!((who, &ace.who), (Who::User(a), Who::User(b)) if a != b);
        let later = allowed(&list[at + 1..], &|ace| !is_other_user(ace));
        let earlier = allowed(&list[..at], &|ace| ace.who == *who);
        list[at].mask &= later & !earlier & right::ALL & !ALWAYS;
    }
    list.retain(|ace| ace.allow || ace.mask != 0);
    list
}

/// The change that gives the inode these entries and [control flags](Acl::control); `None` if it has them.
///
/// The entries that a plain mode shows become that mode again, also on another inode: applications copy the
/// ACL of a document to the temporary file that replaces it.
#[must_use]
pub fn set_entries(object: &Object<'_>, list: Vec<Ace>, control: u8) -> Option<AclChange> {
    let old = object.acl.cloned().unwrap_or_else(mode_only);
    if list == entries(object) {
        let acl = Acl { control: control | old.control & Acl::NO_EXECUTE_BITS, ..old.clone() };
        return (acl != old).then(|| AclChange { acl: stored(acl), mode: object.mode });
    }
    let mut acl = Acl { entries: list, masked: false, default_mode: None, control, ..old };
    let mode = derived_mode(&Object { acl: Some(&acl), ..*object });
    if acl.entries == entries(&Object { mode, acl: None, ..*object }) {
        (acl.entries, acl.masked) = (Vec::new(), true);
    }
    Some(AclChange { acl: stored(acl), mode })
}
