//! Oplocks and leases under random opens, closes, accesses, acknowledgements and silence.
//!
//! Holders know only what grants and breaks have told them. A waiting request asks again only when the machine says
//! so, or at the deadline that it was given.

use locking::*;
use proptest::prelude::*;
use std::collections::HashMap;

const HEAD: Client = Client(1);
const NFS: Client = Client(2);

#[derive(Clone, Debug)]
enum Wish {
    Handle(HandleMode, bool, CacheRequest),
    ForeignOpen { writes: bool },
    Access(CacheConflict),
}

#[derive(Clone, Debug)]
enum Step {
    Ask(Wish),
    Close(usize),
    /// One of the holders that were told to give something up keeps at most this.
    Acknowledge(usize, u8),
    Sleep(u64),
}

struct Waiter {
    wish: Wish,
    id: u64,
    until: u64,
}

#[derive(Default)]
struct World {
    locks: Locks,
    now: u64,
    next: u64,
    opens: Vec<(OpenKey, Option<CacheKey>)>,
    foreign: HashMap<OpenKey, bool>,
    /// What each holder believes that it may cache, and its break with the time that it began.
    holders: HashMap<CacheKey, (Caching, Option<(Caching, u64)>)>,
    waiters: Vec<Waiter>,
}

impl World {
    /// Runs a wish, or returns the time until which it waits.
    fn attempt(&mut self, wish: &Wish, id: u64, has_waited: bool) -> Option<u64> {
        let open = OpenKey(id);
        match *wish {
            Wish::Access(conflict) => return self.locks.break_caching(conflict, self.now),
            Wish::ForeignOpen { writes } => {
                let conflict = if writes { CacheConflict::Change } else { CacheConflict::Read };
                if let Some(until) = self.locks.break_caching(conflict, self.now) {
                    return Some(until);
                }
                let access = if writes { ShareAccess::BOTH } else { ShareAccess::READ };
                let share = Share { client: NFS, access, deny: ShareAccess::NONE };
                if self.locks.apply(Event::Open { open, share }, &mut Waits::new()).answer == Answer::Granted
                {
                    self.opens.push((open, None));
                    self.foreign.insert(open, writes);
                }
            }
            Wish::Handle(mode, deletes, mut request) => {
                request.has_waited = has_waited;
                request.key = request.key.map(|key| if key.is_oplock() { CacheKey::Oplock(id) } else { key });
                let handle = Handle { id, mode, delete_on_close: deletes.then(types::Cred::root) };
                if let Some(until) = self.locks.break_for_handle(HEAD, &handle, &request, self.now) {
                    return Some(until);
                }
                if self.locks.open_handle(open, HEAD, handle, None, &[]).is_ok() {
                    self.locks.grant_caching(open, request);
                    self.opens.push((open, request.key));
                    if let Some((key, state)) = request.key.zip(self.locks.caching(open)) {
                        self.holders.entry(key).or_default().0 = state.caching;
                    }
                }
            }
        }
        None
    }

    /// Delivers breaks and wakes waiters until nothing more happens.
    fn settle(&mut self) {
        loop {
            let (breaks, has_yielded) = self.locks.take_breaks();
            for (_, sent) in breaks {
                let holder = self.holders.get_mut(&sent.key).unwrap();
                assert!(sent.to.is_within(sent.from) && sent.to != sent.from, "{sent:?}");
                *holder = match sent.from.needs_acknowledgement() {
                    true => (sent.from, Some((sent.to, holder.1.map_or(self.now, |(_, since)| since)))),
                    false => (sent.to, None),
                };
            }
            let now = self.now;
            let woken: Vec<Waiter> =
                self.waiters.extract_if(.., |it| has_yielded || it.until <= now).collect();
            if woken.is_empty() {
                return;
            }
            for waiter in woken {
                self.ask(waiter.wish, waiter.id, true);
            }
        }
    }

    fn ask(&mut self, wish: Wish, id: u64, has_waited: bool) {
        if let Some(until) = self.attempt(&wish, id, has_waited) {
            assert!(self.now < until && until <= self.now + BREAK_TIMEOUT_MS);
            self.waiters.push(Waiter { wish, id, until });
        }
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Ask(wish) => {
                self.next += 1;
                self.ask(wish, self.next, false);
            }
            Step::Close(index) if !self.opens.is_empty() => {
                let (open, _) = self.opens.remove(index % self.opens.len());
                self.locks.apply(Event::Close { open }, &mut Waits::new());
                self.foreign.remove(&open);
                self.holders.retain(|key, _| self.opens.iter().any(|(_, own)| *own == Some(*key)));
            }
            Step::Acknowledge(index, kept) if !self.opens.is_empty() => {
                let (open, key) = self.opens[index % self.opens.len()];
                if let Some(holder) = key.and_then(|key| self.holders.get_mut(&key))
                    && let Some((to, _)) = holder.1
                {
                    holder.0 = to.and(Caching(kept)).without(Caching::NONE);
                    self.locks.use_handle(open, HandleOp::Acknowledge(holder.0), &mut Waits::new()).unwrap();
                    // A further step of the break keeps its deadline.
                    holder.1 = holder.1.filter(|_| self.locks.caching(open).unwrap().is_breaking);
                }
            }
            Step::Sleep(time) => {
                self.now += time;
                // A holder that is past its deadline has forfeited its lease.
                for holder in self.holders.values_mut() {
                    if holder.1.is_some_and(|(_, since)| since + BREAK_TIMEOUT_MS <= self.now) {
                        *holder = (Caching::NONE, None);
                    }
                }
            }
            Step::Close(_) | Step::Acknowledge(..) => {}
        }
        self.settle();
    }

    fn check(&self) {
        for (key, (caching, _)) in self.holders.iter().filter(|(_, holder)| holder.0 != Caching::NONE) {
            assert!(caching.has(Caching::READ));
            assert!(!self.foreign.values().any(|writes| *writes), "{caching} beside a foreign writer");
            if caching.has(Caching::WRITE) {
                assert!(self.foreign.is_empty(), "{caching} beside a foreign open");
                let mut others = self.holders.iter().filter(|(other, _)| *other != key);
                assert!(others.all(|(_, other)| other.0 == Caching::NONE), "{:?}", self.holders);
            }
        }
        // No lost wake-up: a request that still waits would have to if it asked now.
        for waiter in &self.waiters {
            let mut copy = World { locks: self.locks.clone(), now: self.now, ..World::default() };
            let is_in_break = self.holders.values().any(|holder| holder.1.is_some());
            assert!(is_in_break, "{:?} waits for no break", waiter.wish);
            // An open whose conflict of share modes has changed is woken by the end of the break, like on Windows.
            if !matches!(waiter.wish, Wish::Handle(..)) {
                assert!(
                    copy.attempt(&waiter.wish, waiter.id, true).is_some(),
                    "{:?} was not woken",
                    waiter.wish
                );
            }
        }
    }
}

fn rights() -> impl Strategy<Value = Rights> {
    any::<[bool; 3]>().prop_map(|[read, write, delete]| Rights { read, write, delete })
}

fn wish() -> impl Strategy<Value = Wish> {
    let lease = (0..3_u128).prop_map(|key| Some(CacheKey::Lease { client: 1, key }));
    let key = prop_oneof![1 => Just(None), 1 => Just(Some(CacheKey::Oplock(0))), 4 => lease];
    let intents = vec![OpenIntent::Attributes, OpenIntent::Data, OpenIntent::Data, OpenIntent::Overwrite];
    let wanted = prop::sample::select(vec![0, 1, 2, 3, 5, 7, 7, 7]);
    let deny = prop_oneof![4 => Just(Rights::NONE), 1 => rights()];
    let handle = (rights(), deny, prop::bool::weighted(0.1), key, wanted, prop::sample::select(intents));
    let handle = handle.prop_map(|(access, deny, deletes, key, wanted, intent)| {
        let mode = if intent == OpenIntent::Attributes {
            HandleMode::default()
        } else {
            HandleMode { access, deny }
        };
        Wish::Handle(
            mode,
            deletes,
            CacheRequest { key, wanted: Caching(wanted), intent, ..CacheRequest::default() },
        )
    });
    let accesses = [CacheConflict::Stat, CacheConflict::Read, CacheConflict::Change];
    let accesses = [&accesses[..], &[CacheConflict::Write(None), CacheConflict::Unlink(None)]].concat();
    prop_oneof![
        6 => handle,
        1 => any::<bool>().prop_map(|writes| Wish::ForeignOpen { writes }),
        2 => prop::sample::select(accesses).prop_map(Wish::Access),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => wish().prop_map(Step::Ask),
        3 => any::<usize>().prop_map(Step::Close),
        3 => (any::<usize>(), prop_oneof![Just(7), 0..8_u8]).prop_map(|(at, kept)| Step::Acknowledge(at, kept)),
        1 => (0..BREAK_TIMEOUT_MS).prop_map(Step::Sleep),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn grants_are_compatible_and_every_wait_ends(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = World::default();
        for step in steps {
            world.run(step);
            world.check();
        }
        // Silent holders delay a request by one deadline each; a request that goes on may become one.
        for _ in 0..=world.waiters.len() {
            world.run(Step::Sleep(BREAK_TIMEOUT_MS));
            world.check();
        }
        prop_assert!(world.waiters.is_empty());
        while !world.opens.is_empty() {
            world.run(Step::Close(0));
        }
        prop_assert!(world.locks.is_empty() && !world.locks.is_cached());
    }
}

#[test]
fn a_silent_holder_delays_only_what_conflicts_and_only_until_its_deadline() {
    let mut world = World::default();
    let key = Some(CacheKey::Lease { client: 1, key: 1 });
    let mode = HandleMode { access: Rights { read: true, ..Rights::NONE }, deny: Rights::NONE };
    let request =
        CacheRequest { key, wanted: Caching::READ.with(Caching::HANDLE), ..CacheRequest::default() };
    world.run(Step::Ask(Wish::Handle(mode, false, request)));
    world.run(Step::Ask(Wish::Access(CacheConflict::Change)));
    world.run(Step::Ask(Wish::ForeignOpen { writes: false }));
    world.run(Step::Ask(Wish::Handle(mode, false, CacheRequest::default())));
    world.run(Step::Sleep(BREAK_TIMEOUT_MS - 1));
    assert_eq!((world.waiters.len(), world.opens.len()), (1, 3));
    world.run(Step::Sleep(1));
    assert!(world.waiters.is_empty() && !world.locks.is_cached());
}
