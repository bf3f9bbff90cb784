//! What the clients of a simulation have seen, and the checks on it.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Violation {
    /// An acknowledged command is not at its place in the journal.
    Lost,
    /// A command is in the journal twice.
    Repeated,
    /// A read under the lease missed something that was acknowledged or read before it began.
    StaleRead,
    /// A tenure had its lease after a later one began.
    TwoLeases,
    /// A command took effect after a later tenure began, or was accepted after its own had ended.
    Unfenced,
    /// Two voters' stores differ at the end.
    Diverged,
    /// A voter stopped or did not open, although its drive works.
    Stopped,
    /// The cluster did not recover after the faults ended.
    Stuck,
}

#[derive(Default, PartialEq, Eq, Debug)]
struct ShardHistory {
    /// The acknowledged value at each position.
    acknowledged: BTreeMap<u64, u64>,
    /// The greatest length that was acknowledged or read under a lease.
    length: u64,
    /// Each tenure that has had the shard, with the journal's length at its beginning.
    beginnings: Vec<(usize, usize)>,
}

/// Clients record an event in the poll in which it happens, and all run on one thread. So the order of the
/// calls is the real-time order that linearizability refers to.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct History {
    shards: BTreeMap<u16, ShardHistory>,
    /// The voter of each tenure, in order.
    pub(crate) owners: Vec<u64>,
    /// The tenure of each value.
    submitted: Vec<usize>,
    pub(crate) reads: u64,
    /// The first case of each kind.
    pub(crate) violations: BTreeMap<Violation, String>,
}

impl History {
    pub(crate) fn report(&mut self, violation: Violation, details: String) {
        self.violations.entry(violation).or_insert(details);
    }

    pub(crate) fn acknowledged(&self) -> usize {
        self.shards.values().map(|shard| shard.acknowledged.len()).sum()
    }

    /// A tenure has begun with these journals. Returns its number.
    pub(crate) fn begin(&mut self, voter: u64, journals: &BTreeMap<u16, Vec<u64>>) -> usize {
        for (&shard, journal) in journals {
            self.check(shard, journal);
            self.shards.entry(shard).or_default().beginnings.push((self.owners.len(), journal.len()));
        }
        self.owners.push(voter);
        self.owners.len() - 1
    }

    /// A value that no other command has.
    pub(crate) fn submit(&mut self, tenure: usize) -> u64 {
        self.submitted.push(tenure);
        self.submitted.len() as u64 - 1
    }

    pub(crate) fn acknowledge(&mut self, shard: u16, value: u64, length: u64) {
        let history = self.shards.entry(shard).or_default();
        history.length = history.length.max(length);
        if let Some(other) = history.acknowledged.insert(length - 1, value) {
            self.report(Violation::Lost, format!("shard {shard}: {value} and {other} at {}", length - 1));
        }
    }

    /// `tenure` has read the length of a journal and then found its lease valid.
    pub(crate) fn read(&mut self, tenure: usize, shard: u16, length: u64) {
        self.reads += 1;
        let history = self.shards.entry(shard).or_default();
        let (known, latest) = (history.length, history.beginnings.last().map(|it| it.0));
        history.length = known.max(length);
        if length < known {
            self.report(Violation::StaleRead, format!("shard {shard}: length {length} after {known}"));
        }
        if latest != Some(tenure) {
            self.report(Violation::TwoLeases, format!("tenure {tenure} of {:?}", self.owners));
        }
    }

    /// Checks a journal that must be up to date.
    pub(crate) fn check(&mut self, shard: u16, journal: &[u64]) {
        let history = self.shards.entry(shard).or_default();
        let is_lost = |(at, value): &(&u64, &u64)| journal.get(**at as usize) != Some(*value);
        let lost = history.acknowledged.iter().find(is_lost).map(|(at, value)| (*at, *value));
        let short = (journal.len() < history.length as usize).then_some(history.length);
        let tenure_at = |at: usize| history.beginnings.iter().rfind(|it| it.1 <= at).map(|it| it.0);
        let unfenced =
            (0..journal.len()).find(|at| tenure_at(*at) != Some(self.submitted[journal[*at] as usize]));
        if lost.is_some() || short.is_some() {
            self.report(Violation::Lost, format!("shard {shard}: {lost:?}, length {short:?}"));
        }
        if let Some(at) = unfenced {
            self.report(Violation::Unfenced, format!("shard {shard}: {} at {at}", journal[at]));
        }
        if journal.iter().collect::<BTreeSet<_>>().len() != journal.len() {
            self.report(Violation::Repeated, format!("shard {shard}: {journal:?}"));
        }
    }
}
