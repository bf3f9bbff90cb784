//! The frozen bytes of batches and reservations.

use super::frozen;
use crate::{Action, BatchStep, Changed, Extent, NodeSpec, Reply, Reservation};
use bytes::Bytes;
use types::{InodeId, Mode, Name, SetAttr, Time};

#[test]
fn batches_are_frozen() {
    let (dir, ino, name) = (InodeId(7), InodeId(8), || Name::new("a").unwrap());
    frozen(Action::ReserveInodes { root: dir, extends: true }, "a8010701");
    frozen(Action::ReserveInExisting { root: dir }, "aa0107");
    let remove = BatchStep::Remove { dir, name: name(), directory: true, seen: ino };
    let steps = vec![(Time { seconds: 1, nanoseconds: 3 }, remove)];
    frozen(Action::Batch { root: dir, steps }, "a90107010203030701610108");
    frozen(
        BatchStep::Create { dir, name: name(), ino, node: NodeSpec::File, mode: Mode(5) },
        "00070161080005",
    );
    let extents = vec![Extent { offset: 2, source: Changed::Inline(Bytes::from_static(b"x")) }];
    let append = BatchStep::Append { ino, offset: 2, stripes: Vec::new(), extents, inline: None };
    frozen(append, "01080200010200017800");
    let set = SetAttr { uid: Some(4), ..SetAttr::default() };
    frozen(BatchStep::SetAttr { ino, set }, "02080001040000000000");
    let (from_name, to_name, to_dir, seen) = (name(), name(), InodeId(9), Some(InodeId(10)));
    let rename = BatchStep::Rename { from_dir: dir, from_name, to_dir, to_name, moved: ino, seen };
    frozen(rename, "0407016109016108010a");
    let reservation = Reservation { root: dir, ranges: vec![(ino, 3)], next: InodeId(9) };
    frozen(Reply::Reserved { reservation, drain: true }, "0d070108030901");
}
