//! An owner's exchanges with the first owner, which also has them with itself.
//!
//! An exchange reports usage and holdings, and brings back notices and allowances. An owner has one at a time. It never
//! accepts state that is pushed to it: another owner can only prompt an exchange. So a deposed owner cannot set it back.

use super::allowances::{Demand, Grant};
use super::notices::SharedState;
use super::{Holdings, Notices, Peers, Report, Resource, Upkeep, Verdict, retrying};
use crate::propose::run_to_completion;
use crate::quotas::QuotaChanges;
use crate::{Core, Frontend, OwnerCall, Topic};
use serde::{Deserialize, Serialize};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::FsError;
use vfs::OwnerId;

/// The interval between exchanges while there are news, and otherwise.
const PERIOD: Duration = Duration::from_millis(250);
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// How long a request waits for an owner that it can do without.
pub(super) const OPTIONAL_WAIT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
pub(super) struct News {
    pub(super) from: OwnerId,
    pub(super) epoch: u32,
    pub(super) sequence: u64,
    /// The last exchange whose notices it has acted on.
    pub(super) acknowledged: u64,
    pub(super) notices: Notices,
    pub(super) report: Report,
    pub(super) quotas: QuotaChanges,
    pub(super) holdings: Holdings,
    pub(super) is_replaying: bool,
    pub(super) demand: Option<Demand>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NewsReply {
    pub(super) notices: Notices,
    /// Those that have changed.
    pub(super) reports: Vec<(OwnerId, Report)>,
    /// `None` for the first owner itself.
    pub(super) state: Option<SharedState>,
    pub(super) grant: Grant,
}

impl OwnerCall for News {
    const TOPIC: Topic = Topic::News;
    type Reply = NewsReply;
}

pub(super) async fn run(weak: Weak<Core>) {
    let (mut last, mut due) = (None, Instant::now());
    while let Some(this) = weak.upgrade().map(Frontend) {
        // The last counters serve meanwhile.
        let _ = this.with_ledger(|_| ()).await;
        let (peers, report) = (this.peers(), Some(this.peers().own_report()));
        let has_notices = peers.hub.lock().has_notices_for(OwnerId::FIRST);
        if peers.has_news.swap(false, Ordering::Relaxed)
            || has_notices
            || report != last
            || Instant::now() >= due
        {
            match peers.exchange(None).await {
                Ok(Verdict::Granted) => (last, due) = (report, env::ticks::next(IDLE_PERIOD)),
                outcome => {
                    tracing::debug!(?outcome, "the first owner grants no allowances now");
                    last = None;
                }
            }
        }
        drop(this);
        env::ticks::tick(PERIOD).await;
    }
}

impl Peers<'_> {
    pub(crate) fn report_soon(self) {
        self.state.has_news.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_replaying(self) -> bool {
        !self.core.owners().is_alone() && !self.state.has_replayed.load(Ordering::SeqCst)
    }

    /// Call when the clients of this owner's predecessor have replayed their writes, or are no longer waited for.
    pub fn end_replays(self) {
        self.state.has_replayed.store(true, Ordering::SeqCst);
        self.report_soon();
    }

    /// Returns when an exchange that began after the call has ended, or the demand is covered.
    pub(super) async fn exchange(self, demand: Option<Demand>) -> Result<Verdict, FsError> {
        let begun = self.state.sequence.load(Ordering::SeqCst);
        let mut acknowledged = self.state.acknowledged.clone().lock_owned().await;
        if demand.map_or(*acknowledged > begun, |demand| self.state.allowances.covers(demand)) {
            return Ok(Verdict::Granted);
        }
        let this = self.core.clone();
        run_to_completion(async move { this.peers().exchange_locked(&mut acknowledged, demand).await }).await
    }

    #[env::boxed]
    async fn exchange_locked(
        &self,
        acknowledged: &mut u64,
        demand: Option<Demand>,
    ) -> Result<Verdict, FsError> {
        let (core, state) = (self.core, self.state);
        let sequence = state.sequence.fetch_add(1, Ordering::SeqCst) + 1;
        // In the order in which bytes pass through them, so that none is missed.
        let is_replaying = self.is_replaying();
        let (quotas, mut holdings) = core.quotas().take_changes();
        holdings.reserved.insert(Resource::Space, core.write_back().own_reservations());
        let notices = std::mem::take(&mut *state.outbox.lock());
        let news = News {
            from: core.owners().own(),
            epoch: core.shards.run().epoch,
            sequence,
            acknowledged: *acknowledged,
            notices: notices.clone(),
            report: self.own_report(),
            quotas: quotas.clone(),
            holdings,
            is_replaying,
            demand,
        };
        let Ok(reply) = core.owners().call(OwnerId::FIRST, news).await else {
            state.outbox.lock().extend(notices);
            core.quotas().restore_changes(quotas);
            return Err(FsError::Delay);
        };
        let Grant { added, revoked, verdict } = reply.grant;
        revoked.into_iter().for_each(|resource| state.allowances.give_up(resource));
        state.allowances.add(added);
        self.enter_reports(reply.reports);
        let mut adopted = match reply.state {
            Some(shared) => self.import_state(shared).await,
            None => Ok(()),
        };
        for notice in reply.notices {
            adopted = adopted.and(self.act_on(notice).await);
        }
        match adopted {
            Ok(()) => *acknowledged = sequence,
            // The notices come again, and a verdict does not depend on them.
            Err(_) if demand.is_some() => {}
            Err(error) => return Err(error),
        }
        Ok(verdict)
    }

    /// Reports to the first owner, and adopts all that it has posted.
    pub(crate) async fn await_first_owner(self) -> Result<(), FsError> {
        if self.core.owners().is_alone() {
            return Ok(());
        }
        retrying(|| self.exchange(None)).await.map(drop)
    }

    /// Returns when every owner has acted on the notices that this one has posted, and has the first owner's state. A
    /// later successor starts with them. Call this before destructive work.
    pub(crate) async fn await_all_owners(self) -> Result<(), FsError> {
        self.await_first_owner().await?;
        self.ask_others(Upkeep::Exchange { counts: false, release: None }).await?;
        self.await_first_owner().await
    }

    /// Like [`Self::await_all_owners`], but passes over owners that do not answer soon. Returns whether all did.
    pub(crate) async fn exchange_news(self) -> bool {
        self.exchange_round(false).await
    }

    /// Has the ledgers and reports include all commands that were acknowledged before the call, unless an owner is absent.
    pub(crate) async fn refresh_reports(self) {
        if self.exchange_news().await {
            self.exchange_round(true).await;
        }
    }

    #[env::boxed]
    async fn exchange_round(&self, counts: bool) -> bool {
        if self.core.owners().is_alone() {
            return true;
        }
        if !matches!(timeout(OPTIONAL_WAIT, self.answer_prompt(counts, None)).await, Ok(Ok(()))) {
            return false;
        }
        let have_all = self.prompt_others(counts, None).await;
        matches!(timeout(OPTIONAL_WAIT, self.exchange(None)).await, Ok(Ok(_))) && have_all
    }

    pub(super) async fn prompt_others(self, counts: bool, release: Option<Resource>) -> bool {
        self.try_others(Upkeep::Exchange { counts, release }).await
    }

    /// Has the other owners fetch their notices now, without waiting for that.
    pub(crate) fn prompt_in_background(self) {
        for owner in self.core.owners().others() {
            self.core.owners().notify(owner, Upkeep::Exchange { counts: false, release: None });
        }
    }

    pub(super) async fn answer_prompt(self, counts: bool, release: Option<Resource>) -> Result<(), FsError> {
        if counts {
            // This brings the slots that other owners have changed.
            self.exchange(None).await?;
            self.core.with_ledger(|_| ()).await?;
        }
        release.into_iter().for_each(|resource| self.state.allowances.give_up(resource));
        self.exchange(None).await.map(drop)
    }
}
