//! The change time that Windows lets clients set. Only SMB shows it, and only until the real ctime next advances.
//!
//! Older mounts could not decode a further field, so it travels in [`Attr::device`] of inodes that are no devices, as
//! the halves of a FILETIME (`docs/formats/keys.md`).

use crate::{Attr, Device, FileKind, FlagChange, Flags, SetAttr, Time};

const TICKS_PER_SECOND: u64 = 10_000_000;
const NANOSECONDS_PER_TICK: u32 = 100;
const SECONDS_BEFORE_1970: i64 = 11_644_473_600;
/// In the mask of a [`FlagChange`]; no inode has it.
const SETS_WINDOWS_CTIME: Flags = Flags(0x8000_0000);

fn ticks(time: Time) -> Option<u64> {
    let seconds = u64::try_from(time.seconds.checked_add(SECONDS_BEFORE_1970)?).ok()?;
    seconds.checked_mul(TICKS_PER_SECOND)?.checked_add(u64::from(time.nanoseconds / NANOSECONDS_PER_TICK))
}

impl Attr {
    fn is_device(&self) -> bool {
        matches!(self.kind, FileKind::CharDevice | FileKind::BlockDevice)
    }

    /// The numbers of a device node; zero for other inodes.
    #[must_use]
    pub fn rdev(&self) -> Device {
        if self.is_device() { self.device } else { Device::default() }
    }

    /// The change time that SMB shows, in whole ticks.
    #[must_use]
    pub fn windows_ctime(&self) -> Time {
        let ticks = u64::from(self.device.major) << 32 | u64::from(self.device.minor);
        if ticks == 0 || self.is_device() {
            let Time { seconds, nanoseconds } = self.ctime;
            return Time { seconds, nanoseconds: nanoseconds - nanoseconds % NANOSECONDS_PER_TICK };
        }
        Time {
            seconds: (ticks / TICKS_PER_SECOND) as i64 - SECONDS_BEFORE_1970,
            nanoseconds: (ticks % TICKS_PER_SECOND) as u32 * NANOSECONDS_PER_TICK,
        }
    }

    /// Sets the change time that SMB shows; `None` stands for the real one.
    pub fn set_windows_ctime(&mut self, time: Option<Time>) {
        if !self.is_device() {
            let ticks = time.and_then(ticks).unwrap_or(0);
            self.device = Device { major: (ticks >> 32) as u32, minor: ticks as u32 };
        }
    }

    /// Records a change at `time`, unless there is a later one.
    pub fn advance_ctime(&mut self, time: Time) {
        if time > self.ctime {
            self.ctime = time;
            self.set_windows_ctime(None);
        }
    }
}

impl SetAttr {
    /// Marks the `if_ctime` of its request as the new Windows change time instead of a condition. An older owner
    /// refuses such a request with `Busy` or `Invalid`, and this release with `NotSupported` before cluster version 7.
    #[must_use]
    pub fn with_windows_ctime(self) -> SetAttr {
        let flags = self.flags.unwrap_or(FlagChange::of(Flags(0), false));
        SetAttr { flags: Some(FlagChange { mask: flags.mask.union(SETS_WINDOWS_CTIME), ..flags }), ..self }
    }

    /// Whether it has the mark of [`Self::with_windows_ctime`].
    #[must_use]
    pub fn sets_windows_ctime(&self) -> bool {
        self.flags.is_some_and(|flags| flags.mask.has(SETS_WINDOWS_CTIME))
    }

    /// Its change of flags, without that mark.
    #[must_use]
    pub fn flag_change(&self) -> Option<FlagChange> {
        let flags = self.flags.filter(|flags| flags.mask != SETS_WINDOWS_CTIME)?;
        Some(FlagChange { mask: flags.mask.without(SETS_WINDOWS_CTIME), ..flags })
    }
}
