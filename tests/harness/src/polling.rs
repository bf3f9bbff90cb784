//! Polling with a deadline.

use std::time::{Duration, Instant};

/// Calls `attempt`, with pauses of `interval`, until it returns a value. Returns `None` after `timeout`.
#[must_use]
pub fn poll<T>(timeout: Duration, interval: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let found = attempt();
        if found.is_some() || start.elapsed() >= timeout {
            return found;
        }
        std::thread::sleep(interval);
    }
}

/// [`poll`] for a condition. Returns whether the condition held in time.
#[must_use]
pub fn holds_within(timeout: Duration, interval: Duration, mut holds: impl FnMut() -> bool) -> bool {
    poll(timeout, interval, || holds().then_some(())).is_some()
}
