//! Tells whether a request has overtaken an earlier one, which another thread has read but not yet dispatched.
//!
//! The kernel numbers its requests in steps of two. A request whose caller is killed before it is read leaves a gap
//! for good, so a wait for a missing request needs a limit.

use std::sync::atomic::{AtomicU64, Ordering};

const STEP: u64 = 2;
/// How many of the latest requests are remembered.
const SLOTS: u64 = 4096;
/// The number of the first request after `FUSE_INIT`, which is not dispatched.
const FIRST: u64 = 2 * STEP;

/// The highest number that has arrived for each slot.
pub(crate) struct Arrivals(Box<[AtomicU64]>);

impl Default for Arrivals {
    fn default() -> Arrivals {
        Arrivals((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Arrivals {
    fn slot(&self, number: u64) -> &AtomicU64 {
        &self.0[(number / STEP % SLOTS) as usize]
    }

    /// Records that a request has been dispatched.
    pub(crate) fn note(&self, number: u64) {
        self.slot(number).fetch_max(number, Ordering::Release);
    }

    /// Whether one of the requests shortly before `number` has yet to be dispatched.
    pub(crate) fn lacks_one_before(&self, number: u64) -> bool {
        let earlier = (1..SLOTS).map_while(|distance| number.checked_sub(distance * STEP));
        earlier
            .take_while(|other| *other >= FIRST)
            .any(|other| self.slot(other).load(Ordering::Acquire) < other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_seen_until_it_is_filled_or_old() {
        let arrivals = Arrivals::default();
        [4, 8, 12].into_iter().for_each(|number| arrivals.note(number));
        assert!(!arrivals.lacks_one_before(6) && arrivals.lacks_one_before(8));
        arrivals.note(6);
        assert!(!arrivals.lacks_one_before(8) && arrivals.lacks_one_before(12));
        (7..SLOTS + 5).for_each(|count| arrivals.note(count * STEP));
        assert!(arrivals.lacks_one_before((SLOTS + 4) * STEP));
        assert!(!arrivals.lacks_one_before((SLOTS + 5) * STEP));
    }
}
