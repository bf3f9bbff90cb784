//! The byte-range locks of one file, by Windows rules (MS-FSA 2.1.4.10): owned by an open, stacked rather than
//! merged, and enforced on I/O.

use types::ByteRange;
use vfs::LockKind;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RangeLock {
    pub(crate) open: u64,
    pub(crate) offset: u64,
    pub(crate) length: u64,
    pub(crate) exclusive: bool,
}

impl RangeLock {
    /// An empty range overlaps those that hold bytes on both of its sides.
    fn overlaps(&self, offset: u64, length: u64) -> bool {
        let end = |offset: u64, length: u64| u128::from(offset) + u128::from(length);
        u128::from(self.offset) < end(offset, length) && u128::from(offset) < end(self.offset, self.length)
    }

    pub(crate) fn range(&self) -> ByteRange {
        ByteRange::new(self.offset, self.length)
    }
}

#[derive(Default)]
pub(crate) struct Ranges(Vec<RangeLock>);

impl Ranges {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds a lock unless it conflicts. An open may stack a shared lock on its own exclusive one.
    pub(crate) fn add(&mut self, new: RangeLock) -> bool {
        let conflicts = |held: &RangeLock| new.exclusive || (held.exclusive && held.open != new.open);
        let free = !self.0.iter().any(|held| held.overlaps(new.offset, new.length) && conflicts(held));
        if free {
            self.0.push(new);
        }
        free
    }

    /// Removes one lock that is exactly this one.
    pub(crate) fn remove(&mut self, lock: RangeLock) -> bool {
        self.0.iter().position(|held| *held == lock).map(|at| self.0.swap_remove(at)).is_some()
    }

    pub(crate) fn remove_open(&mut self, open: u64) {
        self.0.retain(|held| held.open != open);
    }

    /// Exclusive locks block other opens; shared locks block all writes, also their owner's.
    pub(crate) fn blocks_io(&self, open: u64, offset: u64, length: u64, write: bool) -> bool {
        let blocks = |held: &RangeLock| if held.exclusive { held.open != open } else { write };
        length > 0 && self.0.iter().any(|held| held.overlaps(offset, length) && blocks(held))
    }

    /// The POSIX locks that equal what `open` holds in `range`: for each run of bytes, its strongest lock.
    pub(crate) fn flatten(&self, open: u64, range: ByteRange) -> Vec<(ByteRange, LockKind)> {
        let mut edges = vec![(range.end, false, 0)];
        for held in self.0.iter().filter(|held| held.open == open && held.range().overlaps(&range)) {
            edges.push((held.offset.max(range.offset), held.exclusive, 1));
            edges.push((held.range().end.min(range.end), held.exclusive, -1));
        }
        edges.sort_unstable();
        let mut runs: Vec<(ByteRange, LockKind)> = Vec::new();
        let (mut offset, mut depths) = (range.offset, [0_i32; 2]);
        for (end, exclusive, step) in edges {
            let kind = match depths {
                [0, 0] => LockKind::Unlock,
                [_, 0] => LockKind::Shared,
                _ => LockKind::Exclusive,
            };
            match runs.last_mut() {
                _ if end == offset => {}
                Some((run, last)) if *last == kind => run.end = end,
                _ => runs.push((ByteRange { offset, end }, kind)),
            }
            offset = end;
            depths[usize::from(exclusive)] += step;
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacked_locks_flatten_to_the_strongest_of_each_byte() {
        let lock = |open, offset, length, exclusive| RangeLock { open, offset, length, exclusive };
        let run = |offset, end, kind| (ByteRange { offset, end }, kind);
        let mut ranges = Ranges::default();
        for new in
            [lock(1, 10, 10, true), lock(1, 5, 20, false), lock(1, 22, 8, false), lock(2, 25, 20, false)]
        {
            assert!(ranges.add(new));
        }
        let all = ByteRange::new(0, 40);
        let (shared, none) = (LockKind::Shared, LockKind::Unlock);
        assert_eq!(
            ranges.flatten(1, all),
            [
                run(0, 5, none),
                run(5, 10, shared),
                run(10, 20, LockKind::Exclusive),
                run(20, 30, shared),
                run(30, 40, none)
            ]
        );
        assert!(ranges.remove(lock(1, 10, 10, true)));
        assert_eq!(ranges.flatten(1, ByteRange::new(10, 10)), [run(10, 20, shared)]);
        assert_eq!(ranges.flatten(1, ByteRange::new(10, 0)), []);
    }
}
