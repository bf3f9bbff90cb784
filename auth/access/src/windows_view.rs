//! The list of entries as Windows expects it, and the meaning of an edit of that list.

use crate::change::{derived_mode, mode_only, stored};
use crate::decision::{Matches, Object};
use crate::entries::{DEFAULT_FLAGS, entries, trim_denials};
use crate::posix::{PosixKind, is_posix};
use crate::windows_rules::with_mode_entry;
use types::{Ace, Acl, AclChange, FileKind, Mode, Who, right};

/// Like [`entries`]. Where a mode governs, the right to read a file includes running it, and the order is canonical
/// unless that would change who has access.
#[must_use]
pub fn windows_entries(object: &Object<'_>) -> Vec<Ace> {
    let mut list = entries(object);
    let has_default = object.acl.is_some_and(|acl| acl.default_mode.is_some());
    let is_masked = object.unmasked_acl().is_none();
    if is_masked {
        let (effective, inheritable): (Vec<Ace>, Vec<Ace>) = list.into_iter().partition(Ace::is_effective);
        list = [adapt(effective, object), inheritable].concat();
    } else if !has_default {
        return list;
    }
    let has_windows_entries = !is_posix(object, PosixKind::Access);
    let are_apart = |allow: &Ace, deny: &Ace| {
        let is_of_mode = if allow.is_effective() { is_masked } else { has_default };
        match (Matches::of(&allow.who, true), Matches::of(&deny.who, true)) {
            (Matches::Nobody, _) | (_, Matches::Nobody) => true,
            (Matches::User(one), Matches::User(other)) => one != other,
            (Matches::Owner, Matches::User(_)) => is_of_mode,
            // The entry came first before the chmod, and then also applied to an owner in that group.
            (Matches::Owner, Matches::Group(gid)) => is_of_mode && has_windows_entries && gid != object.gid,
            _ => false,
        }
    };
    let rank = |ace: &Ace| (ace.flags & Ace::INHERITED, ace.allow);
    let must_swap = |first: &Ace, second: &Ace| {
        rank(first) > rank(second)
            && (first.allow == second.allow
                || first.mask & second.mask == 0
                || first.is_effective() != second.is_effective()
                || (first.allow && are_apart(first, second)))
    };
    for mut at in 1..list.len() {
        while at > 0 && must_swap(&list[at - 1], &list[at]) {
            list.swap(at - 1, at);
            at -= 1;
        }
    }
    list
}

/// Adapts the effective entries of an inode that its mode governs.
fn adapt(effective: Vec<Ace>, object: &Object<'_>) -> Vec<Ace> {
    let mut list: Vec<Ace> = Vec::new();
    for mut ace in effective {
        if object.kind == FileKind::File {
            // DELETE_CHILD means nothing on a file, and lets a copy of the descriptor keep the execute bits.
            if ace.allow && ace.who == Who::Owner && ace.mask & right::EXECUTE != 0 {
                ace.mask |= right::DELETE_CHILD;
            }
            if ace.mask & right::READ_DATA != 0 {
                ace.mask |= right::EXECUTE;
            }
        }
        if !ace.allow {
            ace.flags = 0;
            if ace.who == Who::Owner {
                // The directory decides that.
                ace.mask &= !right::DELETE;
            }
        }
        let covers = |earlier: &Ace| earlier.allow && earlier.who == ace.who && ace.mask & !earlier.mask == 0;
        let is_redundant = if ace.allow { list.iter().any(covers) } else { ace.who == Who::User(object.uid) };
        if !is_redundant {
            list.push(ace);
        }
    }
    trim_denials(list)
}

/// The plain mode for which [`windows_entries`] gives `list`, if there is one.
#[must_use]
pub fn mode_shown_by(object: &Object<'_>, list: &[Ace]) -> Option<Mode> {
    let generalise = |ace: &Ace| match ace.who {
        Who::User(uid) if uid == object.uid => Ace { who: Who::Owner, ..ace.clone() },
        Who::Group(gid) if gid == object.gid => Ace { who: Who::OwningGroup, ..ace.clone() },
        _ => ace.clone(),
    };
    let acl = Acl { entries: list.iter().map(generalise).collect(), ..Acl::default() };
    let Mode(bits) = derived_mode(&Object { acl: Some(&acl), ..*object });
    let modes = [Mode(bits & !((bits & 0o444) >> 2)), Mode(bits)];
    modes.into_iter().find(|&mode| windows_entries(&Object { mode, acl: None, ..*object }) == acl.entries)
}

/// The mode and masked ACL for which [`windows_entries`] gives `list`, as it does for a file after a chmod.
///
/// The file's present entries are preferred, because they also have the rights that the mode hides.
#[must_use]
pub fn masked_acl_shown_by(object: &Object<'_>, list: &[Ace], control: u8) -> Option<AclChange> {
    let by_id = |ace: Ace| match ace.who {
        Who::Owner => Ace { who: Who::User(object.uid), ..ace },
        Who::OwningGroup => Ace { who: Who::Group(object.gid), ..ace },
        _ => ace,
    };
    let present = Acl { masked: true, control, ..object.acl.cloned().unwrap_or_else(mode_only) };
    let mut copied = Acl { entries: list.to_vec(), masked: false, ..present.clone() };
    let Mode(bits) = derived_mode(&Object { acl: Some(&copied), ..*object });
    copied.masked = true;
    copied.entries.retain(|ace| ace.flags != 0 || ![Who::User(object.uid), Who::Everyone].contains(&ace.who));
    let mut candidates = [Mode(bits & !((bits & 0o444) >> 2)), Mode(bits)].into_iter().flat_map(|mode| {
        let own = with_mode_entry(&Object { mode, acl: Some(&present), ..*object });
        [own, stored(copied.clone())].map(|acl| AclChange { acl, mode })
    });
    candidates.find(|change| {
        let shown = windows_entries(&Object { mode: change.mode, acl: change.acl.as_deref(), ..*object });
        shown.into_iter().map(by_id).eq(list.iter().cloned())
    })
}

/// Completes `list`, an edit of what a directory shows.
///
/// A directory with only a mode leaves new files to their creators. Its first inheritable entry would end that
/// unnoticed, so the directory's owner and the creator get one too.
pub fn keep_creators_access(object: &Object<'_>, list: &mut Vec<Ace>) {
    let owner = Who::User(object.uid);
    // How the bits `rwx` of the owner are shown.
    let of_mode = Ace::allow(owner.clone(), right::ALL & !right::DELETE);
    let is_first = object.acl.is_none_or(|acl| {
        acl.default_mode.is_none()
            && acl.inheritable().next().is_none()
            && (acl.masked || acl.entries.contains(&of_mode))
    });
    if object.kind == FileKind::Directory
        && is_first
        && list.contains(&of_mode)
        && list.iter().any(Ace::is_inheritable)
        && !list.iter().any(|ace| ace.is_inheritable() && (ace.who == owner || ace.who == Who::Owner))
    {
        let at = list.iter().position(|ace| ace.flags & Ace::INHERITED != 0).unwrap_or(list.len());
        for who in [Who::Owner, owner].into_iter().filter(|who| *who != Who::User(0)) {
            list.insert(at, Ace { flags: DEFAULT_FLAGS, ..Ace::allow(who, right::ALL) });
        }
    }
}
