//! Frozen bytes of clones, and a chain of clones against plain maps.

use super::records::{Base, Lineage, Pin, Usage, Whiteout};
use super::{CloneAction, CloneView, Inheritance, Layer, keys};
use crate::hooked::Hooked;
use crate::records::Record;
use crate::snapshots::records::State;
use crate::snapshots::{self, Preserver};
use crate::{Action, Command};
use bytes::Bytes;
use map::{MemoryMap, OrderedMap, OrderedMapMut};
use proptest::prelude::*;
use std::collections::BTreeMap;
use types::{Cookie, Cred, FileId, FsId, Slot, Time};

const CLONE: FsId = FsId(0x2000_0004);

#[test]
fn keys_are_frozen() {
    assert_eq!(FsId::of_clone(4), Some(CLONE));
    let live = crate::keys::inode(FileId::root(CLONE));
    assert_eq!(hex::encode(keys::lineage(CLONE, Slot(0x2345))), "20002000000400000000a0ffffffff");
    assert_eq!(hex::encode(keys::whiteout(&live)), "00002000000400000000a110000000000001ffffffff");
    assert_eq!(keys::parse_whiteout(&keys::whiteout(&live)), Some(live));
    assert_eq!(hex::encode(keys::pin(FsId(3), 7, CLONE)), "00000000000300000000a20000000720000004ffffffff");
    assert_eq!(keys::parse_pin(&keys::pin(FsId(3), 7, CLONE)), Some((7, CLONE)));
    assert_eq!(hex::encode(keys::replaced(CLONE, Slot(0x2345))), "23452000000400000000a3ffffffff");
    assert_eq!(hex::encode(keys::inherited(CLONE)), "00002000000400000000a4ffffffff");
}

#[test]
fn records_are_frozen() {
    fn frozen<R: Record + PartialEq + std::fmt::Debug>(record: &R, expected: &str) {
        assert_eq!(hex::encode(record.encode()), expected);
        assert_eq!(R::decode(&record.encode()).as_ref(), Ok(record));
    }
    frozen(&Lineage { bases: vec![Base { fs: FsId(3), number: 7 }] }, "01010307");
    frozen(&Whiteout, "01");
    frozen(&Pin, "01");
    frozen(&Usage { inodes: 1, used: 2 }, "010102");
    frozen(&State { newest: 1, last: 2, shared: 3, retired: true, ..State::default() }, "020102000301");
}

#[test]
fn commands_are_frozen() {
    for (action, expected) in [
        (CloneAction::Create { number: 1, name: "a".into() }, "00010161"),
        (CloneAction::Measured { usage: Usage { inodes: 1, used: 2 } }, "010102"),
        (CloneAction::Trim { slot: Slot(1), number: 2, from: "a".into() }, "0201020161"),
    ] {
        let command = Command::new(Time::default(), Cred::root(), FsId(3), Action::Clone(action.clone()));
        let bytes = command.encode().unwrap_or_default();
        assert_eq!(hex::encode(&bytes), format!("03000000000000038001{expected}"));
        let decoded = Command::decode(&bytes).map(|command| command.action);
        assert!(matches!(decoded, Some(Action::Clone(decoded)) if decoded == action));
    }
}

fn key(fs: FsId, at: u64) -> Vec<u8> {
    crate::keys::entry(FileId::root(fs), Cookie(at))
}

fn change(map: &mut MemoryMap, fs: FsId, model: &mut BTreeMap<u64, u8>, changes: Vec<(u64, Option<u8>)>) {
    let (preserver, inheritance) = (&Preserver::new(fs, Slot(0)), &Inheritance::new(Slot(0), true));
    let mut layer = Layer { map, inheritance };
    let mut map = Hooked { map: &mut layer, hook: preserver };
    for (at, value) in changes {
        if let Some(value) = value {
            map.put(&key(fs, at), vec![value].into());
            model.insert(at, value);
        } else {
            map.delete(&key(fs, at));
            model.remove(&at);
        }
    }
}

fn changes() -> impl Strategy<Value = Vec<(u64, Option<u8>)>> {
    prop::collection::vec((0..60u64, any::<Option<u8>>()), 0..60)
}

proptest! {
    /// Each filesystem changes, is cloned, and changes again.
    #[test]
    fn every_range_of_every_clone_reads_as_its_model(
        rounds in prop::collection::vec((changes(), changes()), 1..6),
        range in (0..30u64, 30..62u64),
    ) {
        let (mut map, mut fs, mut model) = (MemoryMap::default(), FsId(1), BTreeMap::new());
        let (mut bases, mut all) = (Vec::new(), Vec::new());
        for (number, (before, after)) in (1..).zip(rounds) {
            change(&mut map, fs, &mut model, before);
            let state = State { newest: number, last: number, shared: number, ..State::default() };
            map.put(&snapshots::keys::state(fs, Slot(0)), state.encode());
            let mut later = model.clone();
            change(&mut map, fs, &mut later, after);
            all.push((fs, later));
            bases.insert(0, Base { fs, number });
            fs = FsId(CLONE.0 + number);
            map.put(&keys::lineage(fs, Slot(0)), Lineage { bases: bases.clone() }.encode());
        }
        all.push((fs, model));
        let view = CloneView::new(&map);
        for (fs, values) in all {
            let expected: Vec<_> = values.range(range.0..range.1).map(|(at, it)| (key(fs, *at), vec![*it])).collect();
            let (from, to, mut up, mut down) = (key(fs, range.0), key(fs, range.1), Vec::new(), Vec::new());
            view.scan(&from, &to, &mut |key, value| { up.push((key.to_vec(), value.to_vec())); true })?;
            view.scan_back(&from, &to, &mut |key, value| { down.insert(0, (key.to_vec(), value.to_vec())); true })?;
            prop_assert_eq!(&up, &expected);
            prop_assert_eq!(&down, &expected);
            for at in 0..60 {
                prop_assert_eq!(view.get(&key(fs, at))?, values.get(&at).map(|it| Bytes::from(vec![*it])));
            }
        }
    }
}
