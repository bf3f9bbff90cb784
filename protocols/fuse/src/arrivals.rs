//! Tells whether a request has overtaken an earlier one, which another thread has read but not yet dispatched.
//!
//! The kernel numbers its requests in steps of two. A request whose caller is killed before it is read leaves a gap
//! for good, so a wait for a missing request needs a limit.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::time::Instant;

const STEP: u64 = 2;
/// How many of the latest gaps are remembered.
const GAPS_MAX: usize = 16_384;
/// The number of the first request after `FUSE_INIT`, which is not dispatched.
const FIRST: u64 = 2 * STEP;

#[derive(Default)]
pub(crate) struct Arrivals(Mutex<State>);

#[derive(Default)]
struct State {
    highest: u64,
    /// The requests below `highest` that have not arrived, and when each was overtaken.
    gaps: BTreeMap<u64, Instant>,
}

impl State {
    fn next(&self) -> u64 {
        self.highest.saturating_add(STEP).max(FIRST)
    }
}

impl Arrivals {
    /// Records that a request has been dispatched.
    pub(crate) fn note(&self, number: u64) {
        let mut state = self.0.lock();
        let next = state.next();
        if number < next {
            state.gaps.remove(&number);
            return;
        }
        state.highest = number;
        for distance in 1..=((number - next) / STEP).min(GAPS_MAX as u64) {
            state.gaps.insert(number - distance * STEP, Instant::now());
            if state.gaps.len() > GAPS_MAX {
                state.gaps.pop_first();
            }
        }
    }

    /// Whether a request before `number` has yet to be dispatched. Requests that were overtaken before `since` do not
    /// count.
    pub(crate) fn lacks_one_before(&self, number: u64, since: Instant) -> bool {
        let state = self.0.lock();
        state.next() < number || state.gaps.range(..number).next_back().is_some_and(|(_, at)| *at >= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_gap_is_seen_until_it_is_filled() {
        let (arrivals, start) = (Arrivals::default(), Instant::now());
        assert!(!arrivals.lacks_one_before(4, start) && arrivals.lacks_one_before(6, start));
        [4, 8, 12].into_iter().for_each(|number| arrivals.note(number));
        assert!(!arrivals.lacks_one_before(6, start) && arrivals.lacks_one_before(8, start));
        arrivals.note(6);
        assert!(!arrivals.lacks_one_before(8, start) && arrivals.lacks_one_before(12, start));
        (7..100_000).for_each(|count| arrivals.note(count * STEP));
        assert!(arrivals.lacks_one_before(12, start), "later requests hide the gap");
        assert!(!arrivals.lacks_one_before(12, Instant::now() + Duration::from_secs(1)));
        arrivals.note(10);
        assert!(!arrivals.lacks_one_before(200_000, start));
    }

    #[test]
    fn the_gaps_are_bounded() {
        let arrivals = Arrivals::default();
        [1 << 40, 1 << 41].into_iter().for_each(|number| arrivals.note(number));
        assert_eq!(arrivals.0.lock().gaps.len(), GAPS_MAX);
    }
}
