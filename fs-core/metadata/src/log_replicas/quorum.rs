//! Computes the last durable write from the replicas' acknowledgements, and chooses the preferred replicas.
//! Does no I/O.

/// Each replica completes writes in order, so one number describes its progress.
#[derive(Clone, Debug)]
pub(super) struct Quorum {
    needed: usize,
    /// The last write that each replica has; none for a replica that is out.
    acked: Vec<Option<u64>>,
    /// The replicas that get each write at once: `needed` of them, while so many are in service.
    preferred: Vec<usize>,
    last: u64,
    durable: u64,
    /// All that take part are needed, however few.
    is_mirror: bool,
}

impl Quorum {
    /// `count` equal replicas, of which `needed` make a write durable. Those from `first` on are preferred.
    /// Writes count from 1.
    pub(super) fn new(count: usize, needed: usize, first: usize) -> Quorum {
        debug_assert!((1..=count).contains(&needed), "a write quorum of {needed} among {count} log replicas");
        let preferred = (0..needed.min(count)).map(|next| (first + next) % count).collect();
        Quorum { needed, acked: vec![Some(0); count], preferred, last: 0, durable: 0, is_mirror: false }
    }

    /// `count` equal replicas. A write is durable when all that are in service have it.
    pub(super) fn mirror(count: usize) -> Quorum {
        Quorum { is_mirror: true, ..Quorum::new(count, count, 0) }
    }

    /// The next write's number.
    pub(super) fn begin(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Whether `replica` takes part.
    pub(super) fn takes_part(&self, replica: usize) -> bool {
        self.acked.get(replica).is_some_and(Option::is_some)
    }

    /// The replicas that take part, and whether each is waited for; those first.
    pub(super) fn current(&self) -> Vec<(usize, bool)> {
        let others = (0..self.acked.len())
            .filter(|replica| self.acked[*replica].is_some() && !self.preferred.contains(replica));
        self.preferred.iter().map(|at| (*at, true)).chain(others.map(|at| (at, false))).collect()
    }

    /// The replicas that have all that is durable.
    pub(super) fn complete(&self) -> Vec<usize> {
        (0..self.acked.len()).filter(|replica| self.acked[*replica] >= Some(self.durable)).collect()
    }

    /// `replica` has everything up to `write`.
    pub(super) fn acknowledged(&mut self, replica: usize, write: u64) {
        debug_assert!(write <= self.last, "a log replica acknowledged a write that was never issued");
        if let Some(Some(has)) = self.acked.get_mut(replica) {
            *has = write.max(*has);
        }
        self.count();
    }

    fn count(&mut self) {
        let mut has: Vec<u64> = self.acked.iter().filter_map(|h| *h).collect();
        has.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(enough) = self.needed.checked_sub(1).and_then(|n| has.get(n)) {
            self.durable = self.durable.max(*enough);
        }
        self.choose();
    }

    /// `replica` is out, until the voter is opened again; whether it was in.
    pub(super) fn failed(&mut self, replica: usize) -> bool {
        let was_in = self.acked.get_mut(replica).is_some_and(|has| has.take().is_some());
        if self.is_mirror {
            self.needed = self.acked.iter().flatten().count().max(1);
        }
        self.count();
        was_in
    }

    /// Whether `replica` takes part, and writes can become durable without it.
    pub(super) fn can_spare(&self, replica: usize) -> bool {
        let needed = if self.is_mirror { 1 } else { self.needed };
        self.takes_part(replica) && self.acked.iter().flatten().count() > needed
    }

    /// Replaces preferred replicas that have failed or were overtaken.
    fn choose(&mut self) {
        for at in (0..self.preferred.len()).rev() {
            let has = self.acked[self.preferred[at]];
            if has.is_some_and(|has| has >= self.durable) {
                continue;
            }
            let others = (0..self.acked.len()).filter(|replica| !self.preferred.contains(replica));
            let best = others
                .filter(|replica| self.acked[*replica] > has)
                .max_by_key(|replica| self.acked[*replica]);
            match best {
                Some(best) if has.is_none() || self.acked[best] >= Some(self.durable) => {
                    self.preferred[at] = best
                }
                None if has.is_none() => drop(self.preferred.remove(at)),
                _ => {}
            }
        }
    }

    /// The last write that is durable.
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// Whether a write quorum has the last durable write.
    pub(super) fn is_reached(&self) -> bool {
        self.complete().len() >= self.needed
    }

    /// Whether nothing more can become durable.
    pub(super) fn is_lost(&self) -> bool {
        self.acked.iter().flatten().count() < self.needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_waits_for_both_until_one_is_out() {
        let mut quorum = Quorum::mirror(2);
        let write = quorum.begin();
        quorum.acknowledged(0, write);
        assert_eq!(quorum.durable(), 0);
        quorum.failed(1);
        assert_eq!((quorum.durable(), quorum.is_lost(), quorum.current()), (write, false, vec![(0, true)]));
        quorum.failed(0);
        assert!(quorum.is_lost());
    }

    #[test]
    fn no_replica_that_writes_need_can_be_spared() {
        for mut quorum in [Quorum::mirror(2), Quorum::new(3, 2, 0)] {
            assert!(quorum.can_spare(0));
            quorum.failed(0);
            assert!(!quorum.can_spare(0) && !quorum.can_spare(1));
        }
        assert!(!Quorum::new(4, 4, 0).can_spare(3), "a joint configuration needs all");
    }

    fn preferred(quorum: &Quorum) -> Vec<usize> {
        quorum.current().into_iter().filter_map(|(replica, preferred)| preferred.then_some(replica)).collect()
    }

    #[test]
    fn a_write_is_durable_with_the_needed_number_of_homes_and_not_before() {
        let mut quorum = Quorum::new(5, 3, 4);
        assert_eq!(quorum.begin(), 1);
        assert_eq!(quorum.current(), [(4, true), (0, true), (1, true), (2, false), (3, false)]);
        quorum.begin();
        quorum.acknowledged(4, 2);
        quorum.acknowledged(1, 1);
        assert_eq!(quorum.durable(), 0);
        quorum.acknowledged(0, 1);
        assert_eq!(quorum.durable(), 1);
        quorum.acknowledged(0, 2);
        quorum.acknowledged(1, 2);
        assert_eq!(quorum.durable(), 2);
    }

    #[test]
    fn a_failed_home_neither_counts_nor_comes_back() {
        let mut quorum = Quorum::new(3, 2, 0);
        quorum.begin();
        quorum.acknowledged(0, 1);
        assert!(quorum.failed(0));
        assert!(!quorum.failed(0));
        quorum.acknowledged(0, 1);
        quorum.acknowledged(1, 1);
        assert_eq!(quorum.durable(), 0, "replica 0 is out, replica 1 alone is not enough");
        assert!(!quorum.is_lost());
        quorum.acknowledged(2, 1);
        assert_eq!(quorum.durable(), 1);
        quorum.begin();
        assert_eq!(preferred(&quorum), [2, 1]);
        quorum.failed(2);
        assert!(quorum.is_lost());
        quorum.acknowledged(1, 2);
        assert_eq!(quorum.durable(), 1);
        assert_eq!(quorum.current(), [(1, true)]);
    }

    #[test]
    fn one_home_is_its_own_quorum() {
        let mut quorum = Quorum::new(1, 1, 0);
        quorum.begin();
        assert_eq!(quorum.durable(), 0);
        quorum.acknowledged(0, 1);
        assert_eq!(quorum.durable(), 1);
        quorum.failed(0);
        assert!(quorum.is_lost());
    }

    #[test]
    fn who_is_overtaken_is_not_waited_for_any_more() {
        let mut quorum = Quorum::new(5, 3, 0);
        quorum.begin();
        quorum.acknowledged(0, 1);
        quorum.acknowledged(1, 1);
        quorum.acknowledged(3, 1);
        assert_eq!((quorum.durable(), preferred(&quorum)), (1, vec![0, 1, 3]));
        assert_eq!(quorum.complete(), [0, 1, 3]);
        quorum.acknowledged(2, 1);
        quorum.begin();
        quorum.acknowledged(4, 2);
        assert_eq!(preferred(&quorum), [0, 1, 3], "nobody waits while nothing is durable without them");
    }
}
