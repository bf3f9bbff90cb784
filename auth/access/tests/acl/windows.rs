//! The view of Windows, privileges, system ACLs, and the rules of cluster version 7.

use super::properties::{callers, inode, list};
use super::{Inode, OWNER, model};
use access::{Object, PosixKind, entries, posix_acl, rights, set_entries, windows_entries};
use proptest::prelude::*;
use types::{Ace, Acl, FileKind, Flags, Mode, Sacl, Sid, SystemAce, Who, right};

fn with_entries(kind: FileKind, list: Vec<Ace>) -> Inode {
    let inode = Inode::plain(kind, 0o700);
    inode.with(set_entries(&inode.object(), list, 0))
}

fn chmod(inode: &Inode, mode: u16) -> Inode {
    let inode = inode.chmod(mode);
    Inode { acl: access::with_mode_entry(&inode.object()), ..inode }
}

fn is_canonical(list: &[Ace]) -> bool {
    list.is_sorted_by_key(|ace| (ace.flags & Ace::INHERITED, ace.allow))
}

#[test]
fn a_mode_and_its_descriptor_grant_the_same() {
    for mode in 0..0o1000 {
        let file = Inode::plain(FileKind::File, mode);
        let list = windows_entries(&file.object());
        for cred in callers() {
            for wanted in [right::READ_DATA, right::WRITE_DATA, right::WRITE_ACL] {
                let is_granted = rights(&cred, &file.object()) & wanted != 0;
                assert_eq!(model::ordered(&cred, &list, wanted), is_granted, "{mode:o}");
            }
            let may_read = model::ordered(&cred, &list, right::READ_DATA);
            assert!(!may_read || model::ordered(&cred, &list, right::EXECUTE), "{mode:o}");
        }
        let group_has_less = mode & 7 & !(mode >> 3) != 0;
        assert!(group_has_less || is_canonical(&list), "{mode:o}");
    }
    for mode in [0o600, 0o644, 0o664, 0o444, 0o700, 0o750, 0o755] {
        let list = windows_entries(&Inode::plain(FileKind::File, mode).object());
        assert_eq!(access::mode_shown_by(&Inode::plain(FileKind::File, 0).object(), &list), Some(Mode(mode)));
    }
}

#[test]
fn an_audit_entry_for_the_creator_selects_the_owner() {
    let (flags, who) =
        (SystemAce::SUCCESS | Ace::FILE_INHERIT | Ace::INHERIT_ONLY, Who::Sid(Sid::new(3, &[0])));
    let entries = vec![SystemAce { is_label: false, flags, mask: right::READ_DATA, who }];
    let parent = access::with_sacl(None, Some(Sacl { control: 0, entries })).unwrap();
    let file = Inode::plain(FileKind::File, 0o644);
    let file = file.with(access::inherit_permissions(&parent, &file.object(), file.mode));
    for cred in callers() {
        assert_eq!(access::is_audited(&cred, &file.object(), right::READ_DATA), cred.uid == OWNER);
    }
}

proptest! {
    #[test]
    fn the_views_hold_after_inheritance_and_chmod(inode in inode(), list in list(), mode in 0..0o1000u16) {
        let (parent, new) = (Acl { entries: list, ..Acl::default() }, Inode::plain(inode.kind, mode));
        let inherited = new.with(access::inherit_permissions(&parent, &new.object(), Mode(mode)));
        for inode in [chmod(&inode, mode), inherited] {
            let (object, list) = (inode.object(), entries(&inode.object()));
            let view = posix_acl(&object, PosixKind::Access).unwrap_or(access::PosixAcl::of_mode(inode.mode));
            prop_assert!(object.acl.is_none_or(Acl::is_valid));
            for cred in callers() {
                for (bit, wanted) in [(4, right::READ_DATA), (2, right::WRITE_DATA)] {
                    let is_granted = rights(&cred, &object) & wanted != 0;
                    prop_assert_eq!(model::ordered(&cred, &list, wanted), is_granted);
                    prop_assert!(!is_granted || model::posix(&cred, &view, bit));
                }
            }
        }
    }

    #[test]
    fn audit_entries_are_inherited_like_access_entries(list in list(), is_file in any::<bool>(), control in 0..2u8) {
        let audit = |ace: &Ace| {
            SystemAce { is_label: ace.allow, flags: ace.flags | SystemAce::SUCCESS, mask: ace.mask, who: ace.who.clone() }
        };
        let sacl = Sacl { control, entries: list.iter().map(audit).collect() };
        let parent = Acl { entries: list, control, ..Acl::default() };
        let new = Inode::plain(if is_file { FileKind::File } else { FileKind::Directory }, 0o700);
        let plain = new.with(access::inherit_acl(&parent, &new.object(), Mode(0o777)));
        let expected: Vec<SystemAce> = plain.acl.iter().flat_map(|acl| &acl.entries).map(audit).collect();
        let parent = access::with_sacl(Some(&parent), Some(sacl)).unwrap();
        let audited = new.with(access::inherit_permissions(&parent, &new.object(), new.mode));
        prop_assert_eq!(audited.acl.and_then(|acl| acl.sacl()).unwrap_or_default().entries, expected);
    }

    #[test]
    fn the_windows_view_grants_no_more_and_is_exact_for_all_but_the_owner(inode in inode()) {
        let list = windows_entries(&inode.object());
        for cred in callers() {
            for wanted in [right::READ_DATA, right::WRITE_DATA, right::WRITE_ACL, right::WRITE_OWNER] {
                let is_granted = rights(&cred, &inode.object()) & wanted != 0;
                let is_shown = model::ordered(&cred, &list, wanted);
                prop_assert!(is_shown == is_granted || (is_granted && cred.uid == OWNER), "{:?} {:x}", cred, wanted);
            }
        }
    }

    #[test]
    fn chmod_leaves_allow_entries_in_canonical_order(list in list()) {
        let allow = |ace: Ace| Ace { allow: true, mask: ace.mask | right::DELETE, ..ace };
        let mut file = with_entries(FileKind::File, list.into_iter().map(allow).collect());
        for mode in [0o600, 0o644, 0o755, 0o444, 0o640] {
            file = chmod(&file, mode);
            prop_assert!(mode == 0o600 || is_canonical(&windows_entries(&file.object())), "{:o}", mode);
        }
        let stored = file.acl.iter().flat_map(|acl| &acl.entries);
        prop_assert_eq!(stored.filter(|ace| ace.flags == Ace::OF_MODE).count(), 0);
    }

    #[test]
    fn an_ordinary_mode_takes_no_inherited_right_and_a_private_one_takes_all(list in list()) {
        let parent = Acl { entries: list, ..Acl::default() };
        let made = |mode: u16| {
            let file = Inode::plain(FileKind::File, 0o600);
            file.with(access::inherit_permissions(&parent, &file.object(), Mode(mode)))
        };
        prop_assert_eq!(entries(&made(0o644).object()), entries(&made(0o777).object()));
        prop_assert_eq!(made(0o644).mode.0 & 0o111, 0);
        for cred in callers().filter(|cred| cred.uid != OWNER) {
            prop_assert_eq!(rights(&cred, &made(0o600).object()) & 7, 0);
        }
    }

    #[test]
    fn privileges_add_only_what_they_name(inode in inode()) {
        let (object, changes) = (inode.object(), right::WRITE_ACL | right::WRITE_OWNER);
        let immutable = Object { flags: Flags::IMMUTABLE, ..object };
        let is_windows_directory = inode.kind == FileKind::Directory && inode.acl.as_ref().is_some_and(|acl| !acl.masked);
        for cred in callers() {
            let expected = rights(&cred, &object) | changes | right::READ_ACL;
            prop_assert_eq!(access::administrator_rights(&cred, &object), expected);
            prop_assert_eq!(access::administrator_rights(&cred, &immutable) & changes, 0);
            let marked = cred.clone().with_traverse_bypass(true);
            prop_assert!(!access::may_bypass_traverse(&cred, &object));
            prop_assert_eq!(access::may_bypass_traverse(&marked, &object), is_windows_directory);
            prop_assert_eq!(rights(&marked, &object), rights(&cred, &object));
            prop_assert!(!access::may_bypass_traverse(&marked.with_traverse_bypass(false), &object));
        }
    }

    #[test]
    fn audit_entries_select_as_the_model_does_and_change_no_view(inode in inode(), list in list()) {
        let audit = |ace: &Ace| {
            let flags = ace.flags | if ace.allow { SystemAce::SUCCESS } else { 0x80 };
            SystemAce { is_label: false, flags, mask: ace.mask, who: ace.who.clone() }
        };
        let sacl = Sacl { control: Acl::PROTECTED, entries: list.iter().map(audit).collect() };
        let audited = Inode { acl: access::with_sacl(inode.acl.as_deref(), Some(sacl.clone())), ..inode.clone() };
        let (before, after) = (inode.object(), audited.object());
        prop_assert_eq!(chmod(&audited, 0o644).acl.unwrap().sacl(), Some(sacl));
        prop_assert_eq!(entries(&after), entries(&before));
        for kind in [PosixKind::Access, PosixKind::Default] {
            prop_assert_eq!(posix_acl(&after, kind), posix_acl(&before, kind));
        }
        let successes: Vec<Ace> = list.into_iter().filter(|ace| ace.allow).collect();
        for cred in callers() {
            prop_assert_eq!(rights(&cred, &after), rights(&cred, &before));
            let expected = model::ordered(&cred, &successes, right::READ_DATA);
            prop_assert_eq!(access::is_audited(&cred, &after, right::READ_DATA), expected);
        }
    }
}
