//! Chooses [the cluster's time](env::cluster_clock): this node's wall clock, or the median of all clocks if the two are
//! far apart.

use env::{Clock, SystemClock, cluster_clock};
use types::Time;

/// A clock that is further from the median of all is corrected. A fail-over takes longer than twice this, so
/// a new owner's time stamps are above its predecessor's.
const SKEW_MAX_US: i64 = 500_000;

/// What a heartbeat has shown of another node's clock.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// The origin of its wall clock.
    pub(super) origin_us: i64,
    /// The origin of the median that it has found.
    pub(super) median_origin_us: i64,
    /// The origin of this node's wall clock at that time.
    own_origin_us: i64,
}

impl Reading {
    /// At this node's `uptime_us`, the other wall clock showed `clock_us`, and its median was `median_us` ahead of it.
    pub(super) fn new(uptime_us: i64, clock_us: i64, median_us: i64) -> Reading {
        let origin_us = clock_us.saturating_sub(uptime_us);
        Reading {
            origin_us,
            median_origin_us: origin_us.saturating_add(median_us),
            own_origin_us: own_origin_us(),
        }
    }

    /// Whether this node's wall clock, whose origin is now `own_us`, has been stepped since.
    pub(super) fn precedes_step_to(&self, own_us: i64) -> bool {
        self.own_origin_us.abs_diff(own_us) > SKEW_MAX_US.unsigned_abs()
    }
}

/// How far the clock with `origin_us` is ahead of a wall clock that now shows `clock_us`.
pub(super) fn ahead_us(origin_us: i64, clock_us: i64) -> i64 {
    origin_us.saturating_add(cluster_clock::uptime_us()).saturating_sub(clock_us)
}

/// The origin of this node's wall clock.
pub(super) fn own_origin_us() -> i64 {
    micros(SystemClock::new().now()).saturating_sub(cluster_clock::uptime_us())
}

/// Follows the median of all origins, which is `median_us` ahead of this node's origin `own_us`.
pub(super) fn correct(own_us: i64, median_us: i64) {
    let origin = (correction(median_us) != 0).then(|| own_us.saturating_add(median_us));
    match (cluster_clock::origin_us(), origin) {
        (None, None) => return,
        // Measurements jitter, and each change is a step of the clock.
        (Some(old), Some(new)) if old.abs_diff(new) <= SKEW_MAX_US.unsigned_abs() / 2 => return,
        (_, None) => tracing::info!("this node's clock agrees with the cluster's again"),
        (_, Some(_)) => tracing::warn!(
            "this node's clock is {:+.1} s from the cluster's; using the cluster's time until NTP corrects it",
            -(median_us as f64) / 1e6
        ),
    }
    cluster_clock::follow(origin);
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
