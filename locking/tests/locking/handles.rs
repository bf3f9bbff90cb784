//! Handles beside advisory locks, repeated requests, and reclaims.

use locking::limits::HANDLE_LOCKS_MAX;
use locking::*;
use types::{ByteRange, Cred, FileId, FsError, FsId, Name};

const DIR: FileId = FileId::root(FsId(1));

fn name(text: &'static str, version: u64) -> OpenName {
    let entry =
        EntryPath { ancestors: vec![], prefix: String::new(), dir: DIR, name: Name::new(text).unwrap() };
    OpenName { id: 1, version, entry, deleter: None }
}

/// Handle, open and client all have the number `id`.
fn open(locks: &mut Locks, id: u64, name: OpenName, delete_on_close: Option<Cred>) {
    let handle = Handle { id, mode: HandleMode::default(), delete_on_close };
    locks.open_handle(OpenKey(id), Client(id.into()), handle, Some(name), &[]).unwrap();
}

fn apply(locks: &mut Locks, id: u64, op: HandleOp) -> Result<HandleState, FsError> {
    locks.use_handle(OpenKey(id), op, &mut Waits::new()).map(|(state, _)| state)
}

fn exclusive(offset: u64) -> HandleLock {
    HandleLock { id: offset, offset, length: 1, exclusive: true }
}

#[test]
fn a_handles_lock_of_the_whole_file_and_flock_exclude_each_other() {
    let (mut locks, mut waits) = (Locks::new(), Waits::new());
    let whole = HandleLock { id: 7, offset: 0, length: 1 << 63, exclusive: true };
    open(&mut locks, 1, name("a", 0), None);
    apply(&mut locks, 1, HandleOp::Lock(vec![whole])).unwrap();
    let owner = Owner { client: Client(9), owner: 0 };
    let request = Request::new(owner, Space::Flock, ByteRange::new(0, 1), LockMode::Shared);
    assert_eq!(
        locks.apply(Event::Lock { request, wait: Some(WaitId(1)) }, &mut waits).answer,
        Answer::Waiting
    );
    let (_, woken) = locks.use_handle(OpenKey(1), HandleOp::Unlock(vec![7]), &mut waits).unwrap();
    assert_eq!(woken, [(WaitId(1), Answer::Granted)]);
    assert_eq!(apply(&mut locks, 1, HandleOp::Lock(vec![whole])), Err(FsError::LockConflict));
    apply(&mut locks, 1, HandleOp::Lock(vec![HandleLock { exclusive: false, ..whole }])).unwrap();
}

#[test]
fn an_advisory_waiter_is_granted_when_the_handle_ends() {
    let (mut locks, mut waits) = (Locks::new(), Waits::new());
    open(&mut locks, 1, name("a", 0), None);
    apply(&mut locks, 1, HandleOp::Lock(vec![exclusive(5)])).unwrap();
    assert!(locks.others(Client(9)).locks);
    let owner = Owner { client: Client(9), owner: 0 };
    let request = Request::new(owner, Space::Range, ByteRange::new(0, 10), LockMode::Shared);
    assert_eq!(locks.test(&Request { space: Space::Flock, ..request }), None);
    assert_eq!(
        locks.apply(Event::Lock { request, wait: Some(WaitId(1)) }, &mut waits).answer,
        Answer::Waiting
    );
    let woken = locks.apply(Event::ReleaseClient { client: Client(1) }, &mut waits).woken;
    assert_eq!(woken, [(WaitId(1), Answer::Granted)]);
    open(&mut locks, 2, name("a", 0), None);
    assert_eq!(apply(&mut locks, 2, HandleOp::Lock(vec![exclusive(9)])), Err(FsError::LockConflict));
}

#[test]
fn locks_are_taken_once_and_all_or_none_up_to_the_limit() {
    let mut locks = Locks::new();
    open(&mut locks, 1, name("a", 0), None);
    open(&mut locks, 2, name("a", 0), None);
    apply(&mut locks, 1, HandleOp::Lock(vec![exclusive(5)])).unwrap();
    let before = locks.clone();
    apply(&mut locks, 1, HandleOp::Lock(vec![exclusive(5)])).unwrap();
    let overlapping = HandleOp::Lock(vec![exclusive(4), exclusive(5)]);
    assert_eq!(apply(&mut locks, 2, overlapping), Err(FsError::LockConflict));
    let too_many = HandleOp::Lock((10..).take(HANDLE_LOCKS_MAX).map(exclusive).collect());
    assert_eq!(apply(&mut locks, 2, too_many), Err(FsError::QuotaExceeded));
    assert_eq!(locks, before);
}

#[test]
fn the_newest_copy_of_a_reclaimed_name_wins_in_either_order() {
    let newest = OpenName { deleter: Some(Cred::root()), ..name("new", 2) };
    for order in [[name("old", 0), newest.clone()], [newest.clone(), name("old", 0)]] {
        let mut locks = Locks::new();
        (1..).zip(order).for_each(|(id, name)| open(&mut locks, id, name, None));
        assert_eq!([1, 2].map(|id| locks.handle_name(OpenKey(id))), [Some(&newest); 2]);
    }
}

#[test]
fn the_delete_of_an_ended_client_falls_to_the_last_handle() {
    let (mut locks, entry) = (Locks::new(), Name::new("a").unwrap());
    open(&mut locks, 1, name("a", 0), Some(Cred::root()));
    open(&mut locks, 2, name("a", 0), None);
    locks.apply(Event::ReleaseClient { client: Client(1) }, &mut Waits::new());
    assert_eq!(locks.check_name(DIR, &entry), Err(FsError::Busy));
    for _repeat in 0..2 {
        assert!(apply(&mut locks, 2, HandleOp::Close).unwrap().must_delete);
        assert_eq!(locks.check_name(DIR, &entry), Err(FsError::Delay));
    }
    assert!(!apply(&mut locks, 2, HandleOp::Forget).unwrap().must_delete);
    assert_eq!(locks, Locks::new());
}

mod caching;
