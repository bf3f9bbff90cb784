//! Frozen bytes of the tier, and the rules that keep an object from being deleted too early.

use super::records::{Ages, LastObject, Member, Object, ObjectId, ObjectState, Policy};
use super::{MARKS_MAX, TierAction};
use crate::records::{Record, Stripe};
use crate::{Action, Command, Failure, Namespace, keys, reply_of};
use map::{Machine, MemoryMap, OrderedMap, OrderedMapMut};
use types::{Cred, FsError, FsId, GroupId, Slot, StripeId, Time};

const FS: FsId = FsId(3);
const ID: ObjectId = ObjectId { range: Slot(0), number: 1 };
const MEMBER: Member = Member { stripe: StripeId(9), length: 5 };

fn policy() -> Policy {
    Policy { store: "a".into(), age_seconds: Some(2), full_percent: 80, capacity: 4 }
}

fn begin(id: ObjectId) -> TierAction {
    TierAction::Begin { id, fs: FS, store: "a".into(), nonce: [7; 16], members: vec![MEMBER] }
}

fn commit(id: ObjectId, group: u16) -> TierAction {
    TierAction::Commit { id, from: vec![(GroupId(group), 3)] }
}

fn command(action: TierAction) -> Command {
    Command::new(Time { seconds: 1, nanoseconds: 0 }, Cred::root(), FsId(0), Action::Tier(action))
}

#[test]
fn keys_and_records_are_frozen() {
    fn frozen<R: Record + PartialEq + std::fmt::Debug>(record: &R, expected: &str) {
        assert_eq!(hex::encode(record.encode()), expected);
        assert_eq!(R::decode(&record.encode()).as_ref(), Ok(record));
    }
    assert_eq!(hex::encode(Policy::key(Slot(0x1000), FS)), "10000000000000000000c000000003ffffffff");
    assert_eq!(hex::encode(LastObject::key(Slot(0x1000))), "10000000000000000000c1ffffffff");
    assert_eq!(hex::encode(ID.key()), "00000000000000000000c200000001ffffffff");
    assert_eq!(hex::encode(Ages::key(Slot(5))), "00050000000000000000c3ffffffff");
    frozen(&policy(), "01016101025004");
    frozen(&LastObject { number: 2 }, "0102");
    frozen(&Ages { marks: vec![(StripeId(9), 1)] }, "01010902");
    use ObjectState::{Abandoned, Emptied, Stored, Uploading};
    for (number, state) in [Uploading, Stored, Emptied, Abandoned].into_iter().enumerate() {
        let object =
            Object { fs: FS, store: "a".into(), nonce: [7; 16], created: 1, state, members: vec![MEMBER] };
        frozen(&object, &format!("01030161{}020{number}010905", "07".repeat(16)));
    }
}

#[test]
fn commands_are_frozen() {
    for (action, expected) in [
        (TierAction::SetPolicy { fs: FS, policy: Some(policy()) }, "000301016101025004".to_owned()),
        (
            TierAction::NoteAges { slot: Slot(5), ages: Ages { marks: vec![(StripeId(9), 1)] } },
            "0105010902".into(),
        ),
        (begin(ID), format!("020001030161{}010905", "07".repeat(16))),
        (commit(ID, 2), "030001010203".into()),
        (TierAction::Retire { id: ID }, "040001".into()),
        (TierAction::Forget { id: ID }, "050001".into()),
    ] {
        let command = command(action);
        let bytes = command.encode().unwrap();
        assert!(hex::encode(&bytes).contains(&format!("9401{expected}")), "{}", hex::encode(&bytes));
        assert_eq!(Namespace.required_version(&bytes), Ok(3));
        assert_eq!(Command::decode(&bytes).unwrap().encode().unwrap(), bytes);
    }
}

fn apply(map: &mut MemoryMap, action: TierAction) -> Result<(), FsError> {
    let reply = Namespace.apply(map, &command(action).encode().unwrap()).unwrap();
    match reply_of(&reply).unwrap() {
        Ok(_) => Ok(()),
        Err(Failure::Fs(error)) => Err(error),
        Err(other) => panic!("{other:?}"),
    }
}

/// A filesystem with a policy and one stripe in group 2.
fn with_stripe() -> MemoryMap {
    let mut map = MemoryMap::default();
    map.put(&keys::filesystem(FS), "exists".into());
    map.put(&keys::stripe(FS, MEMBER.stripe), vec![1, 2, 1, 1, 3, 5, 1, 5].into());
    assert_eq!(apply(&mut map, begin(ID)), Err(FsError::NotFound));
    apply(&mut map, TierAction::SetPolicy { fs: FS, policy: Some(policy()) }).unwrap();
    map
}

fn object_of_stripe(map: &MemoryMap) -> Option<ObjectId> {
    Stripe::decode(&map.get(&keys::stripe(FS, MEMBER.stripe)).unwrap().unwrap())
        .unwrap()
        .object(MEMBER.stripe)
}

#[test]
fn an_object_is_retired_only_when_no_record_points_to_it() {
    let map = &mut with_stripe();
    for action in [begin(ID), commit(ID, 2), commit(ID, 2)] {
        apply(map, action).unwrap();
    }
    let record = map.get(&keys::stripe(FS, MEMBER.stripe)).unwrap().unwrap();
    assert_eq!((hex::encode(&record).as_str(), object_of_stripe(map)), ("01ffff03000001050105", Some(ID)));
    assert_eq!(apply(map, TierAction::Retire { id: ID }), Err(FsError::Busy));
    assert_eq!(apply(map, TierAction::Forget { id: ID }), Err(FsError::Busy));
    map.delete(&keys::stripe(FS, MEMBER.stripe));
    map.put(&keys::garbage(FS, MEMBER.stripe), record);
    assert_eq!(apply(map, TierAction::Retire { id: ID }), Err(FsError::Busy));
    map.delete(&keys::garbage(FS, MEMBER.stripe));
    apply(map, TierAction::Retire { id: ID }).unwrap();
    apply(map, TierAction::Forget { id: ID }).unwrap();
    assert_eq!(apply(map, begin(ID)), Err(FsError::Exists));
}

#[test]
fn a_late_commit_moves_nothing() {
    let map = &mut with_stripe();
    apply(map, begin(ID)).unwrap();
    apply(map, TierAction::Retire { id: ID }).unwrap();
    assert_eq!(apply(map, commit(ID, 2)), Err(FsError::NotFound));
    // The stripe was read from a place that it has left.
    let second = ObjectId { number: 2, ..ID };
    apply(map, begin(second)).unwrap();
    apply(map, commit(second, 1)).unwrap();
    apply(map, commit(second, 2)).unwrap();
    assert_eq!(object_of_stripe(map), None);
}

#[test]
fn marks_never_make_a_stripe_older_and_hardly_younger() {
    let (mut ages, end) = (Ages::default(), 50_000);
    (1..=end).for_each(|time| ages.mark(StripeId(time as u64), time));
    assert_eq!((ages.marks.len(), ages.written(StripeId(end as u64 + 1))), (MARKS_MAX, None));
    for time in 1..=end {
        let written = ages.written(StripeId(time as u64)).unwrap();
        assert!(written >= time && end - written >= (end - time) / 2, "{time} {written}");
    }
}
