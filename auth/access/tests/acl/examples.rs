//! Cases from daily use: inheritance, deletion, and edits through a second view.

use super::{Inode, OWNER};
use access::{
    PosixKind, Reason, entries, explain, may_delete, posix_acl, rights, set_entries, set_posix_acl,
};
use types::{Ace, Acl, Cred, FileKind, Mode, Sid, Who, right};

const MODIFY: u32 = 0x13_01bf;

fn with_entries(kind: FileKind, list: Vec<Ace>, control: u8) -> Inode {
    let inode = Inode::plain(kind, 0o700);
    inode.with(set_entries(&inode.object(), list, control))
}

fn made_in(dir: &Inode, kind: FileKind, asked: u16) -> Inode {
    let new = Inode::plain(kind, asked & !0o022);
    new.with(access::inherit_acl(dir.acl.as_ref().unwrap(), &new.object(), Mode(asked)))
}

#[test]
fn entries_are_inherited_as_on_windows() {
    // The parent's flags, then those of a new file and of a new directory.
    let table = [
        (0, None, None),
        (1, Some(0), Some(9)),
        (2, None, Some(2)),
        (3, Some(0), Some(3)),
        (5, Some(0), None),
        (6, None, Some(0)),
        (11, Some(0), Some(3)),
        (15, Some(0), Some(0)),
    ];
    for (flags, of_file, of_directory) in table {
        let ace = Ace { flags, ..Ace::allow(Who::User(2), MODIFY) };
        let dir = with_entries(FileKind::Directory, vec![ace], Acl::AUTO_INHERIT);
        for (kind, expected) in [(FileKind::File, of_file), (FileKind::Directory, of_directory)] {
            let found = made_in(&dir, kind, 0o777).acl.map(|acl| acl.entries[0].flags);
            assert_eq!(found, expected.map(|flags| flags | Ace::INHERITED), "{flags} {kind:?}");
        }
    }
}

#[test]
fn a_private_file_in_a_shared_directory_is_private_and_can_be_removed() {
    let ace = Ace { flags: 3, ..Ace::allow(Who::Group(11), MODIFY) };
    let (dir, member) = (with_entries(FileKind::Directory, vec![ace], 0), Cred::user(2, 11));
    let (shared, private) = (made_in(&dir, FileKind::File, 0o666), made_in(&dir, FileKind::File, 0o600));
    assert_eq!((shared.mode, private.mode), (Mode(0o660), Mode(0o600)));
    assert_eq!(rights(&member, &shared.object()), MODIFY & !right::EXECUTE);
    assert_eq!(explain(&member, &private.object(), right::READ_DATA), (false, Reason::Mask));
    assert!(may_delete(&member, &dir.object(), &shared.object()));
    assert!(may_delete(&member, &dir.object(), &private.object()));
    let kept = with_entries(FileKind::File, vec![Ace::allow(Who::Everyone, right::READ_DATA)], 0);
    assert!(!may_delete(&member, &dir.object(), &kept.object()));
}

#[test]
fn setfacl_keeps_the_entries_that_it_cannot_show() {
    let list = vec![
        Ace::deny(Who::Group(12), right::WRITE_DATA),
        Ace::allow(Who::Sid(Sid::new(5, &[21, 1, 2, 3, 500])), right::ALL),
        Ace::allow(Who::Group(11), right::ALL),
    ];
    let file = with_entries(FileKind::File, list.clone(), 0);
    let mut view = posix_acl(&file.object(), PosixKind::Access).unwrap();
    view.groups.insert(13, 4);
    let file = file.with(set_posix_acl(&file.object(), PosixKind::Access, Some(&view)));
    assert_eq!(entries(&file.object())[..3], list);
    assert_eq!(rights(&Cred::user(2, 13), &file.object()) & 7, right::READ_DATA);
}

#[test]
fn the_entries_of_a_mode_become_that_mode_on_another_file() {
    for mode in 0..0o1000 {
        let list = entries(&Inode::plain(FileKind::File, mode).object());
        assert_eq!(with_entries(FileKind::File, list, 0), Inode::plain(FileKind::File, mode), "{mode:o}");
    }
    let ordinary = Inode::plain(FileKind::File, 0o644);
    assert!(entries(&ordinary.object()).iter().all(|ace| ace.allow));
    assert_ne!(rights(&Cred::user(OWNER, 1), &ordinary.object()) & right::WRITE_ACL, 0);
}

#[test]
fn a_copy_of_the_posix_view_keeps_a_denied_user_out() {
    let list = vec![
        Ace::deny(Who::User(2), right::ALL),
        Ace::deny(Who::Group(12), right::ALL),
        Ace::allow(Who::Group(11), MODIFY),
        Ace::allow(Who::Everyone, right::READ_DATA),
    ];
    let view = posix_acl(&with_entries(FileKind::File, list, 0).object(), PosixKind::Access);
    let copy = Inode::plain(FileKind::File, 0o600);
    let copy = copy.with(set_posix_acl(&copy.object(), PosixKind::Access, view.as_ref()));
    let reads = |uid, gid| rights(&Cred::user(uid, gid), &copy.object()) & right::READ_DATA != 0;
    assert_eq!([reads(2, 11), reads(3, 12), reads(3, 11), reads(3, 13)], [false, false, true, true]);
}
