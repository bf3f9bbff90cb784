//! The change time that Windows lets clients set. Only SMB shows it, and only until the real ctime next advances.
//!
//! The wire and the log have no field for it (`docs/formats/keys.md`). The `pack` and `unpack` methods convert to and
//! from their form, and are only for encoders and decoders.

use crate::{Attr, Device, FlagChange, Flags, SetAttr, Time};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::num::NonZeroU64;

const TICKS_PER_SECOND: u64 = 10_000_000;
const NANOSECONDS_PER_TICK: u32 = 100;
const SECONDS_BEFORE_1970: i64 = 11_644_473_600;
/// In the mask of a [`FlagChange`]; no inode has it.
const SETS_WINDOWS_CTIME: Flags = Flags(0x8000_0000);

fn ticks(time: Time) -> Option<NonZeroU64> {
    let seconds = u64::try_from(time.seconds.checked_add(SECONDS_BEFORE_1970)?).ok()?;
    let rest = u64::from(time.nanoseconds / NANOSECONDS_PER_TICK);
    NonZeroU64::new(seconds.checked_mul(TICKS_PER_SECOND)?.checked_add(rest)?)
}

impl Attr {
    /// The change time that SMB shows, in whole ticks.
    #[must_use]
    pub fn windows_ctime(&self) -> Time {
        let Some(ticks) = self.windows_ctime_ticks.map(NonZeroU64::get) else {
            let Time { seconds, nanoseconds } = self.ctime;
            return Time { seconds, nanoseconds: nanoseconds - nanoseconds % NANOSECONDS_PER_TICK };
        };
        Time {
            seconds: (ticks / TICKS_PER_SECOND) as i64 - SECONDS_BEFORE_1970,
            nanoseconds: (ticks % TICKS_PER_SECOND) as u32 * NANOSECONDS_PER_TICK,
        }
    }

    /// Sets the change time that SMB shows; `None` stands for the real one, which a device always shows.
    pub fn set_windows_ctime(&mut self, time: Option<Time>) {
        self.windows_ctime_ticks = time.filter(|_| !self.kind.is_device()).and_then(ticks);
    }

    /// Records a change at `time`, unless there is a later one.
    pub fn advance_ctime(&mut self, time: Time) {
        if time > self.ctime {
            self.ctime = time;
            self.windows_ctime_ticks = None;
        }
    }

    /// The encoded form: the device numbers hold the halves of the Windows change time.
    #[must_use]
    pub fn pack(&self) -> Cow<'_, Attr> {
        let Some(ticks) = self.windows_ctime_ticks.map(NonZeroU64::get) else { return Cow::Borrowed(self) };
        let device = Device { major: (ticks >> 32) as u32, minor: ticks as u32 };
        Cow::Owned(Attr { device, windows_ctime_ticks: None, ..self.clone() })
    }

    /// Reverses [`Self::pack`].
    #[must_use]
    pub fn unpack(mut self) -> Attr {
        if !self.kind.is_device() {
            let Device { major, minor } = std::mem::take(&mut self.device);
            self.windows_ctime_ticks = NonZeroU64::new((u64::from(major) << 32) | u64::from(minor));
        }
        self
    }
}

// `remote = "Self"` derives the inherent functions that these two call.
impl Serialize for Attr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Attr::serialize(&self.pack(), serializer)
    }
}

impl<'de> Deserialize<'de> for Attr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Attr, D::Error> {
        Attr::deserialize(deserializer).map(Attr::unpack)
    }
}

impl SetAttr {
    /// Makes it the encoded form: the request's `if_ctime` holds the Windows change time, and a flag marks that.
    pub fn pack(&mut self, if_ctime: &mut Option<Time>) {
        if let Some(time) = self.windows_ctime.take() {
            let flags = self.flags.get_or_insert(FlagChange::of(Flags(0), false));
            flags.mask = flags.mask.union(SETS_WINDOWS_CTIME);
            *if_ctime = Some(time);
        }
    }

    /// Reverses [`Self::pack`]. A mark without a time stays, and is refused like any unknown flag.
    pub fn unpack(&mut self, if_ctime: &mut Option<Time>) {
        if let Some(flags) = self.flags.filter(|it| it.mask.has(SETS_WINDOWS_CTIME) && if_ctime.is_some()) {
            let mask = flags.mask.without(SETS_WINDOWS_CTIME);
            self.flags = (mask.0 != 0).then_some(FlagChange { mask, ..flags });
            self.windows_ctime = if_ctime.take();
        }
    }
}
