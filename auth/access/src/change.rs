//! What create and chmod do to an ACL.
//!
//! Logged commands call these functions, so their results are part of the stored format.

use crate::bits::Classes;
use crate::decision::{Matches, Object};
use std::sync::Arc;
use types::{Ace, Acl, AclChange, FileKind, Mode, right};

const BOTH_INHERIT: u8 = Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT;

pub(crate) fn effective_classes<'a>(acl: &'a Acl, object: &Object<'_>) -> Classes<'a> {
    let owners = (!acl.masked).then_some((object.uid, object.gid));
    let hidden = if acl.masked || acl.control & Acl::NO_EXECUTE_BITS == 0 { 0 } else { right::EXECUTE };
    Classes { entries: acl.effective().collect(), kind: object.kind, masked: acl.masked, hidden, owners }
}

/// The mode of an inode: its own, or with the permission bits that follow from an unmasked ACL.
#[must_use]
pub fn derived_mode(object: &Object<'_>) -> Mode {
    let derive = |acl| Mode(object.mode.0 & !0o777 | effective_classes(acl, object).mode());
    object.unmasked_acl().map_or(object.mode, derive)
}

/// `None` for an ACL that adds nothing to the mode.
pub(crate) fn stored(acl: Acl) -> Option<Arc<Acl>> {
    (acl != mode_only()).then(|| Arc::new(acl))
}

/// The ACL that adds nothing to the mode.
pub(crate) fn mode_only() -> Acl {
    Acl { masked: true, ..Acl::default() }
}

/// Ends the effect of the chosen entries on the inode itself; they stay inheritable.
pub(crate) fn withdraw_effective(entries: &mut Vec<Ace>, chosen: impl Fn(&Ace) -> bool) {
    entries.retain_mut(|ace| {
        if !ace.is_effective() || !chosen(ace) {
            return true;
        }
        ace.flags |= Ace::INHERIT_ONLY;
        ace.is_inheritable()
    });
}

/// The ACL after chmod to `mode`. Named entries stay, and the new group bits limit them.
#[must_use]
pub fn acl_after_chmod(object: &Object<'_>, mode: Mode) -> Option<AclChange> {
    let old = object.unmasked_acl().filter(|_| (object.mode.0 ^ mode.0) & 0o777 != 0)?;
    let classes = effective_classes(old, object);
    let is_named = |ace| matches!(classes.class(ace), Matches::User(_) | Matches::Group(_) | Matches::Nobody);
    let mut acl =
        Acl { masked: true, control: old.control & !(Acl::NULL | Acl::NO_EXECUTE_BITS), ..old.clone() };
    if !old.effective().any(is_named) {
        withdraw_effective(&mut acl.entries, |_| true);
    }
    Some(AclChange { acl: stored(acl), mode })
}

/// The ACL and permission bits of `child`, a new inode in a directory with the ACL `parent`; `None` if it
/// inherits nothing. `asked` is the creator's mode before the umask, and limits the result.
#[must_use]
pub fn inherit_acl(parent: &Acl, child: &Object<'_>, asked: Mode) -> Option<AclChange> {
    let is_directory = child.kind == FileKind::Directory;
    let control = parent.control & Acl::AUTO_INHERIT;
    let marker = if control == 0 { 0 } else { Ace::INHERITED };
    // A POSIX default ACL leaves that to the mask.
    let drops_execute = !is_directory && asked.0 & 0o111 == 0 && parent.default_mode.is_none();
    let inherit = |ace: &Ace| {
        let flags = inherited_flags(ace.flags, is_directory)? | marker;
        let mask = if drops_execute && ace.allow { ace.mask & !right::EXECUTE } else { ace.mask };
        Some(Ace { flags, mask, ..ace.clone() })
    };
    let entries: Vec<Ace> = parent.entries.iter().filter_map(inherit).collect();
    if child.kind == FileKind::Symlink || (entries.is_empty() && parent.default_mode.is_none()) {
        return None;
    }
    let default_mode = parent.default_mode.filter(|_| is_directory);
    let mut acl = Acl { entries, masked: true, default_mode, control, ..Acl::default() };
    if let Some(default) = parent.default_mode {
        return Some(AclChange { acl: stored(acl), mode: Mode(default.0 & asked.0) });
    }
    if acl.effective().next().is_none() {
        return Some(AclChange { acl: stored(acl), mode: child.mode });
    }
    acl.masked = false;
    let unlimited = Object { acl: Some(&acl), ..*child };
    let mode = derived_mode(&unlimited);
    let limited = acl_after_chmod(&Object { mode, ..unlimited }, Mode(mode.0 & asked.0));
    Some(limited.unwrap_or_else(|| AclChange { acl: stored(acl), mode }))
}

/// The flags of an inherited entry (MS-DTYP 2.5.3.4.4); `None` if it is not inherited.
pub(crate) fn inherited_flags(flags: u8, is_directory: bool) -> Option<u8> {
    let has = |flag: u8| flags & flag != 0;
    match (is_directory, has(Ace::DIRECTORY_INHERIT), has(Ace::NO_PROPAGATE)) {
        (false, ..) => has(Ace::FILE_INHERIT).then_some(0),
        (true, true, true) => Some(0),
        (true, true, false) => Some(flags & BOTH_INHERIT),
        (true, false, true) => None,
        (true, false, false) => has(Ace::FILE_INHERIT).then_some(Ace::FILE_INHERIT | Ace::INHERIT_ONLY),
    }
}
