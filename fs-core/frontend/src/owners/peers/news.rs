//! What an owner's commands have changed for the other owners.
//!
//! News are collected and sent to all others four times a second, if there are any, or at once if a caller waits for
//! them. One owner's batches arrive in order. Entering a batch never calls another owner.

use super::Peers;
use super::{Report, Upkeep};
use crate::propose::run_to_completion;
use crate::quotas::QuotaNews;
use crate::writeback::in_flight::InFlightGuard;
use crate::{Core, Frontend};
use futures_util::future::try_join;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use types::{FsError, Slot, StripeId};
use vfs::OwnerId;

/// The interval between batches.
const PERIOD: Duration = Duration::from_millis(250);

/// What this owner knows of the others, and has to send them.
#[derive(Default)]
pub struct PeerState {
    pub(super) outbox: Mutex<Events>,
    /// The last report that was sent. Locked while a batch is on its way.
    sent: AsyncMutex<Option<Report>>,
    /// Signalled when news should not wait for the next batch.
    urgent: Notify,
    has_new_keys: AtomicBool,
    /// The last report of each other owner.
    pub(super) reports: Mutex<BTreeMap<OwnerId, Report>>,
    pub(super) lent: Mutex<BTreeMap<StripeId, InFlightGuard>>,
    /// Set when this owner's slots must be scanned for missed work, and the others need no notice.
    pub(crate) missed: AtomicBool,
    /// Sums over the reports, for the path of a write.
    pub(crate) for_dirty: AtomicU64,
    pub(crate) inline: AtomicU64,
    pub(crate) reserved: AtomicU64,
    /// The highest `for_dirty` since the drives were last asked for their free space on that account.
    pub(crate) for_dirty_max: AtomicU64,
    /// The free space that this owner leaves to the others, in bytes on drives.
    pub(crate) withheld: AtomicU64,
}

/// Each owner picks what concerns its slots.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Events {
    /// Slots whose usage counters have changed.
    slots: BTreeSet<Slot>,
    /// Borrowed stripe IDs that are no longer in flight.
    pub(super) returned: Vec<StripeId>,
    /// Any slot may have orphans, intents or changed counters that no owner has noted.
    has_missed: bool,
    /// A writer has no space, and waits for the tier.
    is_starved: bool,
}

/// One batch.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct News {
    from: OwnerId,
    events: Events,
    report: Option<Report>,
    quotas: Option<QuotaNews>,
    /// All unlocked keys of filesystems.
    keys: Option<Vec<Vec<u8>>>,
}

pub(super) async fn run(weak: Weak<Core>, peers: Arc<PeerState>) {
    while let Some(core) = weak.upgrade() {
        let this = Frontend(core);
        if let Err(error) = this.peers().send_counted_news(true).await {
            tracing::debug!(%error, "cannot send news to the other owners");
        }
        this.write_back().renew_space_share().await;
        drop(this);
        let _ = tokio::time::timeout(PERIOD, peers.urgent.notified()).await;
    }
}

impl Peers<'_> {
    /// Has the owners of these slots read their usage counters again.
    pub(crate) fn note_changed_slots(self, slots: &[Slot]) {
        let is_own = |slot: &Slot| self.core.owners().owns_slot(*slot);
        if self.core.owners().is_alone() || slots.iter().all(is_own) {
            return self.core.ledger.mark(slots);
        }
        let (own, foreign): (Vec<Slot>, Vec<Slot>) = slots.iter().copied().partition(is_own);
        self.core.ledger.mark(&own);
        self.state.outbox.lock().slots.extend(foreign);
    }

    /// Has the other owners scan their slots for missed work.
    pub(crate) fn announce_missed(self) {
        self.state.outbox.lock().has_missed = true;
    }

    /// Has the other owners move data to the tier.
    pub(crate) fn announce_starved(self) {
        self.state.outbox.lock().is_starved = true;
    }

    /// Gives the other owners the keys that the first has unlocked.
    pub(crate) fn announce_keys(self) {
        self.state.has_new_keys.store(self.core.owners().is_first(), Ordering::SeqCst);
        self.state.urgent.notify_one();
    }

    /// Returns when every owner has the news of every other up to the call.
    pub(crate) async fn exchange_news(self, counts: bool) -> Result<(), FsError> {
        if self.core.owners().is_alone() {
            return Ok(());
        }
        let others = self.notify_others(Upkeep::SendNews { counts });
        Box::pin(try_join(self.send_counted_news(counts), others)).await.map(drop)
    }

    pub(super) async fn send_counted_news(self, counts: bool) -> Result<(), FsError> {
        let counted = if counts { self.core.with_ledger(|_| ()).await } else { Ok(()) };
        self.send_news().await.and(counted)
    }

    /// Returns when the other owners have entered this one's news up to the call.
    pub(crate) async fn send_news(self) -> Result<(), FsError> {
        if self.core.owners().is_alone() {
            return Ok(());
        }
        let this = self.core.clone();
        run_to_completion(async move {
            let peers = this.peers();
            let mut sent = peers.sent.lock().await;
            let report = Some(this.peers().own_report()).filter(|report| sent.as_ref() != Some(report));
            let has_new_keys = peers.has_new_keys.swap(false, Ordering::SeqCst);
            let keys = has_new_keys.then(|| this.encodings().export_keys());
            let (events, quotas) = (std::mem::take(&mut *peers.outbox.lock()), this.quotas().take_news());
            if events == Events::default() && report.is_none() && quotas.is_none() && keys.is_none() {
                return Ok(());
            }
            *sent = report.clone().or(sent.take());
            let news = News { from: this.owners().own(), events, report, quotas, keys };
            // This fails only when the tenure ends.
            this.owners().call_others(Upkeep::News(Box::new(news))).await.map(drop)
        })
        .await
    }

    pub(super) async fn enter_news(self, News { from, events, report, quotas, keys }: News) {
        let Events { mut slots, returned, has_missed, is_starved } = events;
        slots.retain(|slot| self.core.owners().owns_slot(*slot));
        self.core.ledger.mark(&Vec::from_iter(slots));
        for stripe in returned {
            self.state.lent.lock().remove(&stripe);
        }
        if has_missed {
            self.core.ledger.mark_all();
            self.state.missed.store(true, Ordering::Relaxed);
        }
        if is_starved {
            self.core.tier().starve();
        }
        if let Some(report) = report {
            self.enter_report(from, report);
        }
        if let Some(keys) = keys {
            self.core.encodings().import_keys(&keys);
        }
        if let Some(quotas) = quotas {
            self.core.quotas().enter_quota_news(from, quotas).await;
        }
    }
}
