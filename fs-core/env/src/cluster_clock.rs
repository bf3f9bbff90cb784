//! The cluster's time: this machine's wall clock, or another clock while the other nodes contradict the wall clock.
//!
//! A clock is described by its origin, which is its time when this machine booted. A step of the wall clock, as when NTP
//! corrects it, therefore changes no other clock. All processes of a machine agree on origins.

use crate::{Clock, SystemClock};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use types::Time;

const NO_ORIGIN: i64 = i64::MIN;

static ORIGIN_US: AtomicI64 = AtomicI64::new(NO_ORIGIN);

/// The cluster's time. Its monotonic time counts from its creation.
#[derive(Default)]
pub struct ClusterClock(SystemClock);

impl Clock for ClusterClock {
    fn now(&self) -> Time {
        let Some(origin_us) = origin_us() else { return self.0.now() };
        let us = origin_us.saturating_add(uptime_us());
        Time { seconds: us.div_euclid(1_000_000), nanoseconds: us.rem_euclid(1_000_000) as u32 * 1000 }
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

/// The origin of the clock that this process follows, or `None` if it follows the wall clock.
#[must_use]
pub fn origin_us() -> Option<i64> {
    Some(ORIGIN_US.load(Ordering::Relaxed)).filter(|origin| *origin != NO_ORIGIN)
}

/// Makes every [`ClusterClock`] of this process follow the clock with this origin, or the wall clock.
pub fn follow(origin_us: Option<i64>) {
    ORIGIN_US.store(origin_us.unwrap_or(NO_ORIGIN), Ordering::Relaxed);
}

/// The time since the machine booted, including suspends.
#[must_use]
pub fn uptime_us() -> i64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // The wall clock comes from the C library too. Simulations replace both there, which `rustix` would bypass.
    // SAFETY: `time` is writable. The call fails only for a clock that Linux does not have.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    time.tv_sec * 1_000_000 + time.tv_nsec / 1000
}
