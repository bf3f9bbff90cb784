//! Deadlock detection: the wait-for graph of lock owners. A wait that would close a cycle is refused.

use crate::{Owner, WaitId};
use std::collections::{BTreeMap, BTreeSet};

/// The graph of waits of all inodes whose [`crate::Locks`] are applied with it.
#[derive(Clone, Debug, Default)]
pub struct Waits {
    waits: BTreeMap<WaitId, (Owner, Vec<Owner>)>,
    by_owner: BTreeSet<(Owner, WaitId)>,
}

impl Waits {
    /// An empty graph.
    #[must_use]
    pub fn new() -> Waits {
        Waits::default()
    }

    /// Number of waits.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waits.len()
    }

    /// Whether there are no waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    pub(crate) fn contains(&self, wait: WaitId) -> bool {
        self.waits.contains_key(&wait)
    }

    /// Whether `owner`, waiting for `blockers`, would wait for itself.
    pub(crate) fn closes_cycle(&self, owner: Owner, blockers: &[Owner]) -> bool {
        let mut seen: BTreeSet<Owner> = BTreeSet::new();
        let mut open: Vec<Owner> = blockers.to_vec();
        while let Some(next) = open.pop() {
            if next == owner {
                return true;
            }
            if !seen.insert(next) {
                continue;
            }
            open.extend(self.of(next).flat_map(|(_, blockers)| blockers));
        }
        false
    }

    /// The waits of `owner`, each with the owners whose locks block it.
    pub fn of(&self, owner: Owner) -> impl Iterator<Item = (WaitId, &[Owner])> {
        let own = self.by_owner.range((owner, WaitId(0))..=(owner, WaitId(u64::MAX)));
        own.filter_map(|(_, wait)| Some((*wait, self.waits.get(wait)?.1.as_slice())))
    }

    /// Adds a wait, or replaces its blockers.
    pub(crate) fn set(&mut self, wait: WaitId, owner: Owner, blockers: Vec<Owner>) {
        self.by_owner.insert((owner, wait));
        self.waits.insert(wait, (owner, blockers));
    }

    pub(crate) fn remove(&mut self, wait: WaitId) {
        if let Some((owner, _)) = self.waits.remove(&wait) {
            self.by_owner.remove(&(owner, wait));
        }
    }
}
