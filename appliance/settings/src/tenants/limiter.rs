//! A tenant's limits on bandwidth and operations, on one node.
//!
//! Each limit is a virtual clock that a request advances by its share of a second. A request waits until that clock
//! is at most [`BURST`] ahead of the real one, so requests leave in the order in which they came.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use vfs::{Pause, Throttle};

/// A tenant that was idle may use this much of its rate at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Rate {
    per_second: Option<u64>,
    /// When all that was charged is paid for.
    paid: Option<Instant>,
}

impl Rate {
    /// Returns how long the request waits.
    fn charge(&mut self, amount: u64) -> Duration {
        let Some(per_second) = self.per_second.filter(|_| amount > 0) else { return Duration::ZERO };
        let now = Instant::now();
        let cost = Duration::from_secs_f64(amount as f64 / per_second as f64);
        let paid = self.paid.insert(self.paid.map_or(now, |paid| paid.max(now)) + cost);
        paid.saturating_duration_since(now + BURST)
    }
}

/// The limits of one tenant, and its counters for the metrics.
#[derive(Default)]
pub struct Limiter {
    /// Of bytes and of operations.
    rates: Mutex<[Rate; 2]>,
    /// Ends all waits.
    changed: watch::Sender<()>,
    /// The operations that were charged.
    pub operations: AtomicU64,
    /// The bytes that were charged.
    pub bytes: AtomicU64,
    /// The time that requests have waited.
    pub delay_us: AtomicU64,
}

impl Limiter {
    /// Puts limits in force. If they are new, the requests that wait go on.
    pub fn set(&self, bandwidth: Option<u64>, operations: Option<u32>) {
        let (mut rates, limits) = (self.rates.lock(), [bandwidth, operations.map(u64::from)]);
        if rates.iter().map(|rate| rate.per_second).ne(limits) {
            *rates = limits.map(|per_second| Rate { per_second, paid: None });
            self.changed.send_replace(());
        }
    }
}

impl Throttle for Limiter {
    fn limits_bandwidth(&self) -> bool {
        self.rates.lock()[0].per_second.is_some()
    }

    fn limits_operations(&self) -> bool {
        self.rates.lock()[1].per_second.is_some()
    }

    fn charge(&self, operations: u32, bytes: u64) -> Option<Pause> {
        self.operations.fetch_add(operations.into(), Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut rates = self.rates.lock();
        let delay = rates[0].charge(bytes).max(rates[1].charge(operations.into()));
        if delay.is_zero() {
            return None;
        }
        self.delay_us.fetch_add(delay.as_micros() as u64, Ordering::Relaxed);
        let mut changed = self.changed.subscribe();
        Some(Box::pin(async move { drop(timeout(delay, changed.changed()).await) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_wait_once_the_burst_is_used_up_and_not_after_the_limit_is_lifted() {
        let mut rate = Rate { per_second: Some(100), paid: None };
        assert_eq!(rate.charge(100), Duration::ZERO);
        let delay = rate.charge(100_000);
        assert!(delay > Duration::from_secs(900) && delay <= Duration::from_secs(1000), "{delay:?}");
        assert_eq!(rate.charge(0), Duration::ZERO);

        let limiter = Limiter::default();
        limiter.set(Some(1 << 20), None);
        assert!(limiter.charge(1, 1 << 30).is_some() && limiter.charge(1, 0).is_none());
        limiter.set(None, None);
        assert!(limiter.charge(1, 1 << 30).is_none());
    }
}
