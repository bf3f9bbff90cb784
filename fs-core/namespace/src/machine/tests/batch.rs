//! Batches take effect once and as a whole, and only within their reservation.

use super::*;
use crate::BatchStep;

/// A filesystem with the delegated directory `tree`, and the first reserved number.
fn delegated() -> (MemoryMap, InodeId, InodeId) {
    let mut map = filesystem();
    let root = made(apply(&mut map, create(name("tree"), NodeSpec::Directory)));
    match send(&mut map, 1, Action::ReserveInodes { root, extends: false }) {
        Ok(Reply::Reserved { reservation, .. }) => (map, root, reservation.next),
        other => panic!("{other:?}"),
    }
}

fn send(map: &mut MemoryMap, sequence: u64, action: Action) -> Outcome {
    let request = Some(RequestId { client: 1, channel: 64, sequence, step: 0 });
    let encoded = Command { request, ..command(action) }.encode().unwrap();
    reply_of(&Namespace.apply(map, &encoded).unwrap()).unwrap()
}

fn batch(root: InodeId, steps: impl IntoIterator<Item = BatchStep>) -> Action {
    Action::Batch { root, steps: steps.into_iter().map(|step| (Time::default(), step)).collect() }
}

fn file(dir: InodeId, text: &str, ino: InodeId) -> BatchStep {
    BatchStep::Create { dir, name: name(text), ino, node: NodeSpec::File, mode: Mode(0o644) }
}

fn exists(map: &MemoryMap, ino: InodeId) -> bool {
    queries::inode::inode(map, FileId { fs: FS, ino }).is_ok()
}

#[test]
fn a_batch_takes_effect_once_and_as_a_whole() {
    let (mut map, root, first) = delegated();
    let second = InodeId(first.0 + 1);
    let clashing = batch(root, [file(root, "a", first), file(root, "a", second)]);
    assert_eq!(send(&mut map, 2, clashing), Err(FsError::Exists.into()));
    assert!(!exists(&map, first));
    let good = batch(root, [file(root, "a", first), file(root, "b", second)]);
    let outcome = send(&mut map, 3, good.clone());
    assert!(outcome.is_ok() && exists(&map, first) && exists(&map, second));
    assert_eq!(send(&mut map, 3, good), outcome);
}

#[test]
fn a_batch_names_only_reserved_numbers_and_uses_each_once() {
    let (mut map, root, first) = delegated();
    let refused = Err(FsError::NotPermitted.into());
    let remove = BatchStep::Remove { dir: root, name: name("a"), directory: false, seen: first };
    send(&mut map, 2, batch(root, [file(root, "a", first), remove])).unwrap();
    for step in [
        file(root, "used", first),
        file(root, "beyond", InodeId(first.0 + 128)),
        file(root, "root", root),
        file(InodeId::ROOT, "outside", InodeId(first.0 + 1)),
        BatchStep::SetAttr { ino: InodeId::ROOT, set: SetAttr::default() },
    ] {
        assert_eq!(send(&mut map, 3, batch(root, [step])), refused);
    }
    let request = Some(RequestId { client: 1, channel: 64, sequence: 3, step: 9 });
    let stepped = Command { request, ..command(batch(root, [])) }.encode().unwrap();
    assert_eq!(
        reply_of(&Namespace.apply(&mut map, &stepped).unwrap()).unwrap(),
        Err(FsError::Invalid.into())
    );
    let unreserved = apply(&mut map, batch(root, [file(root, "b", InodeId(first.0 + 1))]));
    assert_eq!(unreserved, Err(FsError::StaleRequest.into()));
    let Action::Create(ordinary) = create(name("c"), NodeSpec::File) else { unreachable!() };
    assert_eq!(made(apply(&mut map, Action::Create(Create { dir: root, ..ordinary }))).0, first.0 + 128);
    let again = send(&mut map, 4, Action::ReserveInodes { root, extends: false });
    assert_eq!(again, Err(FsError::NotEmpty.into()));
}

#[test]
fn a_batch_leaves_the_earlier_entries_of_its_directory_alone() {
    let (mut map, root, old) = delegated();
    send(&mut map, 2, batch(root, [file(root, "old", old)])).unwrap();
    let Ok(Reply::Reserved { reservation, .. }) = send(&mut map, 3, Action::ReserveInExisting { root })
    else {
        panic!("no reservation")
    };
    let new = reservation.next;
    assert_eq!(send(&mut map, 4, batch(root, [file(root, "old", new)])), Err(FsError::Exists.into()));
    send(&mut map, 5, batch(root, [file(root, "new", new)])).unwrap();
    let remove = |seen| BatchStep::Remove { dir: root, name: name("old"), directory: false, seen };
    let rename = |from, to, seen| BatchStep::Rename {
        from_dir: root,
        from_name: name(from),
        to_dir: root,
        to_name: name(to),
        moved: new,
        seen,
    };
    for step in [
        remove(old),
        remove(new),
        rename("old", "moved", None),
        rename("new", "old", None),
        rename("new", "old", Some(old)),
    ] {
        assert!(send(&mut map, 6, batch(root, [step])).is_err());
    }
    assert!(exists(&map, old) && exists(&map, new));
}
