//! Which units of a drive are free: runs in regions, and for each length the regions that have such a run.

use crate::chunk::{CHUNK_BLOCKS_MAX, UnitRun};
use std::ops::Range;

/// Units of the largest chunk.
pub(crate) const LARGEST: usize = CHUNK_BLOCKS_MAX + 1;
/// Lengths that are told apart; the last one stands for all that are longer than any chunk.
const LENGTHS: usize = LARGEST + 1;
/// Units of a region: the largest chunks fill it. Runs end where regions do. Tests look at every unit.
const REGION: u64 = if cfg!(test) { 4 } else { 64 } * LARGEST as u64;
const _: () = assert!(REGION <= u16::MAX as u64);

/// Units that follow each other and are free, by their place in a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Run {
    at: u16,
    length: u16,
}

impl Run {
    fn end(self) -> u16 {
        self.at + self.length
    }

    /// Which of the lengths it has, counted from 0.
    fn class(self) -> usize {
        usize::from(self.length).min(LENGTHS) - 1
    }
}

/// Free runs, four bytes each.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    units: Range<u64>,
    /// Those of each region in order, never adjacent.
    regions: Vec<Vec<Run>>,
    lengths: [Regions; LENGTHS],
    free: u64,
}

/// Which regions have a run of some length.
#[derive(Clone, Default, Debug)]
struct Regions {
    /// A bit for each.
    bits: Vec<u64>,
    /// No word before this one has any.
    from: usize,
}

impl Regions {
    fn first(&mut self) -> Option<usize> {
        let some = self.bits[self.from..].iter().position(|bits| *bits > 0);
        self.from = some.map_or(self.bits.len(), |words| self.from + words);
        self.bits.get(self.from).map(|bits| self.from * 64 + bits.trailing_zeros() as usize)
    }

    fn add(&mut self, region: usize) {
        self.bits[region / 64] |= 1 << (region % 64);
        self.from = self.from.min(region / 64);
    }

    fn remove(&mut self, region: usize) {
        self.bits[region / 64] &= !(1 << (region % 64));
    }
}

impl FreeSpace {
    /// None of `units` is free.
    pub(crate) fn none(units: Range<u64>) -> FreeSpace {
        let count = (units.end - units.start).div_ceil(REGION) as usize;
        let regions = Regions { bits: vec![0; count.div_ceil(64)], from: 0 };
        let lengths = std::array::from_fn(|_| regions.clone());
        FreeSpace { units, regions: vec![Vec::new(); count], lengths, free: 0 }
    }

    /// All of `units` are free but those that are taken, as start and length; `None` when some are taken twice or are not of
    /// this drive.
    pub(crate) fn beside(
        units: Range<u64>,
        taken: impl Iterator<Item = (u64, u64)> + Clone,
    ) -> Option<FreeSpace> {
        let mut space = FreeSpace::none(units);
        let mut counts = vec![0usize; space.regions.len()];
        for (start, length) in taken.clone() {
            space.parts(start, length)?.for_each(|(region, _)| counts[region] += 1);
        }
        // The taken runs are collected for some regions at a time, so that they fit a budget.
        let runs_max = if cfg!(test) { 7 } else { env::share::index_bytes() / size_of::<Run>() };
        let (units, mut window) = (space.units.end - space.units.start, 0..0usize);
        while window.end < counts.len() {
            let mut runs = 0;
            window.start = window.end;
            while window.end < counts.len() && runs < runs_max {
                space.regions[window.end].reserve_exact(counts[window.end]);
                runs += counts[window.end];
                window.end += 1;
            }
            for (start, length) in taken.clone() {
                for (region, part) in space.parts(start, length)?.filter(|part| window.contains(&part.0)) {
                    space.regions[region].push(Run { at: part.start, length: part.end - part.start });
                }
            }
            for region in window.clone() {
                let end = (units - region as u64 * REGION).min(REGION) as u16;
                space.regions[region] = between(&mut space.regions[region], end)?;
                for run in &space.regions[region] {
                    space.lengths[run.class()].add(region);
                    space.free += u64::from(run.length);
                }
            }
        }
        Some(space)
    }

    /// Units that are free.
    pub(crate) fn free(&self) -> u64 {
        self.free
    }

    /// Units of the longest run, or of the largest chunk where that fits.
    pub(crate) fn longest(&mut self) -> u64 {
        let longest = self.lengths.iter_mut().rposition(|regions| regions.first().is_some());
        longest.map_or(0, |class| (class + 1).min(LARGEST)) as u64
    }

    /// Takes a run of `length` units, up to those of the largest chunk: the start of the shortest that is long enough.
    pub(crate) fn take(&mut self, length: u64) -> Option<u64> {
        let classes = self.lengths.get_mut((length as usize).checked_sub(1)?..)?;
        let region = classes.iter_mut().find_map(Regions::first)?;
        let runs = self.regions[region].iter().enumerate().filter(|(_, run)| u64::from(run.length) >= length);
        let (n, run) = runs.min_by_key(|(_, run)| run.length).map(|(n, run)| (n, *run))?;
        cut(&mut self.regions[region], n, run.at..run.at + length as u16);
        self.lost(region, run);
        self.has(region, Run { at: 0, length: run.length - length as u16 });
        self.free -= length;
        Some(self.units.start + region as u64 * REGION + u64::from(run.at))
    }

    /// Takes `length` units in as few runs as possible: the longest runs, and the best fit for the rest.
    /// `None`, and nothing changes, if fewer units are free.
    pub(crate) fn take_runs(&mut self, length: u64) -> Option<Vec<UnitRun>> {
        if self.free < length {
            return None;
        }
        let (mut runs, mut left) = (Vec::new(), length);
        while left > 0 {
            let length = left.min(self.longest());
            runs.push(UnitRun { start: self.take(length)?, length });
            left -= length;
        }
        Some(runs)
    }

    /// Gives back runs that do not overlap each other. False, and nothing changes, if a unit is free already
    /// or is not of this drive.
    pub(crate) fn give_runs(&mut self, mut runs: impl Iterator<Item = UnitRun> + Clone) -> bool {
        runs.clone().all(|run| self.is_taken(run.start, run.length))
            && runs.all(|run| self.give(run.start, run.length))
    }

    /// Whether the units are of this drive, and none of them is free.
    fn is_taken(&self, start: u64, length: u64) -> bool {
        let taken = |(region, part): (usize, Range<u16>)| {
            let runs = &self.regions[region];
            runs.get(first_after(runs, part.start)).is_none_or(|run| run.at >= part.end)
        };
        self.parts(start, length).is_some_and(|mut parts| parts.all(taken))
    }

    /// Gives units back. False, and nothing changes, when part of them is free already.
    fn give(&mut self, start: u64, length: u64) -> bool {
        let Some(parts) = self.parts(start, length).filter(|_| self.is_taken(start, length)) else {
            return false;
        };
        for (region, part) in parts {
            let runs = &mut self.regions[region];
            let mut n = first_after(runs, part.start);
            let mut new = Run { at: part.start, length: part.end - part.start };
            let after = runs.get(n).copied().filter(|run| run.at == part.end);
            let before = n.checked_sub(1).map(|n| runs[n]).filter(|run| run.end() == part.start);
            if let Some(after) = after {
                new.length += after.length;
            }
            if let Some(before) = before {
                new = Run { at: before.at, length: before.length + new.length };
                n -= 1;
            }
            match (before, after) {
                (Some(_), Some(_)) => drop(runs.remove(n + 1)),
                (None, None) => runs.insert(n, new),
                _ => {}
            }
            runs[n] = new;
            before.into_iter().chain(after).for_each(|run| self.lost(region, run));
            self.has(region, new);
        }
        self.free += length;
        true
    }

    /// The regions that units lie in, and their places there; `None` when they are not of this drive.
    fn parts(
        &self,
        start: u64,
        length: u64,
    ) -> Option<impl Iterator<Item = (usize, Range<u16>)> + Clone + use<>> {
        let end = start.checked_add(length).filter(|&end| end <= self.units.end && length > 0)?;
        let (from, to) = (start.checked_sub(self.units.start)?, end - self.units.start);
        Some((from / REGION..to.div_ceil(REGION)).map(move |region| {
            let begin = region * REGION;
            let part = from.max(begin) - begin..to.min(begin + REGION) - begin;
            (region as usize, part.start as u16..part.end as u16)
        }))
    }

    /// A region has a new run, if there is anything of it.
    fn has(&mut self, region: usize, run: Run) {
        if run.length > 0 {
            self.lengths[run.class()].add(region);
        }
    }

    /// A run of a region is gone; there may be others of its length.
    fn lost(&mut self, region: usize, gone: Run) {
        if !self.regions[region].iter().any(|run| run.class() == gone.class()) {
            self.lengths[gone.class()].remove(region);
        }
    }
}

/// The index of the first run that ends after `at`.
fn first_after(runs: &[Run], at: u16) -> usize {
    runs.partition_point(|run| run.end() <= at)
}

/// The runs between others and up to `end`; `None` when those have common units.
fn between(others: &mut [Run], end: u16) -> Option<Vec<Run>> {
    others.sort_unstable_by_key(|run| run.at);
    let mut runs = Vec::new();
    let mut at = 0;
    for other in others.iter().chain([&Run { at: end, length: 0 }]) {
        let length = other.at.checked_sub(at)?;
        if length > 0 {
            runs.push(Run { at, length });
        }
        at = other.end();
    }
    Some(runs)
}

/// Takes a part out of a run.
fn cut(runs: &mut Vec<Run>, n: usize, part: Range<u16>) {
    let run = runs[n];
    let before = Run { at: run.at, length: part.start - run.at };
    let after = Run { at: part.end, length: run.end() - part.end };
    match (before.length > 0, after.length > 0) {
        (true, true) => {
            runs[n] = before;
            runs.insert(n + 1, after);
        }
        (true, false) => runs[n] = before,
        (false, true) => runs[n] = after,
        (false, false) => drop(runs.remove(n)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use env::{Random, SeededRandom};
    use proptest::prelude::*;

    /// Units of the drive in the tests: it begins anywhere, and its last region is a small one.
    const UNITS: Range<u64> = 10..10 + 2 * REGION + 700;

    /// Whether each unit is free, told plainly.
    struct Model(Vec<bool>);

    impl Model {
        fn is(&self, start: u64, length: u64, free: bool) -> bool {
            let (from, to) = (start - UNITS.start, start - UNITS.start + length);
            self.0.get(from as usize..to as usize).is_some_and(|units| units.iter().all(|&unit| unit == free))
        }

        fn set(&mut self, start: u64, length: u64, free: bool) {
            let from = (start - UNITS.start) as usize;
            self.0[from..from + length as usize].fill(free);
        }

        /// The lengths of free runs, which end where their region does at the latest.
        fn runs(&self) -> impl Iterator<Item = u64> {
            let regions = self.0.chunks(REGION as usize);
            regions.flat_map(|region| region.split(|free| !free)).map(|run| run.len() as u64)
        }

        /// How many runs it takes to hold so many units; `None` if they do not fit.
        fn fewest_runs(&self, length: u64) -> Option<usize> {
            let mut runs: Vec<u64> = self.runs().filter(|run| *run > 0).collect();
            runs.sort_unstable_by(|a, b| b.cmp(a));
            (1..=runs.len()).find(|&count| runs[..count].iter().sum::<u64>() >= length)
        }

        /// The length of the free run that begins there.
        fn run_at(&self, start: u64) -> u64 {
            let from = start - UNITS.start;
            let rest = (from / REGION + 1) * REGION - from;
            self.0[from as usize..].iter().take(rest as usize).take_while(|free| **free).count() as u64
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn no_unit_is_given_twice_and_none_is_lost(seed: u64, small in 1..300u64, steps in 0..400) {
            let random = SeededRandom::new(seed);
            let length = |random: &SeededRandom| 1 + random.below([small, REGION][usize::from(random.below(20) == 0)]);
            let mut model = Model(vec![true; (UNITS.end - UNITS.start) as usize]);
            let mut taken: Vec<(u64, u64)> = Vec::new();
            for _ in 0..steps / 4 {
                // What an older release has placed crosses regions.
                let (start, length) = (UNITS.start + random.below(UNITS.end), length(&random));
                if model.is(start, length, true) {
                    model.set(start, length, false);
                    taken.push((start, length));
                }
            }
            let twice = taken.iter().take(1).map(|(start, length)| (start + length - 1, 1));
            prop_assert!(taken.is_empty() || FreeSpace::beside(UNITS, taken.iter().copied().chain(twice)).is_none());
            prop_assert!(FreeSpace::beside(UNITS, [(UNITS.end - 1, 2)].into_iter()).is_none());
            let mut space = FreeSpace::beside(UNITS, taken.iter().copied()).unwrap();
            for _ in 0..steps {
                let length = length(&random);
                match random.below(5) {
                    0..3 if !taken.is_empty() => {
                        let (start, length) = taken.swap_remove(random.below(taken.len() as u64) as usize);
                        prop_assert!(space.give(start, length));
                        prop_assert!(!space.give(start, length), "given twice");
                        model.set(start, length, true);
                    }
                    3 => {
                        let length = length.min(LARGEST as u64);
                        let fewest = model.fewest_runs(length);
                        let runs = space.take_runs(length).unwrap_or_default();
                        prop_assert_eq!(runs.len(), fewest.unwrap_or(0));
                        prop_assert!(runs.is_empty() || runs.iter().map(|run| run.length).sum::<u64>() == length);
                        for run in runs {
                            prop_assert!(model.is(run.start, run.length, true));
                            model.set(run.start, run.length, false);
                            taken.push((run.start, run.length));
                        }
                    }
                    _ => {
                        let length = length.min(LARGEST as u64);
                        let best = model.runs().filter(|run| *run >= length).min();
                        let got = space.take(length);
                        prop_assert_eq!(got.is_some(), best.is_some());
                        if let (Some(start), Some(best)) = (got, best) {
                            let run = model.run_at(start);
                            prop_assert!(run == best || best > LARGEST as u64 && run >= best, "{} of {}", run, best);
                            model.set(start, length, false);
                            taken.push((start, length));
                        }
                    }
                }
                prop_assert_eq!(space.free(), model.0.iter().filter(|free| **free).count() as u64);
                prop_assert_eq!(space.longest(), model.runs().max().unwrap_or(0).min(LARGEST as u64));
            }
            // Whatever is left can be taken, down to the last hole.
            while space.free() > 0 {
                let length = space.free().min(LARGEST as u64);
                let fewest = model.fewest_runs(length);
                let runs = space.take_runs(length).unwrap();
                prop_assert_eq!(Some(runs.len()), fewest);
                for run in runs {
                    prop_assert!(model.is(run.start, run.length, true));
                    model.set(run.start, run.length, false);
                }
            }
            prop_assert!(!model.0.contains(&true) && space.take_runs(1).is_none());
        }
    }

    #[test]
    fn runs_are_given_back_together_or_not_at_all() {
        let mut space = FreeSpace::none(UNITS);
        let run = |start| UnitRun { start, length: 3 };
        assert!(space.give_runs([20, 40].map(run).into_iter()));
        assert!(!space.give_runs([30, 42].map(run).into_iter()));
        assert!(!space.give_runs([30, UNITS.end - 1].map(run).into_iter()));
        assert_eq!((space.take_runs(7), space.free()), (None, 6));
    }

    #[test]
    fn chunks_of_full_size_fill_a_drive() {
        let full = CHUNK_BLOCKS_MAX as u64 + 1;
        let mut space = FreeSpace::beside(5..5 + 3 * REGION, std::iter::empty()).unwrap();
        while space.take(full).is_some() {}
        assert_eq!(space.free(), 0);
    }
}
