//! The recycle bin where real clients cannot choose the order of events: retries, and a purge that comes late.

use super::*;
use crate::recycle::{Disposal, Recycle, bin_of};

const KEEP: Disposal = Disposal::Keep { bin: None };
const SEALING: Disposal = Disposal::KeepSealing { bin: None, above: Vec::new(), own: Vec::new() };

fn removal(index: InodeId, dir: InodeId, text: &str, seen: InodeId, disposal: Disposal) -> Action {
    let directory = text == "tree";
    Action::Recycle(Recycle { dir, name: name(text), directory, seen, keep: false, index, disposal })
}

fn rename(from_dir: InodeId, to_dir: InodeId, text: &str) -> Action {
    let (from_name, to_name) = (name(text), name(text));
    Action::Rename { from_dir, from_name, to_dir, to_name, exists: Exists::Fail, seen: None, keep: false }
}

fn bin(map: &MemoryMap, index: InodeId, ino: InodeId) -> InodeId {
    bin_of(map, index, FileId { fs: FS, ino }).unwrap().unwrap().ino
}

#[test]
fn a_purge_spares_a_tree_that_has_been_restored() {
    let (mut map, root) = (filesystem(), InodeId::ROOT);
    let index = made(apply(&mut map, create(name("index"), NodeSpec::Directory)));
    let tree = made(apply(&mut map, create(name("tree"), NodeSpec::Directory)));
    let file = made(apply(&mut map, create(name("file"), NodeSpec::File)));
    apply(&mut map, rename(root, tree, "file")).unwrap();
    apply(&mut map, removal(index, tree, "file", file, KEEP)).unwrap();
    let deleted = bin(&map, index, tree);
    apply(&mut map, removal(index, root, "tree", tree, Disposal::Prune)).unwrap();
    let of_root = bin(&map, index, root);
    apply(&mut map, rename(of_root, root, "tree")).unwrap();
    assert_eq!(found(&map, &name("tree")), Some(deleted));

    let purge = removal(index, deleted, "file", file, Disposal::Purge { unchanged_since: Time::default() });
    assert_eq!(apply(&mut map, purge.clone()), Err(FsError::Busy.into()));
    apply(&mut map, rename(root, of_root, "tree")).unwrap();
    assert!(matches!(apply(&mut map, purge), Ok(Reply::Removed { removed, .. }) if removed.links == 0));
}

fn chmod(map: &mut MemoryMap, ino: InodeId, mode: u16) {
    let set = SetAttr { mode: Some(Mode(mode)), ..SetAttr::default() };
    apply(map, Action::SetAttr { ino, set, may_write: false, if_ctime: None }).unwrap();
}

fn walk(map: &MemoryMap, uid: u32, from: InodeId, path: &str) -> Option<InodeId> {
    path.split('/').try_fold(from, |ino, part| {
        let found =
            queries::directory::lookup(map, &Cred::user(uid, uid), FileId { fs: FS, ino }, &name(part));
        found.ok().map(|(ino, _)| ino)
    })
}

#[test]
fn an_entry_needs_the_permissions_of_its_deletion_and_the_present_ones() {
    // A refresh, a further deletion or the deletion of the directory may be the first to see the change.
    for first in ["refresh", "deletion", "rmdir"] {
        let (mut map, root) = (filesystem(), InodeId::ROOT);
        let index = made(apply(&mut map, create(name("index"), NodeSpec::Directory)));
        let tree = made(apply(&mut map, create(name("tree"), NodeSpec::Directory)));
        let delete = |map: &mut MemoryMap, text: &str| {
            let file = made(apply(map, create(name(text), NodeSpec::File)));
            apply(map, rename(root, tree, text)).unwrap();
            apply(map, removal(index, tree, text, file, SEALING)).unwrap();
            file
        };
        let refresh =
            |map: &mut MemoryMap| apply(map, Action::RefreshOrSealBin { index, dir: tree }).unwrap();
        chmod(&mut map, tree, 0o700);
        let secret = delete(&mut map, "secret");
        chmod(&mut map, tree, 0o755);
        if first == "refresh" {
            for mode in [0o711, 0o755] {
                chmod(&mut map, tree, mode);
                refresh(&mut map);
            }
        }
        if first != "rmdir" {
            let later = delete(&mut map, "later");
            chmod(&mut map, tree, 0o700);
            refresh(&mut map);
            assert_eq!(
                [0, 7].map(|uid| walk(&map, uid, bin(&map, index, tree), "later")),
                [Some(later), None]
            );
            chmod(&mut map, tree, 0o755);
        }
        apply(&mut map, removal(index, root, "tree", tree, SEALING)).unwrap();
        let of_root = bin(&map, index, root);
        apply(&mut map, rename(of_root, root, "tree")).unwrap();
        let restored = found(&map, &name("tree")).unwrap();
        let path = if first == "rmdir" { "~earlier/secret" } else { "~earlier/~earlier/secret" };
        assert_eq!([0, 7].map(|uid| walk(&map, uid, restored, path)), [Some(secret), None], "{first}");
    }
}

#[test]
fn a_deleted_directory_keeps_its_attributes_and_streams() {
    // The deletion moves few, and the drain moves many.
    for count in [1_usize, 70] {
        let (mut map, root) = (filesystem(), InodeId::ROOT);
        let index = made(apply(&mut map, create(name("index"), NodeSpec::Directory)));
        let ino = made(apply(&mut map, create(name("tree"), NodeSpec::Directory)));
        for number in 0..count {
            let text = format!("user.{number}");
            made(apply(&mut map, Action::CreateStream { ino, name: name(&text) }));
            let (name, value) = (XattrName::new(text.clone().into_bytes()).unwrap(), Some(Bytes::from(text)));
            apply(&mut map, Action::SetXattr { ino, name, value, must_exist: None }).unwrap();
        }
        let describe = |map: &MemoryMap, ino: InodeId| {
            let (file, cred) = (FileId { fs: FS, ino }, Cred::root());
            let names = queries::xattr::list(map, &cred, file).unwrap();
            let values: Vec<_> =
                names.iter().map(|name| queries::xattr::get(map, &cred, file, name).unwrap()).collect();
            (names, values, queries::stream::list(map, file, None).unwrap())
        };
        let before = describe(&map, ino);
        assert_eq!((before.0.len(), before.2.len()), (count, count));
        apply(&mut map, removal(index, root, "tree", ino, SEALING)).unwrap();
        let heir = walk(&map, 0, bin(&map, index, root), "tree").unwrap();
        assert_eq!(describe(&map, heir) == before, count == 1);
        while apply(&mut map, Action::Drain { ino }).unwrap() == (Reply::Drained { more: true }) {}
        assert_eq!(describe(&map, heir), before);
        assert_eq!(map.get(&keys::inode(FileId { fs: FS, ino })).unwrap(), None);
    }
}

#[test]
fn a_retry_gets_the_first_reply_and_deletes_nothing_more() {
    let (mut map, dir) = (filesystem(), InodeId::ROOT);
    let index = made(apply(&mut map, create(name("index"), NodeSpec::Directory)));
    let request = Some(RequestId { client: 1, channel: 0, sequence: 1, step: 0 });
    let send = |map: &mut MemoryMap, action: Action| {
        let encoded = Command { request, ..command(action) }.encode().unwrap();
        reply_of(&Namespace.apply(map, &encoded).unwrap()).unwrap().unwrap()
    };
    let old = made(apply(&mut map, create(name("file"), NodeSpec::File)));
    let first = send(&mut map, removal(index, dir, "file", old, KEEP));
    let seen = made(apply(&mut map, create(name("file"), NodeSpec::File)));
    assert_eq!(send(&mut map, removal(index, dir, "file", seen, KEEP)), first);
    // The recycle bin may have been switched off meanwhile.
    let plain = Action::Remove { dir, name: name("file"), directory: false, seen, keep: false };
    assert_eq!(send(&mut map, plain), first);
    assert_eq!(found(&map, &name("file")), Some(seen));
}
