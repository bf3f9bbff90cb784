//! FILETIME (MS-FSCC 2.1.1).

use types::Time;

const TICKS_PER_SECOND: i128 = 10_000_000;
const SECONDS_BEFORE_1970: i128 = 11_644_473_600;

/// Units of 100 ns since 1601-01-01 UTC.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FileTime(pub u64);

impl From<Time> for FileTime {
    /// Times outside the range become its first or last value; 0 is avoided, as it means "no time".
    fn from(time: Time) -> FileTime {
        let seconds = i128::from(time.seconds) + SECONDS_BEFORE_1970;
        let ticks = seconds * TICKS_PER_SECOND + i128::from(time.nanoseconds / 100);
        FileTime(ticks.clamp(1, i64::MAX.into()) as u64)
    }
}

impl From<FileTime> for Time {
    fn from(time: FileTime) -> Time {
        let ticks = i128::from(time.0);
        Time {
            seconds: (ticks / TICKS_PER_SECOND - SECONDS_BEFORE_1970) as i64,
            nanoseconds: (ticks % TICKS_PER_SECOND) as u32 * 100,
        }
    }
}
