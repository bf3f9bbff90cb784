//! What create, chmod and a new ACL do from cluster version 7 on, in addition to the rules in `change`.
//!
//! Logged commands call these functions, so their results are part of the stored format.

use crate::bits::{ALWAYS, rights_of_bits};
use crate::change::{acl_after_chmod, derived_mode, inherit_acl, inherited_flags, mode_only, stored};
use crate::decision::Object;
use crate::posix::{PosixKind, is_posix};
use std::sync::Arc;
use types::{Ace, Acl, AclChange, FileKind, Mode, Sacl, SystemAce, Who};

/// Like [`inherit_acl`], but the SACL is inherited too, and an ordinary mode takes no right from Windows entries.
#[must_use]
pub fn inherit_permissions(parent: &Acl, child: &Object<'_>, asked: Mode) -> Option<AclChange> {
    let change = match parent.default_mode {
        Some(_) => inherit_acl(parent, child, asked),
        None => inherit_acl(parent, child, Mode(0o777)).map(|whole| limit(whole, child, asked)),
    };
    let Some(sacl) = inherit_sacl(parent, child.kind) else { return change };
    let AclChange { acl, mode } = change.unwrap_or(AclChange { acl: None, mode: child.mode });
    Some(AclChange { acl: with_sacl(acl.as_deref(), Some(sacl)), mode })
}

/// A mode limits only the classes that it does not let read, unless it makes the inode read-only.
fn limit(whole: AclChange, child: &Object<'_>, Mode(asked): Mode) -> AclChange {
    let Some(mut acl) = whole.acl.as_deref().filter(|acl| !acl.masked).cloned() else { return whole };
    if child.kind != FileKind::Directory && asked & 0o111 == 0 && whole.mode.0 & 0o111 != 0 {
        acl.control |= Acl::NO_EXECUTE_BITS;
    }
    let readers = if asked & 0o200 == 0 { 0 } else { asked & 0o444 };
    let object = Object { acl: Some(&acl), ..*child };
    let mode = derived_mode(&object);
    let limited = Mode(mode.0 & (asked | readers >> 1 | readers >> 2));
    let change = acl_after_chmod(&Object { mode, ..object }, limited);
    change.unwrap_or_else(|| AclChange { acl: stored(acl), mode })
}

fn inherit_sacl(parent: &Acl, kind: FileKind) -> Option<Sacl> {
    let sacl = parent.sacl().filter(|_| kind != FileKind::Symlink)?;
    let control = sacl.control & Acl::AUTO_INHERIT;
    let marker = if control == 0 { 0 } else { Ace::INHERITED };
    let inherit = |ace: SystemAce| {
        let flags = inherited_flags(ace.flags, kind == FileKind::Directory)?;
        Some(SystemAce { flags: flags | marker | ace.flags & !Ace::FLAGS, ..ace })
    };
    let entries: Vec<SystemAce> = sacl.entries.into_iter().filter_map(inherit).collect();
    (!entries.is_empty()).then_some(Sacl { control, entries })
}

/// The ACL to store for `acl` with this system ACL.
#[must_use]
pub fn with_sacl(acl: Option<&Acl>, sacl: Option<Sacl>) -> Option<Arc<Acl>> {
    let mut acl = acl.cloned().unwrap_or_else(mode_only);
    acl.set_sacl(sacl.filter(|sacl| *sacl != Sacl::default()).as_ref());
    stored(acl)
}

/// The ACL of an inode whose permission bits chmod has just changed.
///
/// Windows entries rarely name the owning group, which mode 0644 would then leave with less than others have. So a
/// last entry gives the bits of others to everyone, within the mask. A POSIX ACL gets none.
#[must_use]
pub fn with_mode_entry(object: &Object<'_>) -> Option<Arc<Acl>> {
    let mut acl = object.acl?.clone();
    acl.entries.retain(|ace| ace.flags != Ace::OF_MODE);
    // As `setfacl -m g:ID:-` stores it.
    let excludes_group =
        |ace: &Ace| matches!(ace.who, Who::Group(_) | Who::OwningGroup) && ace.mask == ALWAYS;
    let others = rights_of_bits(object.mode.0, object.kind);
    if acl.masked
        && others != 0
        && !acl.effective().any(excludes_group)
        && !is_posix(&Object { acl: Some(&acl), ..*object }, PosixKind::Access)
    {
        acl.entries.push(Ace { flags: Ace::OF_MODE, ..Ace::allow(Who::Everyone, others) });
    }
    stored(acl)
}
