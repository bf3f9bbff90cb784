//! The recycle bin where real clients cannot choose the order of events: retries, and a purge that comes late.

use super::*;
use crate::recycle::{Disposal, Recycle, bin_of};

const KEEP: Disposal = Disposal::Keep { bin: None };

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
