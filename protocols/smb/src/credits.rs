//! The window of message ids that a client may use (MS-SMB2 3.3.1.1).

use crate::config::WINDOW_MAX;
use std::collections::BTreeSet;

/// The ids in `low..high` that are not in `used` are the client's credits.
pub(crate) struct Credits {
    low: u64,
    high: u64,
    used: BTreeSet<u64>,
}

impl Credits {
    pub(crate) fn new() -> Credits {
        Credits { low: 0, high: 1, used: BTreeSet::new() }
    }

    /// Uses up `count` ids from `first` on. False if one was not granted or was used before, as in a replay.
    pub(crate) fn consume(&mut self, first: u64, count: u16) -> bool {
        let end = first.saturating_add(count.into());
        if first < self.low || end > self.high || self.used.range(first..end).next().is_some() {
            return false;
        }
        self.used.extend(first..end);
        while self.used.remove(&self.low) {
            self.low += 1;
        }
        true
    }

    /// Grants what was requested, and at least one, as far as the window has space.
    pub(crate) fn grant(&mut self, requested: u16) -> u16 {
        let granted = u64::from(requested.max(1)).min(WINDOW_MAX - (self.high - self.low));
        self.high += granted;
        granted as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_granted_id_is_accepted_once_in_any_order() {
        let mut credits = Credits::new();
        assert!(!credits.consume(1, 1));
        assert!(credits.consume(0, 1));
        assert_eq!(credits.grant(10), 10);
        assert!(credits.consume(5, 2));
        for (first, count) in [(0, 1), (6, 1), (4, 2), (10, 2), (u64::MAX, 2)] {
            assert!(!credits.consume(first, count), "{first}+{count}");
        }
        assert!(credits.consume(1, 4));
    }

    #[test]
    fn the_window_is_bounded_and_never_stays_empty() {
        let mut credits = Credits::new();
        assert_eq!(credits.grant(u16::MAX), 8191);
        assert!(credits.consume(1, 8191));
        assert_eq!(credits.grant(1), 0, "id 0 is still unused");
        assert!(credits.consume(0, 1));
        assert_eq!(credits.grant(0), 1);
    }
}
