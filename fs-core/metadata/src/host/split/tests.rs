//! Splits under writes and transactions, with a restart of both shards after every step.

use super::*;
use crate::sim::MemoryShard;
use crate::transaction::{Age, Answer, DigestKey, Prepare, Record, TxId};
use crate::{Course, ShardSet, ShardSetConfig};
use env::{Random, SeededRandom};
use std::collections::BTreeMap;
use types::ShardId;

const PARENT: ShardId = ShardId(1);
const CHILD: ShardId = ShardId(17);
const AT: Slot = Slot(0x1800);
const LAST: Slot = Slot(0x1fff);
const SHARED: [u8; 3] = [0x10, 0, 0];
const PREPARED: [u8; 3] = [0x1c, 0, 99];
const TX: TxId = TxId { executor: 9, epoch: 1, number: 1 };

/// A command is a key of three bytes and its value, or none to delete it. The reply is the shared key's earlier value.
struct Setter;

impl Machine for Setter {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        let shared = map.get(&SHARED)?.unwrap_or_default();
        write(map, &command[..3], (command.len() > 3).then(|| command.slice(3..)));
        Ok(shared)
    }

    fn is_shared(&self, key: &[u8]) -> bool {
        key == SHARED
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// The child misses the journal's entries from just before the cut.
    SkipJournal,
    /// The child does not wait for the parent's prepared transactions.
    IgnorePrepared,
}

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

struct Fixture {
    parent: MemoryShard,
    child: MemoryShard,
    model: Pairs,
    random: SeededRandom,
}

fn shard(id: ShardId, slots: SlotTable) -> MemoryShard {
    MemoryShard::new(id, Arc::new(slots), Arc::new(Setter)).unwrap()
}

fn phase(shard: &MemoryShard) -> Option<Phase> {
    State::read(&*shard.stored()).unwrap().map(|state| state.phase)
}

fn log(shard: &MemoryShard, step: &Step) {
    shard.apply(&step.command()).unwrap();
    shard.restart().unwrap();
}

fn set(shard: &MemoryShard, key: &[u8], value: &[u8]) -> Result<Bytes, MetadataError> {
    shard.apply(&Command::of_machine([key, value].concat().into()))
}

fn pairs(shard: &MemoryShard) -> Pairs {
    let mut pairs = Pairs::new();
    OfMachine(&*shard.stored())
        .scan(&[], &[0xff], &mut |key, value| pairs.insert(key.to_vec(), value.to_vec()).is_none())
        .unwrap();
    pairs
}

impl Fixture {
    fn new(seed: u64) -> Fixture {
        let (parent, child) =
            (shard(PARENT, SlotTable::even(16).unwrap()), shard(CHILD, SlotTable::single(CHILD)));
        let mut fixture = Fixture { parent, child, model: Pairs::new(), random: SeededRandom::new(seed) };
        fixture.change(40);
        log(&fixture.parent, &Step::Begin { attempt: 7, at: AT });
        fixture
    }

    fn change(&mut self, count: usize) {
        for _ in 0..count {
            let key = vec![0x10 + 4 * self.random.below(4) as u8, 0, self.random.below(6) as u8];
            let value = vec![self.random.next() as u8; self.random.below(3) as usize];
            set(&self.parent, &key, &value).unwrap();
            self.model.insert(key, value);
        }
        self.model.retain(|_, value| !value.is_empty());
    }

    fn tell(&self, record: &Record) -> Answer {
        Answer::decode(&self.parent.apply(&Command::of_transaction(record).unwrap()).unwrap()).unwrap()
    }

    fn pull(&self, attempt: Option<u64>, bug: Option<Bug>) -> Rest {
        let mut cursor =
            if let Some(Phase::Receiving(cursor)) = phase(&self.child) { cursor } else { Cursor::default() };
        log(&self.parent, &Step::Trim { attempt: 7, before: cursor.journal });
        if bug == Some(Bug::SkipJournal) {
            cursor.journal = u64::MAX;
        }
        let mut page =
            Pull { at: AT, attempt, cursor }.page(&Setter, &*self.parent.stored()).unwrap().unwrap();
        if bug == Some(Bug::IgnorePrepared) && page.rest == Rest::CaughtUp {
            page.rest = Rest::Complete;
        }
        let rest = page.rest;
        log(&self.child, &Step::Import(AT, LAST, page));
        rest
    }

    fn purge(&self) {
        while phase(&self.parent) != Some(Phase::Whole) {
            log(&self.parent, &Step::Purge);
        }
        self.parent.stored().scan(b"\0j", b"\0k", &mut |_, _| panic!("the journal is left")).unwrap();
    }

    /// Cuts after `pages` pages. Returns whether each shard then has exactly its keys.
    fn split(&mut self, pages: u64, bug: Option<Bug>) -> bool {
        for _ in 0..pages {
            assert_ne!(self.pull(Some(7), None), Rest::Complete);
            self.change(3);
        }
        let prepare = Prepare {
            tx: TX,
            age: Age { born: 1, executor: 9, number: 1 },
            round: 0,
            coordinator: ShardId(0),
            digest_key: DigestKey([2; 16]),
            gets: Vec::new(),
            ranges: Vec::new(),
            writes: vec![(PREPARED.to_vec().into(), Some(vec![1].into()))],
        };
        assert!(matches!(self.tell(&Record::Prepare(prepare)), Answer::Prepared));
        log(&self.parent, &Step::Cut(Slot(AT.0 - 1)));
        assert!(matches!(
            set(&self.parent, &[0x18, 0, 1], &[1]),
            Err(MetadataError::Refused(Refused::Elsewhere))
        ));
        while self.pull(None, bug) == Rest::More {}
        self.tell(&Record::Finish { tx: TX, commit: true, floor: 0 });
        self.model.insert(PREPARED.to_vec(), vec![1]);
        while phase(&self.child) != Some(Phase::Whole) {
            self.pull(None, bug);
        }
        self.purge();
        let (mut lower, mut upper) = (self.model.clone(), self.model.clone());
        lower.retain(|key, _| slot_of(key) < AT);
        upper.retain(|key, _| slot_of(key) >= AT || key[..] == SHARED);
        (pairs(&self.parent), pairs(&self.child)) == (lower, upper)
    }
}

#[test]
fn each_key_ends_in_its_shard_whenever_the_cut_comes() {
    for seed in 0..200 {
        assert!(Fixture::new(seed).split(seed % 20, None), "seed {seed}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::SkipJournal, Bug::IgnorePrepared] {
        assert!(!Fixture::new(1).split(10, Some(bug)));
    }
}

#[test]
fn a_split_that_is_given_up_loses_nothing_and_its_child_disturbs_no_later_one() {
    let mut fixture = Fixture::new(1);
    fixture.change(20);
    fixture.purge();
    assert_eq!(pairs(&fixture.parent), fixture.model);
    log(&fixture.parent, &Step::Begin { attempt: 8, at: AT });
    fixture.change(20);
    let before = State::read(&*fixture.parent.stored()).unwrap();
    log(&fixture.parent, &Step::Trim { attempt: 7, before: u64::MAX });
    assert_eq!(State::read(&*fixture.parent.stored()).unwrap(), before);
    for attempt in [Some(7), None] {
        let pull = Pull { at: AT, attempt, cursor: Cursor::default() };
        assert_eq!(pull.page(&Setter, &*fixture.parent.stored()).unwrap(), None);
    }
}

#[tokio::test]
async fn a_shared_key_is_read_locally_and_written_in_both_shards() {
    let (mut fixture, mut slots) = (Fixture::new(1), SlotTable::even(16).unwrap());
    assert!(fixture.split(5, None));
    let mut members: BTreeMap<_, _> =
        slots.shards().into_iter().map(|id| (id, shard(id, slots.clone()))).collect();
    members.extend([(PARENT, fixture.parent.clone()), (CHILD, fixture.child.clone())]);
    slots.split(AT, CHILD);
    let (slots, machine, clock) = (Arc::new(slots), Arc::new(Setter), Arc::new(env::SystemClock::new()));
    let config = ShardSetConfig { slots, members, machine, executor: 1, epoch: 1, clock };
    let shards = ShardSet::open(config, &SeededRandom::new(1)).await.unwrap();
    for (value, home) in [(1, Slot(0)), (2, Slot(0x1000)), (3, AT)] {
        shards.submit(home, [&SHARED[..], &[value]].concat().into(), Course::Home).await.unwrap();
        shards.finish().await;
        assert_eq!(set(&fixture.parent, &[0x11, 0, 1], &[]).unwrap()[..], [value]);
        assert_eq!(set(&fixture.child, &[0x19, 0, 1], &[]).unwrap()[..], [value]);
    }
}

#[test]
fn the_stored_bytes_are_frozen() {
    let cursor = Cursor { journal: 5, key: vec![6].into() };
    let page = Page { writes: vec![(vec![7].into(), None)], next: cursor.clone(), rest: Rest::Complete };
    let steps = [
        Step::Begin { attempt: 7, at: Slot(8) },
        Step::Trim { attempt: 7, before: 9 },
        Step::Cut(Slot(7)),
        Step::Purge,
        Step::Import(Slot(8), Slot(9), page),
    ];
    assert_eq!(encode(&steps)[..], [1, 0, 7, 8, 1, 7, 9, 2, 7, 3, 4, 8, 9, 1, 1, 7, 0, 5, 1, 6, 2]);
    let phases = [
        Phase::Sending { attempt: 7, at: Slot(8) },
        Phase::Cut,
        Phase::Purging(vec![6].into()),
        Phase::Receiving(cursor),
    ];
    assert_eq!(encode(&phases)[..], [1, 1, 7, 8, 2, 3, 1, 6, 4, 5, 1, 6]);
    let state = State { first: Slot(2), last: Slot(3), journal: 4..5, phase: Phase::Whole };
    assert_eq!(encode(&state)[..], [1, 2, 3, 4, 5, 0]);
}
