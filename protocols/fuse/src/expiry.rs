//! Limits how often a full table is scanned for expired entries.

use std::time::{Duration, Instant};

/// How long a table is not scanned after a scan that left it nearly full.
pub(crate) const SCAN_PAUSE: Duration = Duration::from_secs(1);

/// Without this, a table that is full of live entries would be scanned for each insertion.
#[derive(Default)]
pub(crate) struct ExpiryScan {
    paused_until: Option<Instant>,
}

impl ExpiryScan {
    /// Calls `scan` unless scans are paused. It returns how many of at most `entries_max` entries are left.
    pub(crate) fn run(&mut self, now: Instant, entries_max: usize, scan: impl FnOnce() -> usize) {
        if self.paused_until.is_none_or(|until| now >= until) {
            self.paused_until = (scan() > entries_max - entries_max / 8).then(|| now + SCAN_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scan_that_frees_little_is_followed_by_a_pause() {
        let (mut expiry, start) = (ExpiryScan::default(), Instant::now());
        let mut scans = |after: Duration, left: usize| {
            let mut count = 0;
            for _ in 0..10 {
                expiry.run(start + after, 80, || {
                    count += 1;
                    left
                });
            }
            count
        };
        assert_eq!(scans(Duration::ZERO, 70), 10);
        assert_eq!(scans(Duration::ZERO, 71), 1);
        assert_eq!(scans(SCAN_PAUSE / 2, 71), 0);
        assert_eq!(scans(SCAN_PAUSE, 71), 1);
    }
}
