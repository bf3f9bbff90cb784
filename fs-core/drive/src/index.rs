//! Which chunks are on the drive and where: ordered by group, stripe, index.

mod packed;
mod paged;
mod record;
mod scratch;
#[cfg(test)]
mod tests;

use crate::chunk::{ChunkInfo, UnitRun};
use packed::PackedIndex;
use std::ops::Range;

pub(crate) use paged::{PagedIndex, Paging};

/// Runs that one record of the journal holds.
pub(crate) const RUNS_PER_RECORD: usize = 5;

/// A chunk and its place on the drive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Located {
    pub(crate) info: ChunkInfo,
    /// The unit of the header, with which the first run begins.
    pub(crate) unit: u64,
    /// The runs after the first, in the order of the data; empty unless the chunk is split. The first run
    /// has the remaining units.
    pub(crate) later_runs: Vec<UnitRun>,
}

impl Located {
    /// Units it takes: header and data.
    pub(crate) fn units(&self) -> u64 {
        u64::from(self.info.blocks) + 1
    }

    /// Records that it takes in the journal.
    pub(crate) fn records(&self) -> usize {
        1 + self.later_runs.len().div_ceil(RUNS_PER_RECORD)
    }

    /// Whether the later runs leave a unit for the header, and no two runs overlap.
    pub(crate) fn has_valid_runs(&self) -> bool {
        if self.later_runs.is_empty() {
            return true;
        }
        if self.later_units() >= self.units() {
            return false;
        }
        let mut runs: Vec<UnitRun> = self.runs().collect();
        runs.sort_unstable();
        runs.windows(2).all(|pair| pair[1].start - pair[0].start >= pair[0].length)
    }

    /// All its runs, in the order of the data.
    pub(crate) fn runs(&self) -> impl Iterator<Item = UnitRun> + Clone {
        std::iter::once(self.first_run()).chain(self.later_runs.iter().copied())
    }

    /// [`Located::runs`] without a borrow.
    pub(crate) fn into_runs(self) -> impl Iterator<Item = UnitRun> + Clone {
        std::iter::once(self.first_run()).chain(self.later_runs)
    }

    /// The runs that hold a part of the chunk, whose unit 0 is the header.
    pub(crate) fn runs_of(&self, part: Range<u64>) -> impl Iterator<Item = UnitRun> {
        let mut next = 0u64;
        self.runs().filter_map(move |run| {
            let begin = next;
            next += run.length;
            let (from, to) = (part.start.max(begin), part.end.min(next));
            (from < to).then(|| UnitRun { start: run.start + (from - begin), length: to - from })
        })
    }

    fn first_run(&self) -> UnitRun {
        UnitRun { start: self.unit, length: self.units() - self.later_units() }
    }

    fn later_units(&self) -> u64 {
        self.later_runs.iter().map(|run| run.length).sum()
    }
}
