//! The cluster's time: this node's wall clock, or the median of all clocks if the two are far apart.
//!
//! Clocks are compared by their origins. A clock's origin is its time at the zero of this node's monotonic clock. So a
//! step of this node's wall clock, as when NTP corrects it, changes neither the other origins nor the corrected time.

use env::{Clock, SystemClock};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use types::Time;

/// A clock that is further from the median of all is corrected. A fail-over takes longer than twice this, so
/// a new owner's time stamps are above its predecessor's.
const SKEW_MAX_US: i64 = 500_000;

/// This node's clock, corrected if it is far from the other nodes'.
#[derive(Default)]
pub struct ClusterClock {
    own: SystemClock,
    shared: Arc<Correction>,
}

#[derive(Default)]
struct Correction {
    /// Its monotonic time is the one that origins refer to.
    reference: SystemClock,
    /// How far the cluster's time was ahead of this node's wall clock at the last change.
    correction_us: AtomicI64,
    /// The origin of the cluster's time, or 0 while the wall clock needs no correction.
    origin_us: AtomicI64,
}

impl ClusterClock {
    /// A clock with the same wall time, whose monotonic time counts from now.
    pub(super) fn share(&self) -> ClusterClock {
        ClusterClock { own: SystemClock::new(), shared: self.shared.clone() }
    }

    pub(super) fn monotonic_us(&self) -> i64 {
        self.shared.reference.monotonic().as_micros() as i64
    }

    /// The origin of this node's wall clock.
    pub(super) fn own_origin_us(&self) -> i64 {
        micros(self.own.now()).saturating_sub(self.monotonic_us())
    }

    /// Follows the median of all origins, which is `median_us` ahead of this node's origin `own_us`.
    pub(super) fn correct(&self, own_us: i64, median_us: i64) {
        let new = correction(median_us);
        let origin = if new == 0 { 0 } else { own_us.saturating_add(new) };
        // Measurements jitter, and each change is a step of the clock.
        let replace = |stored: &AtomicI64, value: i64| {
            let differs = |old: i64| value.abs_diff(old) > SKEW_MAX_US.unsigned_abs() / 2;
            stored
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |old| differs(old).then_some(value))
                .is_ok()
        };
        replace(&self.shared.origin_us, origin);
        if replace(&self.shared.correction_us, new) {
            env::steady::set_correction(new / 1_000_000);
            match new {
                0 => tracing::info!("this node's clock agrees with the cluster's again"),
                _ => tracing::warn!(
                    "this node's clock is {:+.1} s from the cluster's; using the cluster's time until NTP corrects it",
                    -new as f64 / 1e6
                ),
            }
        }
    }
}

impl Clock for ClusterClock {
    fn now(&self) -> Time {
        match self.shared.origin_us.load(Ordering::Relaxed) {
            0 => self.own.now(),
            origin => {
                let us = origin.saturating_add(self.monotonic_us());
                Time {
                    seconds: us.div_euclid(1_000_000),
                    nanoseconds: us.rem_euclid(1_000_000) as u32 * 1000,
                }
            }
        }
    }

    fn monotonic(&self) -> Duration {
        self.own.monotonic()
    }
}

pub(super) fn micros(time: Time) -> i64 {
    time.seconds.saturating_mul(1_000_000).saturating_add(i64::from(time.nanoseconds / 1000))
}

/// Of two middle values, the one that is nearer to zero.
pub(super) fn median(mut offsets: Vec<i64>) -> i64 {
    offsets.sort_unstable();
    let middles = [offsets.get(offsets.len().saturating_sub(1) / 2), offsets.get(offsets.len() / 2)];
    middles.into_iter().flatten().copied().min_by_key(|offset| offset.unsigned_abs()).unwrap_or(0)
}

/// The correction for a clock from which the median of all is `median` ahead.
fn correction(median: i64) -> i64 {
    if median.unsigned_abs() > SKEW_MAX_US.unsigned_abs() { median } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_the_majority_contradicts_is_corrected() {
        let minutes = 300_000_000;
        let correction = |others: Vec<i64>| super::correction(median([others, vec![0]].concat()));
        assert_eq!(correction(vec![]), 0);
        assert_eq!(correction(vec![minutes]), 0, "one against one");
        assert_eq!(correction(vec![minutes, 900]), 0);
        assert_eq!(correction(vec![minutes, minutes + 900]), minutes);
        assert_eq!(correction(vec![-minutes, -minutes, -minutes]), -minutes);
        assert_eq!(correction(vec![200_000, 200_000]), 0, "within the allowed skew");
    }
}
