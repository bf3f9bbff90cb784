//! Time: wall clock for what files carry, monotonic for deadlines.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::Time;

/// The only source of time. Timers go through `tokio::time`, which a simulation pauses.
pub trait Clock: Send + Sync + 'static {
    /// Wall-clock time; may jump.
    fn now(&self) -> Time;
    /// Time since some fixed moment of this process; never goes back.
    fn monotonic(&self) -> Duration;

    /// The earliest that the present can be, given [recent jumps](crate::steady). Data expire and locks end by it.
    fn earliest(&self) -> Time {
        let now = self.now();
        Time { seconds: crate::steady::earliest(now.seconds), ..now }
    }

    /// The latest that the present can be. Locks and delays begin at it, and credentials expire by it.
    fn latest(&self) -> Time {
        let now = self.now();
        Time { seconds: crate::steady::latest(now.seconds), ..now }
    }
}

/// The machine's clocks.
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Counts monotonic time from now.
    #[must_use]
    pub fn new() -> SystemClock {
        SystemClock { start: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Time {
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => Time {
                seconds: i64::try_from(since.as_secs()).unwrap_or(i64::MAX),
                nanoseconds: since.subsec_nanos(),
            },
            // A clock before 1970 is a flat battery: the epoch is as good an answer as any.
            Err(_) => Time::default(),
        }
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}

/// A clock for leases: its monotonic time goes on while the process is stopped or the machine is suspended.
pub struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> Time {
        SystemClock::new().now()
    }

    fn monotonic(&self) -> Duration {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_clock_is_after_2020_and_never_goes_back() {
        let clock = SystemClock::new();
        assert!(clock.now().seconds > 1_577_836_800);
        assert!(clock.now().nanoseconds < 1_000_000_000);
        let first = clock.monotonic();
        assert!(clock.monotonic() >= first);
    }
}
