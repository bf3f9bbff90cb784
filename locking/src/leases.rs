//! Cache leases on attributes and names. A reply may carry a lease on a file's attributes, on the names that
//! lead to a file, or on the absence of a name.
//!
//! A reader takes a [`Mark`], reads, and calls [`Leases::grant`]. That refuses the lease if a change is in
//! progress or has ended since the mark, because the value read may be stale. A change takes three steps:
//!
//! 1. [`Leases::begin`] blocks new leases, and returns the other holders.
//! 2. The caller sends invalidations, and waits until each lease is returned or has expired.
//! 3. The caller makes the change, and calls [`Leases::end`].
//!
//! A *short* lease expires after one term. A *lasting* lease saves the client from asking again: it is valid
//! for up to the lasting term, while the client's last heartbeat ([`Leases::hear`]) is less than a term old.
//! A change limits it to one more term. Times are on the caller's monotonic clock, in any unit.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::Hash;
use types::{FileId, Leased};

/// The limit on leases. Beyond it, none is granted until others expire.
const LEASES_MAX: usize = 1 << 18;
/// The limit on lasting leases.
const LASTING_MAX: usize = LEASES_MAX / 2;
/// Ended changes that are kept, for reads that began before their end.
const ENDED_MAX: usize = 256;

/// Identifies one grant. A renewal gets a new ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeaseId(pub u64);

/// A change in progress.
#[derive(PartialEq, Eq, Debug)]
pub struct Change {
    of: Vec<Leased>,
}

/// A position in the sequence of ended changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Mark(u64);

/// The kind of a granted lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Granted {
    /// For a term.
    Short,
    /// For up to the lasting term, while the client sends heartbeats.
    Lasting,
}

/// A lease that a change must invalidate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder<C> {
    /// Its holder.
    pub client: C,
    /// The cached item.
    pub what: Leased,
    /// The lease.
    pub lease: LeaseId,
    /// When it expires.
    pub until: u64,
    /// Its short term has passed: the client has not asked for the item within a term.
    pub only_lasts: bool,
}

/// All cache leases that one server has granted.
#[derive(Debug)]
pub struct Leases<C> {
    held: HashMap<Leased, Held<C>>,
    /// Expiry times. Grant order is expiry order, since all terms are equal.
    expiries: VecDeque<(u64, Leased)>,
    /// The same for lasting terms.
    lasting_expiries: VecDeque<(u64, Leased)>,
    term: u64,
    lasting_term: u64,
    /// The time of each client's last heartbeat.
    heartbeats: HashMap<C, u64>,
    next: u64,
    /// How many changes have ended.
    ended: u64,
    /// The last changes that have ended, by their number.
    recent: BTreeMap<u64, Vec<Leased>>,
}

#[derive(Debug)]
struct Held<C> {
    holders: Vec<Lease<C>>,
    changes: u32,
}

#[derive(Clone, Copy, Debug)]
struct Lease<C> {
    client: C,
    id: LeaseId,
    /// The end of the short term.
    until: u64,
    /// The end of the lasting term, which needs heartbeats; 0 if there is none.
    lasts_until: u64,
}

impl<C> Held<C> {
    /// Whether the item has a lease or a change in progress.
    fn is_needed(&self) -> bool {
        self.changes > 0 || !self.holders.is_empty()
    }
}

/// When the client's last heartbeat expires.
fn live_until<C: Eq + Hash>(heartbeats: &HashMap<C, u64>, term: u64, client: C) -> u64 {
    heartbeats.get(&client).map_or(0, |at| at.saturating_add(term))
}

impl<C: Copy + Eq + Hash> Leases<C> {
    /// An empty table. Short leases are valid for `term`, lasting ones for up to `lasting_term`.
    #[must_use]
    pub fn new(term: u64, lasting_term: u64) -> Leases<C> {
        let (held, expiries, lasting_expiries, heartbeats, recent) = Default::default();
        Leases { held, expiries, lasting_expiries, term, lasting_term, heartbeats, next: 0, ended: 0, recent }
    }

    /// Gives later leases numbers from `first` on.
    pub fn number_from(&mut self, first: u64) {
        self.next = self.next.max(first);
    }

    /// Whether there is no lease and no change in progress.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Call before reading an item, and pass the result to [`Leases::grant`].
    #[must_use]
    pub fn mark(&self) -> Mark {
        Mark(self.ended)
    }

    /// Invalidates all marks, so that no earlier read gets a lease.
    pub fn distrust(&mut self) {
        self.recent.clear();
        self.ended += 1;
    }

    /// The items with a lease or a change in progress, of the files that `which` accepts, sorted.
    #[must_use]
    pub fn leased(&self, which: impl Fn(FileId) -> bool) -> Vec<Leased> {
        let mut leased: Vec<Leased> = self.held.keys().filter(|what| which(what.file())).copied().collect();
        leased.sort_unstable();
        leased
    }

    /// How often `what` has changed since `mark`. `None` during a change, or if `mark` is too old.
    #[must_use]
    pub fn changes_since(&self, what: Leased, mark: Mark) -> Option<usize> {
        let is_too_old = self.ended - mark.0 > self.recent.len() as u64;
        let changing = self.held.get(&what).is_some_and(|held| held.changes > 0);
        let changes = || self.recent.range(mark.0..).filter(|(_, of)| of.contains(&what)).count();
        (!is_too_old && !changing).then(changes)
    }

    /// Grants a lease on `what`, unless it may have changed since `mark`. With `lasts`, the lease is lasting
    /// if the client has a current heartbeat and the limit allows.
    pub fn grant(&mut self, now: u64, client: C, what: Leased, mark: Mark, lasts: bool) -> Option<Granted> {
        self.expire(now);
        if self.changes_since(what, mark) != Some(0)
            || self.expiries.len() + self.lasting_expiries.len() >= LEASES_MAX
        {
            return None;
        }
        let lasts = lasts && self.lasting_expiries.len() < LASTING_MAX && self.is_live(now, client);
        Some(self.enter(now, client, what, lasts))
    }

    /// Records a short lease that `client` has from another owner, even while `what` is being changed.
    pub fn carry(&mut self, now: u64, client: C, what: Leased) {
        self.expire(now);
        self.enter(now, client, what, false);
    }

    fn enter(&mut self, now: u64, client: C, what: Leased, lasts: bool) -> Granted {
        let (id, until) = (LeaseId(self.next), now.saturating_add(self.term));
        self.next += 1;
        let mut lease = Lease { client, id, until, lasts_until: 0 };
        if lasts {
            lease.lasts_until = now.saturating_add(self.lasting_term);
            self.lasting_expiries.push_back((lease.lasts_until, what));
        }
        let held = self.held.entry(what).or_insert(Held { holders: Vec::new(), changes: 0 });
        if let Some(before) = held.holders.iter_mut().find(|holder| holder.client == client) {
            // An earlier lasting term stays valid.
            lease.lasts_until = lease.lasts_until.max(before.lasts_until);
            *before = lease;
        } else {
            held.holders.push(lease);
        }
        self.expiries.push_back((until, what));
        if lasts { Granted::Lasting } else { Granted::Short }
    }

    /// Records a heartbeat of a client that has processed all its invalidations. Returns `false` if the
    /// previous heartbeat had expired, and with it the client's lasting leases.
    pub fn hear(&mut self, now: u64, client: C) -> bool {
        let was_live = self.is_live(now, client);
        if !was_live {
            let term = self.term;
            self.heartbeats.retain(|_, at| at.saturating_add(term) > now);
        }
        self.heartbeats.insert(client, now);
        was_live
    }

    fn is_live(&self, now: u64, client: C) -> bool {
        live_until(&self.heartbeats, self.term, client) > now
    }

    /// Whether another client has a lease on `what` that is within its short term.
    pub fn is_held_by_others(&mut self, now: u64, client: C, what: Leased) -> bool {
        self.any(now, what, |lease| lease.client != client && lease.until > now)
    }

    /// Whether another client has any valid lease on `what`.
    pub fn lasts_for_others(&mut self, now: u64, client: C, what: Leased) -> bool {
        self.any(now, what, |lease| lease.client != client)
    }

    /// Whether `client` has a lasting lease on `what`.
    pub fn lasts(&mut self, now: u64, client: C, what: Leased) -> bool {
        self.any(now, what, |lease| lease.client == client && lease.lasts_until > now)
    }

    fn any(&mut self, now: u64, what: Leased, is: impl Fn(&Lease<C>) -> bool) -> bool {
        self.expire(now);
        let Some(held) = self.held.get(&what) else { return false };
        held.holders.iter().any(|lease| is(lease) && self.end_of(lease) > now)
    }

    /// Begins a change of these items by `client`. Returns the valid leases of other clients on them.
    pub fn begin(&mut self, now: u64, client: C, of: Vec<Leased>) -> (Change, Vec<Holder<C>>) {
        self.expire(now);
        let mut holders = Vec::new();
        for &what in &of {
            let held = self.held.entry(what).or_insert(Held { holders: Vec::new(), changes: 0 });
            held.changes += 1;
            for lease in held.holders.iter_mut().filter(|lease| lease.client != client) {
                let is_live = live_until(&self.heartbeats, self.term, lease.client) > now;
                // Heartbeats no longer extend the lease, so the change waits for at most one term.
                let lasts_until =
                    if is_live { lease.lasts_until.min(now.saturating_add(self.term)) } else { 0 };
                let only_lasts = lease.until <= now;
                lease.until = lease.until.max(lasts_until);
                lease.lasts_until = 0;
                if lease.until > now {
                    let (client, lease, until) = (lease.client, lease.id, lease.until);
                    holders.push(Holder { client, what, lease, until, only_lasts });
                }
            }
        }
        (Change { of }, holders)
    }

    /// Ends a change, whether or not it succeeded.
    pub fn end(&mut self, change: Change) {
        for &what in &change.of {
            if let Some(held) = self.held.get_mut(&what) {
                held.changes -= 1;
                self.remove_if_unused(what);
            }
        }
        self.recent.insert(self.ended, change.of);
        self.ended += 1;
        if self.recent.len() > ENDED_MAX {
            self.recent.pop_first();
        }
    }

    /// Drops a lease whose holder has invalidated its cache.
    pub fn give_back(&mut self, what: Leased, lease: LeaseId) {
        if let Some(held) = self.held.get_mut(&what) {
            held.holders.retain(|one| one.id != lease);
            self.remove_if_unused(what);
        }
    }

    /// Drops the leases of a client that has ended.
    pub fn end_client(&mut self, client: C) {
        self.heartbeats.remove(&client);
        self.held.retain(|_, held| {
            held.holders.retain(|lease| lease.client != client);
            held.is_needed()
        });
    }

    /// Whether the lease is valid at `now`.
    pub fn holds(&mut self, now: u64, what: Leased, lease: LeaseId) -> bool {
        self.any(now, what, |one| one.id == lease)
    }

    /// When a lease expires if its client sends no more heartbeats.
    fn end_of(&self, lease: &Lease<C>) -> u64 {
        lease.until.max(lease.lasts_until.min(live_until(&self.heartbeats, self.term, lease.client)))
    }

    fn expire(&mut self, now: u64) {
        for queue in [&mut self.expiries, &mut self.lasting_expiries] {
            while let Some((_, what)) = queue.pop_front_if(|(until, _)| *until <= now) {
                let Some(held) = self.held.get_mut(&what) else { continue };
                held.holders.retain(|lease| lease.until.max(lease.lasts_until) > now);
                if !held.is_needed() {
                    self.held.remove(&what);
                }
            }
        }
    }

    fn remove_if_unused(&mut self, what: Leased) {
        if self.held.get(&what).is_some_and(|held| !held.is_needed()) {
            self.held.remove(&what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::{FsId, InodeId};

    fn file(number: u64) -> Leased {
        Leased::Attributes(FileId { fs: FsId(1), ino: InodeId(number) })
    }

    #[test]
    fn a_change_waits_for_all_other_holders() {
        let mut leases = Leases::new(10, 100);
        let mark = leases.mark();
        assert!(
            leases.grant(0, 'a', file(1), mark, false).is_some()
                && leases.grant(1, 'b', file(1), mark, false).is_some()
        );
        let (change, holders) = leases.begin(2, 'a', vec![file(1), file(2)]);
        assert_eq!(
            holders.iter().map(|holder| (holder.client, holder.until)).collect::<Vec<_>>(),
            [('b', 11)]
        );
        assert!(leases.grant(2, 'c', file(1), mark, false).is_none(), "it is being changed");
        assert!(leases.holds(10, file(1), holders[0].lease));
        assert!(!leases.holds(11, file(1), holders[0].lease), "it has ended");
        leases.end(change);
        assert!(leases.grant(12, 'c', file(1), mark, false).is_none(), "it was read before the change");
        let mark = leases.mark();
        assert!(leases.grant(12, 'c', file(1), mark, false).is_some());
        let (change, holders) = leases.begin(12, 'b', vec![file(1)]);
        leases.give_back(file(1), holders[0].lease);
        assert!(!leases.holds(12, file(1), holders[0].lease));
        leases.end(change);
        assert!(leases.is_empty());
    }

    #[test]
    fn a_lasting_lease_needs_heartbeats() {
        let mut leases = Leases::new(10, 100);
        let mark = leases.mark();
        assert_eq!(leases.grant(0, 'a', file(1), mark, true), Some(Granted::Short), "nobody has heard of it");
        assert!(!leases.hear(0, 'a'));
        for number in 1..=3 {
            assert_eq!(leases.grant(1, 'a', file(number), mark, true), Some(Granted::Lasting));
        }
        for now in [9, 18, 27] {
            assert!(leases.hear(now, 'a'));
        }
        assert!(leases.lasts(30, 'a', file(1)));
        assert!(leases.grant(30, 'a', file(1), mark, false).is_some(), "a short one takes nothing away");
        let (change, holders) = leases.begin(36, 'b', vec![file(1)]);
        assert!(leases.hear(36, 'a'));
        assert_eq!(holders.iter().map(|holder| holder.until).collect::<Vec<_>>(), [46]);
        assert!(leases.hear(45, 'a') && leases.holds(45, file(1), holders[0].lease));
        assert!(!leases.holds(46, file(1), holders[0].lease), "who changes it waits no longer");
        leases.end(change);
        assert!(leases.lasts(54, 'a', file(2)) && leases.lasts_for_others(54, 'b', file(2)));
        assert!(!leases.is_held_by_others(54, 'b', file(2)), "it is only remembered");
        assert!(!leases.lasts_for_others(55, 'b', file(2)));
        assert!(leases.begin(55, 'b', vec![file(2)]).1.is_empty());
        assert!(!leases.hear(55, 'a'));
        for now in (60..=100).step_by(5) {
            assert!(leases.hear(now, 'a') && leases.lasts(now, 'a', file(3)));
        }
        assert!(!leases.lasts(101, 'a', file(3)), "it has come to its end");
    }

    #[test]
    fn no_change_waits_for_a_client_that_has_ended() {
        let mut leases = Leases::new(10, 100);
        let mark = leases.mark();
        assert!(
            leases.grant(0, 'a', file(1), mark, false).is_some()
                && leases.grant(0, 'a', file(2), mark, false).is_some()
        );
        assert!(leases.grant(0, 'b', file(2), mark, false).is_some());
        leases.end_client('a');
        assert_eq!(leases.leased(|_| true), [file(2)]);
        let (change, holders) = leases.begin(1, 'c', vec![file(1), file(2)]);
        assert_eq!(holders.iter().map(|holder| holder.client).collect::<Vec<_>>(), ['b']);
        leases.end_client('b');
        assert!(!leases.holds(1, file(2), holders[0].lease));
        leases.end(change);
        assert!(leases.is_empty());
    }

    #[test]
    fn an_invalidated_mark_gets_no_lease() {
        let mut leases = Leases::new(10, 100);
        let before = leases.mark();
        assert!(
            leases.grant(0, 'a', file(2), before, false).is_some()
                && leases.grant(0, 'a', file(1), before, false).is_some()
        );
        leases.distrust();
        assert!(leases.grant(1, 'b', file(3), before, false).is_none(), "it was read before");
        assert_eq!(leases.leased(|_| true), [file(1), file(2)], "those who were told have to give them back");
        assert_eq!(leases.leased(|one| one == file(2).file()), [file(2)]);
        let mark = leases.mark();
        assert!(leases.grant(1, 'b', file(3), mark, false).is_some());
        let (change, _) = leases.begin(1, 'c', vec![file(3)]);
        leases.end(change);
        assert!(
            leases.grant(1, 'b', file(3), mark, false).is_none()
                && leases.grant(1, 'b', file(4), before, false).is_none()
        );
    }

    #[test]
    fn names_and_attributes_have_separate_leases() {
        let mut leases = Leases::new(10, 100);
        let (attributes, mark) = (file(1), leases.mark());
        let names = Leased::Names(attributes.file());
        assert!(
            leases.grant(0, 'a', attributes, mark, false).is_some()
                && leases.grant(0, 'a', names, mark, false).is_some()
        );
        let (change, holders) = leases.begin(1, 'b', vec![attributes]);
        assert_eq!(holders.iter().map(|holder| holder.what).collect::<Vec<_>>(), [attributes]);
        leases.give_back(attributes, holders[0].lease);
        leases.end(change);
        let (_, holders) = leases.begin(2, 'b', vec![attributes, names]);
        assert_eq!(holders.iter().map(|holder| holder.what).collect::<Vec<_>>(), [names]);
        assert_eq!(leases.leased(|_| true), [attributes, names]);
    }

    #[test]
    fn a_create_invalidates_negative_entries() {
        let mut leases = Leases::new(10, 100);
        let (dir, mark) = (file(1).file(), leases.mark());
        let [one, other] = [1, 2].map(|name| Leased::Missing(dir, name));
        assert!(
            leases.grant(0, 'a', one, mark, false).is_some()
                && leases.grant(0, 'b', other, mark, false).is_some()
        );
        let (change, holders) = leases.begin(1, 'c', vec![Leased::Attributes(dir), one]);
        assert_eq!(
            holders.iter().map(|holder| (holder.client, holder.what)).collect::<Vec<_>>(),
            [('a', one)]
        );
        assert!(
            leases.grant(1, 'b', one, mark, false).is_none()
                && leases.grant(1, 'b', other, mark, false).is_some()
        );
        leases.end(change);
        assert_eq!(leases.leased(|file| file == dir), [one, other]);
    }

    proptest! {
        /// No cached entry or negative entry is stale, if a create or remove invalidates only that item.
        #[test]
        fn cached_entries_are_never_stale(
            steps in proptest::collection::vec((0..4u8, 0..3u8, 0..2usize), 1..200),
        ) {
            let mut leases = Leases::new(7, 100);
            let (dir, mut now, mut made) = (file(1).file(), 0, 10);
            let mut names = [None; 2];
            let what = |name: usize, leads: Option<u64>| match leads {
                Some(number) => Leased::Names(file(number).file()),
                None => Leased::Missing(dir, name as u64),
            };
            let (mut reads, mut changes) = (Vec::new(), Vec::new());
            let mut trusted = HashMap::<(u8, usize), (Option<u64>, u64)>::new();
            for (step, client, name) in steps {
                match step {
                    0 => reads.push((client, name, leases.mark(), names[name])),
                    1 => if let Some((client, name, mark, leads)) = reads.pop()
                        && leases.grant(now, client, what(name, leads), mark, false).is_some()
                    {
                        trusted.insert((client, name), (leads, now + 7));
                    },
                    2 => {
                        let (change, holders) = leases.begin(now, client, vec![what(name, names[name])]);
                        changes.push((change, holders, client, name, names[name]));
                    }
                    _ => if let Some((change, holders, client, name, leads)) = changes.pop() {
                        for holder in holders {
                            trusted.retain(|(other, at), (leads, _)| {
                                (*other, what(*at, *leads)) != (holder.client, holder.what)
                            });
                            leases.give_back(holder.what, holder.lease);
                        }
                        // Another client may have changed the name first.
                        if names[name] == leads {
                            trusted.remove(&(client, name));
                            made += 1;
                            names[name] = if leads.is_none() { Some(made) } else { None };
                        }
                        leases.end(change);
                    },
                }
                now += u64::from(step == 0);
                for ((_, name), (leads, until)) in &trusted {
                    prop_assert!(*until <= now || *leads == names[*name]);
                }
            }
        }

        /// A client with a valid lease has the newest value.
        #[test]
        fn short_leases_are_never_stale(steps in proptest::collection::vec((0..5u8, 0..3u8, 0..3u64), 1..200)) {
            let mut numbers = Numbers::new(Granted::Short);
            for (what, client, number) in steps {
                numbers.step(what, client, number);
                for ((_, number), (value, until)) in &numbers.trusted {
                    prop_assert!(*until <= numbers.now || *value == numbers.values[*number as usize]);
                }
            }
        }

        /// The same for lasting leases. A client processes its invalidations before each heartbeat.
        #[test]
        fn lasting_leases_are_never_stale(steps in proptest::collection::vec((0..6u8, 0..3u8, 0..3u64), 1..300)) {
            let (mut numbers, mut heard) = (Numbers::new(Granted::Lasting), HashMap::new());
            for (what, client, number) in steps {
                let now = numbers.now;
                match what {
                    4 if numbers.is_told(client) => {}
                    4 if numbers.leases.hear(now, client) => drop(heard.insert(client, now)),
                    4 => numbers.trusted.retain(|(one, _), _| *one != client),
                    _ => numbers.step(what, client, number),
                }
                for ((client, number), (value, until)) in &numbers.trusted {
                    let until = heard.get(client).map_or(0, |heard| (heard + 2).min(*until));
                    prop_assert!(until <= numbers.now || *value == numbers.values[*number as usize]);
                }
            }
        }
    }

    /// A model in which each file is one number, with the clients' caches.
    struct Numbers {
        leases: Leases<u8>,
        /// Clients cache only under leases of this kind.
        granted: Granted,
        values: [u64; 3],
        now: u64,
        /// Reads and changes under way.
        reads: Vec<(u8, u64, Mark, u64)>,
        changes: Vec<(Change, Vec<Holder<u8>>, u8, u64)>,
        /// Value and end.
        trusted: HashMap<(u8, u64), (u64, u64)>,
    }

    impl Numbers {
        fn new(granted: Granted) -> Numbers {
            let (values, now, reads, changes, trusted) = Default::default();
            Numbers { leases: Leases::new(7, 30), granted, values, now, reads, changes, trusted }
        }

        /// Whether a change in progress has an invalidation for the client.
        fn is_told(&self, client: u8) -> bool {
            self.changes.iter().any(|(_, holders, ..)| holders.iter().any(|one| one.client == client))
        }

        fn step(&mut self, what: u8, client: u8, number: u64) {
            match what {
                0 => self.reads.push((client, number, self.leases.mark(), self.values[number as usize])),
                1 => self.answer(),
                2 => {
                    let (change, holders) = self.leases.begin(self.now, client, vec![file(number)]);
                    self.changes.push((change, holders, client, number));
                }
                3 => self.change(),
                _ => self.now += 1,
            }
        }

        fn answer(&mut self) {
            let Some((client, number, mark, value)) = self.reads.pop() else { return };
            let (lasts, term) = match self.granted {
                Granted::Short => (false, 7),
                Granted::Lasting => (number != 0, 30),
            };
            if self.leases.grant(self.now, client, file(number), mark, lasts) == Some(self.granted) {
                self.trusted.insert((client, number), (value, self.now + term));
            }
        }

        fn change(&mut self) {
            let Some((change, holders, client, number)) = self.changes.pop() else { return };
            for holder in holders {
                if self.leases.holds(self.now, holder.what, holder.lease) {
                    self.trusted.remove(&(holder.client, number));
                    self.leases.give_back(holder.what, holder.lease);
                }
            }
            // Its own kernel knows of its own changes.
            self.trusted.remove(&(client, number));
            self.values[number as usize] += 1;
            self.leases.end(change);
        }
    }
}
