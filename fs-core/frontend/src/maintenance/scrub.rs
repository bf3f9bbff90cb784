//! Scrubbing: reads every chunk of every stripe once per period, and repairs those that are damaged or
//! missing.
//!
//! It walks the metadata store rather than the drives' listings, so that it detects a chunk that a drive lost
//! or never wrote. Progress is checkpointed per slot, and a restart resumes from there.

use super::Maintenance;
use crate::metadata_read::read;
use crate::owners::peers::Upkeep;
use crate::{Core, Frontend, PlacedStripe, StripeError};
use namespace::Action;
use namespace::queries::accounts;
use namespace::queries::pending::{self, StripeAt};
use namespace::records::{Scrub, ScrubAt};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use types::{Cred, FsError, FsId, InodeId, Slot, StripeId, Time};

/// Minimum scrub rate, in bytes of chunks per second.
const RATE_MIN: u64 = 256 << 10;
/// Delay before the first pass.
const FIRST: Duration = Duration::from_secs(60);
/// The longest interval between passes.
const LOOK_MAX: Duration = Duration::from_secs(3600);
/// A slot that could not be read completely is retried after 1/`AGAIN_PART` of the period. That delay doubles
/// up to `AGAIN_MAX` times.
const AGAIN_PART: u32 = 16;
const AGAIN_MAX: u32 = 3;
/// Stripes looked up in one step.
const PAGE: usize = 64;
/// The longest interval between checkpoints of a slot's progress.
const NOTE_MAX: Duration = Duration::from_secs(60);

/// Scrub progress and findings since startup.
#[derive(Default)]
pub(crate) struct Scrubbed {
    bytes: u64,
    /// Bytes of chunks still to read in the slots that are due.
    left: u64,
    /// Per slot, the number of stripes that were unreadable when last scrubbed.
    lost: BTreeMap<Slot, u64>,
    /// Slots that could not be read completely, and when to retry them.
    again: BTreeMap<Slot, Again>,
    /// Start of the last complete scrub of the least recently scrubbed slot; `None` if a slot has had none.
    whole: Option<Time>,
}

/// A scheduled retry.
#[derive(Clone, Copy, Default)]
struct Again {
    /// On the monotonic clock.
    at: Duration,
    times: u32,
    /// Stripes that could not be verified.
    failed: u64,
}

/// A summary of scrubbing over all slots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct ScrubReport {
    /// Bytes of chunks read since startup.
    pub bytes: u64,
    /// Bytes of chunks that are due and have not been read yet.
    pub left: u64,
    /// Stripes that had too few chunks left when last scrubbed.
    pub lost: u64,
    /// All data written before this time has been scrubbed since; `None` if some has never been scrubbed.
    pub whole: Option<Time>,
}

impl Scrubbed {
    pub(crate) fn report(&self) -> ScrubReport {
        let &Scrubbed { bytes, left, ref lost, whole, .. } = self;
        ScrubReport { bytes, left, lost: lost.values().sum(), whole }
    }
}

pub(super) async fn run(weak: Weak<Core>, period: Duration) {
    if period.is_zero() {
        return;
    }
    tokio::time::sleep(FIRST.min(period / 8)).await;
    loop {
        let result = pass(&weak, period / 2, NOTE_MAX.min(period / 64)).await;
        if let Some(this) = weak.upgrade().map(Frontend) {
            let again = this.maintenance().state.progress.scrubbed.lock().again.clone();
            let failed: u64 = again.values().filter(|it| it.times > 1).map(|it| it.failed).sum();
            let skipped = (failed > 0).then(|| format!("{failed} stripes cannot be verified"));
            this.maintenance().note_outcome(
                "scrubbing",
                None,
                result.err().map(|it| it.to_string()).or(skipped),
            );
        }
        match result {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => tracing::warn!(%error, "scrub interrupted; will resume later"),
        }
        tokio::time::sleep((period / 16).min(LOOK_MAX)).await;
    }
}

/// Scrubs all slots that have not been scrubbed for `age`, taking about that long. Returns false if the
/// frontend is gone. The other half of the period is slack for times when scrubbing does not run. After a
/// crash, at most `note` worth of scrubbing is repeated.
async fn pass(weak: &Weak<Core>, age: Duration, note: Duration) -> Result<bool, FsError> {
    let Some(core) = weak.upgrade() else { return Ok(false) };
    let (due, rate) = Frontend(core).maintenance().scrub_due(age).await?;
    let mut result = Ok(true);
    for (slot, at) in due {
        let Some(core) = weak.upgrade() else { return Ok(false) };
        let mut at = Frontend(core).maintenance().begin_slot(slot, at);
        loop {
            let Some(this) = weak.upgrade().map(Frontend) else { return Ok(false) };
            let page = this.query_decodable(|map| pending::live_in(map, slot, at.after, PAGE)).await;
            // A slot with unreadable records does not hold up the others.
            if matches!(page, Err(FsError::Io)) {
                result = Err(FsError::Io);
                break;
            }
            let page = page?;
            if page.is_empty() {
                this.maintenance().end_slot(at).await?;
                break;
            }
            drop(this);
            for (place, record) in page {
                if record.is_tiered() {
                    at.after = Some(place);
                    tokio::task::yield_now().await;
                    continue;
                }
                let Some(this) = weak.upgrade().map(Frontend) else { return Ok(false) };
                let begin = this.clock.monotonic();
                this.maintenance()
                    .scrub_stripe(place.fs, PlacedStripe::of(place.stripe, &record), &mut at)
                    .await;
                at.after = Some(place);
                let took = this.clock.monotonic().saturating_sub(begin);
                this.maintenance().note_slot(&mut at, note).await?;
                drop(this);
                let share = Duration::from_secs_f64(record.stored_bytes() as f64 / rate);
                tokio::time::sleep(share.saturating_sub(took).max(took)).await;
                env::share::yield_to_applications(record.stored_bytes()).await;
            }
        }
    }
    result
}

/// Scrub progress within a slot.
struct Reading {
    slot: Slot,
    begun: Time,
    /// Start time of the last complete pass.
    whole: Option<Time>,
    after: Option<StripeAt>,
    /// Stripes that are lost, that could not be verified, and that had chunks on unavailable drives.
    lost: u64,
    failed: u64,
    away: u64,
    /// Time of the last checkpoint, on the monotonic clock.
    noted: Duration,
}

impl Reading {
    fn failed(&mut self, stripe: StripeId, error: &dyn std::error::Error) {
        tracing::warn!(stripe = stripe.0, %error, "a stripe could not be scrubbed");
        self.failed += 1;
    }
}

impl Maintenance<'_> {
    /// Scrubs everything now. Scrubbing also runs slowly in the background.
    ///
    /// # Errors
    /// Any error from reading or updating the metadata.
    #[env::boxed]
    pub async fn scrub(&self) -> Result<(), FsError> {
        self.core.peers().refresh_reports().await;
        self.core.peers().on_all_owners(Upkeep::Scrub).await.map(drop)
    }

    pub(crate) async fn scrub_own(self) -> Result<(), FsError> {
        pass(&std::sync::Arc::downgrade(&self.core.0), Duration::ZERO, NOTE_MAX).await.map(drop)
    }

    /// The slots that are due, least recently scrubbed first, and the rate in bytes per second.
    async fn scrub_due(self, age: Duration) -> Result<(Vec<(Slot, Scrub)>, f64), FsError> {
        let (now, monotonic) = (self.core.clock.now(), self.core.clock.monotonic());
        let again = self.state.progress.scrubbed.lock().again.clone();
        let found = self.core.with_ledger(|sums| {
            let with = sums.slots.iter().filter(|(_, account)| account.stripes > 0);
            (with.map(|(slot, account)| (*slot, account.stored)).collect::<Vec<_>>(), sums.total.stored)
        });
        let (slots, total) = found.await?;
        let (mut due, mut left, mut oldest) = (Vec::new(), 0, Some(now));
        {
            let view = self.core.undecodable.skipping_view(self.core.stale_view());
            for &(slot, stored) in &slots {
                let at = read(&view, |map| pending::scrub(map, slot)).await?;
                oldest = oldest.min(at.whole);
                // A clock that was set back must not prevent scrubbing.
                let fresh = at.whole.is_some_and(|whole| whole <= now && now < after(whole, age));
                let put_off = !age.is_zero() && again.get(&slot).is_some_and(|again| monotonic < again.at);
                if !fresh && !put_off {
                    left += stored;
                    due.push((slot, at));
                }
            }
        }
        due.sort_by_key(|(_, at)| (at.now.is_none(), at.whole));
        let mut scrubbed = self.state.progress.scrubbed.lock();
        (scrubbed.left, scrubbed.whole) = (left, oldest);
        // A slot without stripes has no lost ones. `slots` is sorted, like the usage counters.
        scrubbed.again.retain(|slot, _| slots.binary_search_by_key(slot, |(with, _)| *with).is_ok());
        scrubbed.lost.retain(|slot, _| slots.binary_search_by_key(slot, |(with, _)| *with).is_ok());
        let seconds = age.as_secs_f64();
        let rate = if seconds > 0.0 { (total as f64 / seconds).max(RATE_MIN as f64) } else { f64::INFINITY };
        Ok((due, rate))
    }

    fn begin_slot(self, slot: Slot, at: Scrub) -> Reading {
        let (now, noted) = (self.core.clock.now(), self.core.clock.monotonic());
        let begun = at.now.map_or(now, |at| at.begun);
        let after = at.now.map(|at| StripeAt { fs: at.fs, stripe: at.stripe });
        Reading { slot, begun, whole: at.whole, after, lost: 0, failed: 0, away: 0, noted }
    }

    async fn scrub_stripe(self, fs: FsId, place: PlacedStripe, at: &mut Reading) {
        // The page may have been read long ago, and a stripe freed since then is not damage. A stripe that is
        // live now is freed only after it has been garbage for a while.
        let result = match self.is_live(fs, place).await {
            Ok(true) => self.core.stripes.verify(place).await,
            Ok(false) => Err(StripeError::Gone(place.stripe)),
            Err(error) => return at.failed(place.stripe, &error),
        };
        let bytes = place.chunk_stored_bytes() * place.width();
        {
            let mut scrubbed = self.state.progress.scrubbed.lock();
            scrubbed.bytes += bytes;
            scrubbed.left = scrubbed.left.saturating_sub(bytes);
        }
        at.away += result.as_ref().map_or(0, |verified| u64::from(verified.away > 0));
        match result {
            // If the stripe was freed meanwhile, the orphan scan asks the shard and frees the rewritten
            // chunks.
            Ok(verified) if verified.repaired > 0 => tracing::warn!(
                stripe = place.stripe.0,
                chunks = verified.repaired,
                "scrub found and repaired damaged chunks"
            ),
            Ok(_) => {}
            Err(StripeError::Gone(_)) => match self.is_live(fs, place).await {
                Ok(true) => {
                    tracing::error!(
                        stripe = place.stripe.0,
                        fs = fs.0,
                        "too few chunks of a stripe are left: data are lost"
                    );
                    at.lost += 1;
                    let lost = at.lost;
                    let mut scrubbed = self.state.progress.scrubbed.lock();
                    let known = scrubbed.lost.entry(at.slot);
                    known.and_modify(|known| *known = lost.max(*known)).or_insert(lost);
                }
                Ok(false) => {}
                Err(error) => at.failed(place.stripe, &error),
            },
            Err(error) => at.failed(place.stripe, &error),
        }
    }

    /// Whether any file refers to a stripe at this place. A dead or re-encoded stripe never returns to it.
    async fn is_live(self, fs: FsId, place: PlacedStripe) -> Result<bool, FsError> {
        let known = self.core.query_stale(|map| accounts::find_stripe(map, place.stripe)).await?;
        Ok(known.is_some_and(|known| known.live && known.record.group == place.group)
            && !self.core.removals().is_gone(fs))
    }

    async fn note_slot(self, at: &mut Reading, every: Duration) -> Result<(), FsError> {
        let now = self.core.clock.monotonic();
        let Some(last) = at.after.filter(|_| now.saturating_sub(at.noted) >= every) else { return Ok(()) };
        at.noted = now;
        let under_way = ScrubAt { begun: at.begun, fs: last.fs, stripe: last.stripe };
        self.note(at.slot, Scrub { whole: at.whole, now: Some(under_way) }).await
    }

    async fn end_slot(self, at: Reading) -> Result<(), FsError> {
        {
            let mut scrubbed = self.state.progress.scrubbed.lock();
            if at.lost > 0 {
                scrubbed.lost.insert(at.slot, at.lost)
            } else {
                scrubbed.lost.remove(&at.slot)
            };
        }
        let whole = if at.failed + at.away == 0 { Some(at.begun) } else { at.whole };
        self.postpone(&at);
        self.note(at.slot, Scrub { whole, now: None }).await
    }

    /// Schedules a retry, with exponential backoff, for a slot that was not read completely.
    fn postpone(self, at: &Reading) {
        let mut scrubbed = self.state.progress.scrubbed.lock();
        if at.failed + at.away == 0 {
            scrubbed.again.remove(&at.slot);
            return;
        }
        if at.away > 0 {
            tracing::info!(
                slot = at.slot.0,
                stripes = at.away,
                "drives were unavailable while a slot was scrubbed; will retry"
            );
        }
        let Again { times, .. } = scrubbed.again.get(&at.slot).copied().unwrap_or_default();
        let pause = self.core.options.scrub_period / AGAIN_PART * (1 << times);
        let again = Again {
            at: self.core.clock.monotonic() + pause,
            times: (times + 1).min(AGAIN_MAX),
            failed: at.failed,
        };
        scrubbed.again.insert(at.slot, again);
    }

    async fn note(self, slot: Slot, scrub: Scrub) -> Result<(), FsError> {
        let action = Action::NoteScrub { near: InodeId::new(slot, 0), scrub };
        self.core.propose_as(Cred::root(), FsId(0), action).await.map(drop)
    }
}

fn after(time: Time, age: Duration) -> Time {
    let nanoseconds = time.nanoseconds + age.subsec_nanos();
    let (carry, nanoseconds) = (i64::from(nanoseconds >= 1_000_000_000), nanoseconds % 1_000_000_000);
    let seconds = i64::try_from(age.as_secs()).unwrap_or(i64::MAX);
    Time { seconds: time.seconds.saturating_add(seconds).saturating_add(carry), nanoseconds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_while_after_is_later() {
        let time = |seconds, nanoseconds| Time { seconds, nanoseconds };
        assert_eq!(after(time(-1, 999_999_999), Duration::new(3, 1)), time(3, 0));
        assert_eq!(after(time(5, 7), Duration::new(0, 2)), time(5, 9));
    }
}
