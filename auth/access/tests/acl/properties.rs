//! The decision against the models, and the views against the decision.

use super::{GROUP, Inode, OWNER, model};
use access::{PosixAcl, PosixKind, entries, explain, posix_acl, rights, set_entries, set_posix_acl};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use types::{Ace, Cred, FileKind, Mode, Sid, Who, right};

const BITS: [(u16, u32); 3] = [(4, right::READ_DATA), (2, right::WRITE_DATA), (1, right::EXECUTE)];

/// Every user with every set of groups.
pub(crate) fn callers() -> impl Iterator<Item = Cred> {
    let groups = |set: u32| (0..3).filter(|at| set >> at & 1 == 1).map(|at| GROUP + at).collect();
    let users = [OWNER, 2, 3, 4, 65_534].into_iter();
    users.flat_map(move |uid| (0..8).map(move |set| Cred { uid, gid: 19, groups: groups(set) }))
}

fn mask() -> impl Strategy<Value = u32> {
    (any::<u32>(), any::<u32>()).prop_map(|(one, other)| one & (other | 0x27) & right::ALL)
}

pub(crate) fn list() -> impl Strategy<Value = Vec<Ace>> {
    let mut who = vec![Who::Owner, Who::OwningGroup, Who::Everyone];
    who.extend((0..3).flat_map(|at| [Who::User(OWNER + at), Who::Group(GROUP + at)]));
    who.extend(["S-1-5-11", "S-1-3-4", "S-1-5-21-1-2-3-500"].map(|sid| Who::Sid(Sid::parse(sid).unwrap())));
    let ace = (prop::bool::weighted(0.7), prop_oneof![Just(0), 0..32u8], mask(), select(who));
    vec(ace.prop_map(|(allow, flags, mask, who)| Ace { allow, flags, mask, who }), 0..8)
}

fn posix() -> impl Strategy<Value = PosixAcl> {
    let named = |first: u32| btree_map(first..first + 3, 0..8u16, 0..3);
    (0..0o1000u16, named(OWNER), named(GROUP), 0..8u16, any::<bool>()).prop_map(
        |(mode, users, groups, mask, has)| {
            let mask = (has || !users.is_empty() || !groups.is_empty()).then_some(mask);
            PosixAcl { users, groups, mask, ..PosixAcl::of_mode(Mode(mode)) }
        },
    )
}

#[derive(Clone, Debug)]
enum Edit {
    Entries(Vec<Ace>),
    Chmod(u16),
    Posix(PosixKind, Option<PosixAcl>),
}

/// An inode after edits through all views.
pub(crate) fn inode() -> impl Strategy<Value = Inode> {
    let kinds = select(vec![PosixKind::Access, PosixKind::Default]);
    let edit = prop_oneof![
        list().prop_map(Edit::Entries),
        (0..0o1000u16).prop_map(Edit::Chmod),
        (kinds, prop::option::weighted(0.9, posix())).prop_map(|(kind, acl)| Edit::Posix(kind, acl)),
    ];
    (select(vec![FileKind::File, FileKind::Directory]), vec(edit, 1..4)).prop_map(|(kind, edits)| {
        edits.into_iter().fold(Inode::plain(kind, 0o644), |inode, edit| match edit {
            Edit::Entries(list) => inode.with(set_entries(&inode.object(), list, 0)),
            Edit::Chmod(mode) => inode.chmod(mode),
            Edit::Posix(PosixKind::Default, _) if kind == FileKind::File => inode,
            Edit::Posix(which, acl) => inode.with(set_posix_acl(&inode.object(), which, acl.as_ref())),
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn the_decision_equals_the_ordered_model(inode in inode(), list in list(), wanted in mask()) {
        let inode = inode.with(set_entries(&inode.object(), list.clone(), 0));
        for cred in callers() {
            let granted = rights(&cred, &inode.object());
            for wanted in (0..21).map(|bit| 1 << bit & right::ALL).chain([wanted, wanted & 0x27]) {
                prop_assert_eq!(granted & wanted == wanted, model::ordered(&cred, &list, wanted), "{:?}", cred);
            }
        }
    }

    #[test]
    fn a_posix_acl_is_kept_and_obeyed(access in posix(), default in posix()) {
        let dir = Inode::plain(FileKind::Directory, 0o755);
        let dir = dir.with(set_posix_acl(&dir.object(), PosixKind::Access, Some(&access)));
        let dir = dir.with(set_posix_acl(&dir.object(), PosixKind::Default, Some(&default)));
        let view = |inode: &Inode| {
            posix_acl(&inode.object(), PosixKind::Access).unwrap_or(PosixAcl::of_mode(inode.mode))
        };
        prop_assert_eq!(&view(&dir), &access);
        prop_assert!(access::is_posix(&dir.object(), PosixKind::Access));
        for (cred, (bit, right)) in callers().flat_map(|cred| BITS.map(|bit| (cred.clone(), bit))) {
            prop_assert_eq!(rights(&cred, &dir.object()) & right != 0, model::posix(&cred, &access, bit));
        }
        let child = Inode::plain(FileKind::Directory, 0o700);
        let child = child.with(access::inherit_acl(dir.acl.as_ref().unwrap(), &child.object(), Mode(0o777)));
        prop_assert_eq!(&view(&child), &default);
        prop_assert_eq!(posix_acl(&child.object(), PosixKind::Default), Some(default));
    }

    #[test]
    fn the_list_of_entries_is_exact(inode in inode()) {
        let list = entries(&inode.object());
        for cred in callers() {
            let granted = rights(&cred, &inode.object());
            for wanted in (0..21).map(|bit| 1 << bit & right::ALL).filter(|wanted| *wanted != 0) {
                prop_assert_eq!(granted & wanted != 0, model::ordered(&cred, &list, wanted), "{:?} {:x}", cred, wanted);
                prop_assert_eq!(granted & wanted != 0, explain(&cred, &inode.object(), wanted).0);
            }
        }
    }

    #[test]
    fn the_posix_view_grants_at_least_as_much(inode in inode()) {
        let view = posix_acl(&inode.object(), PosixKind::Access).unwrap_or(PosixAcl::of_mode(inode.mode));
        prop_assert_eq!(view.mode(), inode.mode);
        for (cred, (bit, right)) in callers().flat_map(|cred| BITS.map(|bit| (cred.clone(), bit))) {
            let is_granted = rights(&cred, &inode.object()) & right != 0;
            prop_assert!(!is_granted || model::posix(&cred, &view, bit), "{:?} {}", cred, bit);
        }
    }

    #[test]
    fn the_narrow_view_grants_no_more(inode in inode(), is_read_only in prop::bool::weighted(0.2)) {
        let flags = if is_read_only { types::Flags::READ_ONLY } else { types::Flags(0) };
        let object = access::Object { flags, ..inode.object() };
        let view = access::narrow_posix_acl(&object).or(posix_acl(&object, PosixKind::Access));
        let view = view.unwrap_or(PosixAcl::of_mode(inode.mode));
        prop_assert!(view.mask != Some(0) || view.other == 0);
        let delete_child = if inode.kind == FileKind::Directory { right::DELETE_CHILD } else { 0 };
        let write = right::WRITE_DATA | right::APPEND_DATA | right::WRITE_XATTRS | delete_child;
        for cred in callers() {
            for (bit, needed) in [(4, right::READ_DATA | right::READ_XATTRS), (2, write), (1, right::EXECUTE)] {
                let is_granted = rights(&cred, &object) & needed == needed;
                prop_assert!(is_granted || !model::posix(&cred, &view, bit), "{:?} {}", cred, bit);
            }
        }
    }

    #[test]
    fn writing_a_view_back_changes_nothing(inode in inode()) {
        let object = inode.object();
        prop_assert_eq!(set_entries(&object, entries(&object), 0), None);
        for kind in [PosixKind::Access, PosixKind::Default] {
            prop_assert_eq!(set_posix_acl(&object, kind, posix_acl(&object, kind).as_ref()), None);
        }
        prop_assert_eq!(&inode.chmod(inode.mode.0), &inode);
    }

    #[test]
    fn chmod_keeps_named_entries_and_limits_everybody(inode in inode()) {
        let is_named = |ace: &&Ace| matches!(ace.who, Who::User(2..) | Who::Group(11..));
        let named = |inode: &Inode| -> Vec<Ace> {
            inode.acl.iter().flat_map(|acl| &acl.entries).filter(is_named).cloned().collect()
        };
        let private = inode.chmod(0o600);
        prop_assert_eq!(named(&private), named(&inode));
        for cred in callers().filter(|cred| cred.uid != OWNER) {
            prop_assert_eq!(rights(&cred, &private.object()) & 0x27, 0);
        }
    }
}
