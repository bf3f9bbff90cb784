//! Audit entries and integrity labels, which share the SACL of a descriptor but are queried and set apart.

use super::{principal, sid_of};
use access::Object;
use identity::Mapper;
use smb_wire::flags::access::expand_generic;
use smb_wire::security::{self, Descriptor, control, part};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use types::{Acl, AclChange, Sacl, SetAttr, SystemAce};

/// Flags of [`Sacl::control`] with their values in a descriptor.
const CONTROL: [(u8, u16); 3] = [
    (Acl::AUTO_INHERIT, control::SACL_AUTO_INHERITED),
    (Acl::PROTECTED, control::SACL_PROTECTED),
    (Acl::DEFAULTED, control::SACL_DEFAULTED),
];

fn of(object: &Object<'_>) -> Sacl {
    object.acl.and_then(Acl::sacl).unwrap_or_default()
}

/// The part of a descriptor that an entry belongs to.
pub(super) fn part_of(is_label: bool) -> u32 {
    if is_label { part::LABEL } else { part::SACL }
}

/// Adds what `parts` names of the inode's SACL.
pub(super) fn describe(mapper: &Mapper, object: &Object<'_>, parts: u32, descriptor: &mut Descriptor) {
    let mut sacl = of(object);
    sacl.entries.retain(|ace| parts & part_of(ace.is_label) != 0);
    if sacl.entries.is_empty() && (sacl.control == 0 || parts & part::SACL == 0) {
        return;
    }
    let set = CONTROL.into_iter().filter(|(own, _)| sacl.control & own != 0);
    descriptor.control |= set.fold(control::SACL_PRESENT, |all, (_, bit)| all | bit);
    let wire = |ace: &SystemAce| {
        let SystemAce { is_label, flags, mask, .. } = *ace;
        security::SystemAce { is_label, flags, mask, sid: sid_of(mapper, &ace.who) }
    };
    descriptor.sacl = Some(sacl.entries.iter().map(wire).collect());
}

/// The inode's SACL with the `parts` of `new`; `None` if it has them.
pub(super) fn change(
    mapper: &Mapper,
    object: &Object<'_>,
    new: &Descriptor,
    parts: u32,
) -> SmbResult<Option<Sacl>> {
    if parts & (part::SACL | part::POLICIES) != 0 && new.has_policies {
        return Err(Status::NOT_SUPPORTED);
    }
    let (old, mut sacl) = (of(object), of(object));
    sacl.entries.retain(|ace| parts & part_of(ace.is_label) == 0);
    for ace in new.sacl.iter().flatten().filter(|ace| parts & part_of(ace.is_label) != 0) {
        let (mask, who) = (expand_generic(ace.mask), principal(mapper, &ace.sid));
        sacl.entries.push(SystemAce { is_label: ace.is_label, flags: ace.flags, mask, who });
    }
    if parts & part::SACL != 0 {
        sacl.control =
            CONTROL.iter().filter(|(_, bit)| new.control & bit != 0).fold(0, |all, (own, _)| all | own);
    }
    if !(Acl { entries: sacl.packed(), ..Acl::default() }).fits() {
        return Err(Status::INSUFFICIENT_RESOURCES);
    }
    Ok((sacl != old).then_some(sacl))
}

/// Makes `set`, a change of the inode, also set its SACL.
pub(super) fn add(set: SetAttr, object: &Object<'_>, sacl: &Sacl) -> SetAttr {
    let (acl, mode) = set.acl.as_ref().map_or((object.acl, object.mode), |it| (it.acl.as_deref(), it.mode));
    let mut acl = acl.cloned().unwrap_or(Acl { masked: true, ..Acl::default() });
    acl.set_sacl(Some(sacl));
    SetAttr { acl: Some(AclChange { acl: Some(Arc::new(acl)), mode }), ..set }
}
