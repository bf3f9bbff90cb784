//! The adjustable thresholds of alerts. The daemon's monitor keeps them equal to the stored settings.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering};

/// A number that decides when an alert is raised.
#[derive(Debug)]
pub struct Threshold {
    /// The alert's kind, a dot, and the unit.
    pub name: &'static str,
    /// What it means.
    pub description: &'static str,
    /// Its value unless it is set.
    pub default: u32,
    /// The values that it may have.
    pub range: RangeInclusive<u32>,
    value: AtomicU32,
}

impl Threshold {
    /// The value in force.
    #[must_use]
    pub fn get(&self) -> u32 {
        self.value.load(Ordering::Relaxed)
    }

    /// Puts a value in force. Without one in the range, that is the default.
    pub fn set(&self, value: Option<u32>) {
        let value = value.filter(|value| self.range.contains(value));
        self.value.store(value.unwrap_or(self.default), Ordering::Relaxed);
    }

    /// For a percentage: that share of `total`, rounded up.
    #[must_use]
    pub fn percent_of(&self, total: u64) -> u64 {
        u64::try_from((u128::from(total) * u128::from(self.get())).div_ceil(100)).unwrap_or(u64::MAX)
    }
}

macro_rules! thresholds {
    ($($item:ident: $name:literal = $default:literal in $range:expr, $description:literal;)*) => {
        $(#[doc = $description]
        pub static $item: Threshold = Threshold {
            name: $name,
            description: $description,
            default: $default,
            range: $range,
            value: AtomicU32::new($default),
        };)*

        /// All thresholds.
        pub static ALL: &[&Threshold] = &[$(&$item),*];
    };
}

thresholds! {
    FULL_PERCENT: "nearly_full.percent" = 10 in 1..=95,
        "Warn when less than this percentage of the space is available.";
    FULL_CRITICAL_PERCENT: "nearly_full.critical_percent" = 3 in 1..=95,
        "Critical when less than this percentage of the space is available.";
    QUOTA_PERCENT: "quota.percent" = 95 in 1..=100,
        "Warn when a quota reaches this percentage of a hard limit.";
    TIER_PERCENT: "tier_full.percent" = 90 in 1..=100,
        "Warn when tiered objects reach this percentage of their policy's capacity.";
    SLOW_MS: "drive_slow.milliseconds" = 500 in 1..=60_000,
        "Warn when a drive's mean latency exceeds this, and five times that of the others.";
    DAMAGED_CHUNKS: "drive_failing.damaged_chunks" = 10 in 1..=1_000_000,
        "Warn when this many damaged chunks have been found on a drive.";
    NODE_DOWN_SECONDS: "node_down.seconds" = 10 in 5..=3600,
        "Warn when a node has not answered for this long.";
    SKEW_MS: "clock_skew.milliseconds" = 400 in 50..=60_000,
        "Warn when a node's clock differs from the cluster's by more than this.";
    EXPIRY_DAYS: "certificate_expiring.days" = 21 in 1..=365,
        "Warn this many days before a certificate expires.";
    EXPIRY_CRITICAL_DAYS: "certificate_expiring.critical_days" = 3 in 1..=365,
        "Critical this many days before a certificate expires.";
}
