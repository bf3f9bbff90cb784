//! The rules for snapshot names and schedules, which a restored backup must obey too.

use admin::errors::invalid;
use admin::{ControlError, SetSnapshotSchedule};

/// The end of the message for an invalid name.
pub const NAME_RULE: &str =
    "letters, digits, \"-\", \"_\" or \".\", begins with a letter or digit, and does not end in \".\"";
/// A scheduled snapshot's name adds 16 characters.
const SCHEDULE_NAME_BYTES_MAX: usize = 48;
const PERIOD_SECONDS_MIN: u64 = 60;
const KEEP_MAX: u32 = 4000;
/// A lock cannot be undone, so a time in the wrong unit is refused.
pub const LOCK_SECONDS_MAX: u64 = 100 * 365 * 86_400;

/// Checks the name and the limits of a schedule.
pub fn check_schedule(name: &str, rule: &SetSnapshotSchedule) -> Result<(), ControlError> {
    if rule.every_seconds < PERIOD_SECONDS_MIN
        || !(1..=KEEP_MAX).contains(&rule.keep)
        || rule.lock_seconds > Some(LOCK_SECONDS_MAX)
    {
        return Err(invalid(format!(
            "a schedule needs a period of at least a minute, keeps 1 to {KEEP_MAX} snapshots, and locks for at most 100 years"
        )));
    }
    if name.len() > SCHEDULE_NAME_BYTES_MAX || !namespace::snapshots::is_name(name) {
        return Err(invalid(format!("a schedule name has 1 to {SCHEDULE_NAME_BYTES_MAX} {NAME_RULE}")));
    }
    Ok(())
}
