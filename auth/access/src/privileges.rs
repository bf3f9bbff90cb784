//! What Windows decides beside the ACL: an administrator's rights, the bypass of traverse checks, and auditing.

use crate::decision::{Matches, Object, rights};
use types::{Ace, Acl, Cred, FileKind, SystemAce, Who, right};

/// The rights of an administrator without backup intent: the caller's own, and those to the ACL and the owner.
#[must_use]
pub fn administrator_rights(cred: &Cred, object: &Object<'_>) -> u32 {
    let privileged = right::READ_ACL | right::WRITE_ACL | right::WRITE_OWNER;
    rights(cred, object) | rights(&Cred::root(), object) & privileged
}

/// Whether the caller may use the names in `dir` without the right to search it. A mode or POSIX ACL is never bypassed,
/// as it often is all that protects a tree. Logged commands call this, so its result is part of the stored format.
#[must_use]
pub fn may_bypass_traverse(cred: &Cred, dir: &Object<'_>) -> bool {
    cred.bypasses_traverse() && dir.kind == FileKind::Directory && dir.unmasked_acl().is_some()
}

/// Whether an audit entry selects the caller's successful use of one of the rights `used`. Every entry applies to
/// the superuser, as whom a backup runs.
#[must_use]
pub fn is_audited(cred: &Cred, object: &Object<'_>, used: u32) -> bool {
    // An inherited entry keeps CREATOR OWNER or CREATOR GROUP.
    let callers = |who: &Who| match who {
        Who::Sid(sid) if sid.is(3, &[0]) => Matches::Owner,
        Who::Sid(sid) if sid.is(3, &[1]) => Matches::OwningGroup,
        who => Matches::of(who, false),
    };
    let selects = |ace: &SystemAce| {
        !ace.is_label
            && ace.flags & (SystemAce::SUCCESS | Ace::INHERIT_ONLY) == SystemAce::SUCCESS
            && ace.mask & used != 0
            && (cred.uid == 0 || callers(&ace.who).includes(cred, object))
    };
    object.acl.and_then(Acl::sacl).is_some_and(|sacl| sacl.entries.iter().any(selects))
}
