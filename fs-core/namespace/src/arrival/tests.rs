//! Frozen bytes of a restore's records and commands, and what delayed commands may do.

use super::{Archived, ArrivalAction, Stage, archived_from, key};
use crate::records::{Extent, Record, Source};
use crate::snapshots::SnapshotAction;
use crate::{
    Action, Changed, Command, Create, Exists, Failure, Move, Namespace, NewStripe, NodeSpec, Outcome, Reply,
    Seen, reply_of,
};
use map::{Machine, MemoryMap};
use types::{ByteRange, Cred, FsError, FsId, GroupId, InodeId, Mode, Name, SetAttr, StripeId, Time};

const FS: FsId = FsId(1);

fn range(offset: u64, end: u64) -> ByteRange {
    ByteRange { offset, end }
}

fn apply(map: &mut MemoryMap, action: Action) -> Outcome {
    let command = Command::new(Time::default(), Cred::root(), FS, action);
    reply_of(&Namespace.apply(map, &command.encode().unwrap()).unwrap()).unwrap()
}

fn set_stage(revision: u64, stage: Option<Stage>) -> Action {
    Action::Arrival(ArrivalAction::SetStage { revision, value: "a".into(), stage })
}

fn fill(stripe: StripeId, new: Option<NewStripe>, ino: InodeId, offsets: &[u32]) -> Action {
    let moved = |&at: &u32| Move { ino, offset: at.into(), length: 10, seen: Seen::Archived, at };
    Action::Relocate { key: [0; 16], stripe, new, moves: offsets.iter().map(moved).collect() }
}

#[test]
fn records_and_commands_are_frozen() {
    assert_eq!(hex::encode(key(FS)), "00000000000100000000daffffffff");
    assert_eq!(
        [Stage::Names, Stage::Root, Stage::Data].map(|it| hex::encode(it.encode())),
        ["0100", "0101", "0102"]
    );
    assert_eq!(
        hex::encode(Extent { length: 5, source: Source::Archived { origin: 7 } }.encode()),
        "01050307"
    );
    let (ino, ranges) = (InodeId(2), vec![range(5, 6)]);
    let declare = ArrivalAction::Declare { ino, if_change: 3, origin: 4, ranges: ranges.clone() };
    for (action, expected) in [
        (set_stage(2, Some(Stage::Data)), "b001000201610102".to_owned()),
        (Action::Arrival(declare), "b00101020304010506".to_owned()),
        (Action::Arrival(ArrivalAction::Holes { ino, ranges }), "b0010202010506".to_owned()),
        (fill(StripeId(9), None, ino, &[3]), format!("13{}09000102030a0203", "00".repeat(16))),
    ] {
        assert_eq!(action.required_version(), 5);
        let bytes = Command::new(Time::default(), Cred::root(), FS, action).encode().unwrap();
        assert_eq!(hex::encode(&bytes), format!("0300000000000001{expected}"));
    }
}

#[test]
fn no_command_of_a_restore_undoes_a_write_and_nothing_copies_an_archived_extent() {
    let map = &mut MemoryMap::default();
    let busy = Err(Failure::Fs(FsError::Busy));
    apply(map, Action::MakeFilesystem { name: "f".into(), hash_key: [1; 16] }).unwrap();
    apply(map, set_stage(1, Some(Stage::Data))).unwrap();
    assert_eq!(apply(map, set_stage(2, Some(Stage::Names))), busy);
    let snapshot = SnapshotAction::Create { name: "s".into(), locked_until: 0, schedule: None };
    assert_eq!(apply(map, Action::Snapshot(snapshot.clone())), busy);

    let (dir, name, node, set) = (InodeId::ROOT, Name::new("a").unwrap(), NodeSpec::File, SetAttr::default());
    let create = Create { dir, name, node, mode: Mode(0o644), set, exists: Exists::Fail, verifier: None };
    let Ok(Reply::Created { attr, .. }) = apply(map, Action::Create(create)) else { panic!() };
    let (ino, ranges) = (attr.file.ino, vec![range(0, 100)]);
    let declare = Action::Arrival(ArrivalAction::Declare { ino, if_change: attr.change, origin: 7, ranges });
    apply(map, declare.clone()).unwrap();
    let write = Action::Commit {
        ino,
        stripes: Vec::new(),
        extents: vec![crate::Extent { offset: 15, source: Changed::Inline("xx".into()) }],
        inline: None,
        size_at_least: 0,
        change_at_least: 0,
        written: None,
        drop_privileges: false,
    };
    apply(map, write).unwrap();
    assert_eq!(apply(map, declare), busy);
    let reflink = Action::CloneRange { from: ino, from_offset: 0, to: ino, to_offset: 200, length: 20 };
    assert_eq!(apply(map, reflink), Err(Failure::Moved));

    let ranges = vec![range(14, 18), range(50, 60)];
    apply(map, Action::Arrival(ArrivalAction::Holes { ino, ranges })).unwrap();
    let Ok(Reply::Granted { first: stripe, .. }) = apply(map, Action::GrantStripes { near: ino, count: 1 })
    else {
        panic!()
    };
    let group = GroupId(0);
    let new =
        NewStripe { stripe, group, data_chunks: 1, parity_chunks: 0, cells: 1, length: 45, encoding: None };
    assert_eq!(
        apply(map, fill(stripe, Some(new), ino, &[0, 10, 20, 35])),
        Ok(Reply::Relocated { bytes: 30 })
    );
    let left = [range(12, 15), range(17, 20), range(30, 35), range(45, 50), range(60, 100)];
    let left = left.map(|range| Archived { ino, origin: 7, range }).to_vec();
    assert_eq!(archived_from(map, FS, (ino, 12)).unwrap(), (left, None));

    apply(map, set_stage(2, None)).unwrap();
    apply(map, Action::Snapshot(snapshot)).unwrap();
}
