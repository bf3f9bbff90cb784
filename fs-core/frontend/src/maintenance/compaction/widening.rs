//! Widening: compacts the stripes that were written with fewer data chunks while drives were away.
//!
//! Such a stripe has all its parity, but takes more space, and only on some drives. The stripe records are scanned
//! after a start and after such writes, as soon as all drives are back.

use super::{Maintenance, Pace, Selection};
use crate::{Core, Frontend, Room};
use namespace::queries::accounts;
use namespace::records::Stripe;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};
use types::limits::BLOCK_BYTES;
use types::{FsError, Slot};

/// The first and the longest pause before narrow stripes that may have stayed are tried again.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(6 * 3600));
/// How long a shutdown waits for the stripe that is being widened.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(weak: Weak<Core>, period: Duration) {
    let (mut scanned, mut retry, mut pause) = (None, None, RETRY_PAUSE.0);
    loop {
        sleep(period).await;
        let Some(this) = weak.upgrade().map(Frontend) else { return };
        let Some(written) = this.stripes.narrow_stripes().filter(|_| this.stripes.may_free()) else {
            continue;
        };
        // Without two data chunks, no stripe can be narrow.
        if this.stripes.stripe_bytes_full() <= BLOCK_BYTES || this.stripes.metadata_room() < Room::Scarce {
            continue;
        }
        let is_new = scanned.replace(written) != Some(written);
        if !is_new && retry.is_none_or(|at| Instant::now() < at) {
            continue;
        }
        pause = if is_new { RETRY_PAUSE.0 } else { (pause * 2).min(RETRY_PAUSE.1) };
        let found = this.maintenance().widen().await;
        // The last narrow stripes may not have been committed yet.
        retry = (found != Ok(false) || (is_new && written > 0)).then(|| Instant::now() + pause);
    }
}

impl<'a> Maintenance<'a> {
    /// Ends widening after its current stripe, so that a shutdown leaves no orphan chunks.
    pub async fn stop_widening(self) {
        if let Ok(mut is_stopped) = timeout(STOP_TIMEOUT, self.state.is_widening_stopped.lock()).await {
            *is_stopped = true;
        }
    }

    /// A guard to hold while a stripe is widened. Fails if widening has stopped, or if drives are away again.
    pub(super) async fn begin_stripe(
        self,
        selection: Selection,
    ) -> Result<Option<MutexGuard<'a, bool>>, FsError> {
        if selection == Selection::Sparse {
            return Ok(None);
        }
        let is_stopped = self.state.is_widening_stopped.lock().await;
        if *is_stopped || self.core.stripes.narrow_stripes().is_none() {
            return Err(FsError::Delay);
        }
        Ok(Some(is_stopped))
    }

    /// Returns whether narrow stripes may be left. A failure in one slot does not block the others.
    async fn widen(self) -> Result<bool, FsError> {
        let slots = self.core.with_ledger(|sums| {
            sums.slots.iter().filter(|(_, it)| it.stripes > 0).map(|(slot, _)| *slot).collect::<Vec<_>>()
        });
        let mut has_found = false;
        for slot in slots.await? {
            has_found |= self.widen_slot(slot).await.unwrap_or_else(|error| {
                tracing::debug!(slot = slot.0, %error, "cannot widen stripes now; will retry");
                true
            });
        }
        Ok(has_found)
    }

    /// Returns whether the slot had narrow stripes.
    async fn widen_slot(self, slot: Slot) -> Result<bool, FsError> {
        let mut has_found = false;
        let filesystems = self.core.query_stale(|map| accounts::filesystems_in(map, slot)).await?;
        for fs in filesystems.into_iter().filter(|fs| self.core.removals().has_files(*fs)) {
            let mut after = None;
            loop {
                let (mut stripes, next) = self.live_after(fs, slot, after).await?;
                stripes.retain(|_, counted| self.is_narrow(&counted.record));
                has_found |= !stripes.is_empty();
                if !stripes.is_empty() && !self.core.encodings().is_locked(fs).await {
                    self.core.stripes.narrow_stripes().ok_or(FsError::Delay)?;
                    // It rests after each stripe for as long as that took.
                    self.compact_stripes(fs, slot, stripes, Selection::Narrow, &mut Pace::awaited()).await?;
                }
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(has_found)
    }

    /// A stripe that is too short for a block in each chunk has one data chunk in any case.
    fn is_narrow(self, record: &Stripe) -> bool {
        let full = self.core.stripes.stripe_bytes_full();
        usize::from(record.data_chunks) * BLOCK_BYTES < full
            && record.stored_length() as usize >= full
            && !self.core.stripes.is_reencoding(record.group)
    }
}
