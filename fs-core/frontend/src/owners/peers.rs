//! Upkeep with several owners: what one owner asks of the others, other than for a client's operation.
//!
//! Work on stripes and orphans is done by the owner of their slot. Any owner may restart alone, so every request here
//! can be repeated. The reasons are in `docs/internals/background.md`.
//!
//! - `news`, `hub`: the two sides of the exchange between each owner and the first.
//! - `notices`: changes of what every owner caches.
//! - `allowances`, `grantor`: each owner's part of the free space and of the quotas.
//! - `report`: each owner's counters, and their sums.
//! - `owned`: reads of this owner's slots only.

mod allowances;
mod grantor;
mod hub;
mod news;
mod notices;
mod owned;
mod report;

pub(crate) use allowances::{Holdings, Resource, Verdict};
pub(crate) use notices::{Notice, Notices};
pub(crate) use report::{FilesystemSums, Report};

use crate::maintenance::Check;
use crate::quotas::{QuotaKey, QuotaLevel};
use crate::{Frontend, OwnerCall, PlacedStripe, Topic};
use futures_util::future::{join, join_all};
use namespace::{Action, Reply};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, sleep, timeout};
use types::{Cred, Feature, FileId, FsError, FsId};
use vfs::OwnerId;

/// For how long a request is repeated while an owner fails over, and the pause between attempts.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

crate::core::service! {
    /// Background work, space and administration across several owners.
    pub Peers(Arc<PeerState>)
}

/// What this owner knows of the others, and has to report.
#[derive(Default)]
pub struct PeerState {
    /// Empty except at the first owner.
    hub: Mutex<hub::Hub>,
    outbox: Mutex<Notices>,
    has_news: AtomicBool,
    /// The number of the last exchange that has begun.
    sequence: AtomicU64,
    /// The number of the last one that has succeeded. Locked during an exchange.
    acknowledged: Arc<AsyncMutex<u64>>,
    has_replayed: AtomicBool,
    pub(crate) allowances: allowances::Allowances,
    /// The last report and the last sums of each other owner.
    reports: Mutex<BTreeMap<OwnerId, Report>>,
    sums: Mutex<BTreeMap<OwnerId, FilesystemSums>>,
    /// Set when this owner's slots must be scanned for missed work, and the others need no notice.
    pub(crate) missed: AtomicBool,
    /// Set when the totals that `statfs` has cached lack a filesystem.
    pub(crate) has_new_filesystem: AtomicBool,
    /// Set at the first owner when any owner has met damaged metadata.
    is_repair_requested: AtomicBool,
    /// Sums over the reports, for the path of a write.
    pub(crate) for_dirty: AtomicU64,
    pub(crate) inline: AtomicU64,
    pub(crate) reserved: AtomicU64,
}

/// A request to one owner. It concerns that owner's slots and memory only.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Upkeep {
    /// Has an exchange with the first owner, after refreshing the usage counters and giving up an allowance.
    Exchange {
        counts: bool,
        release: Option<Resource>,
    },
    /// Waits for the stripes in flight.
    LandStripes,
    FlushFilesystem(FsId),
    FlushFile(FileId),
    FlushAll,
    /// Waits until the predecessor's clients have restored their opens and writes.
    AwaitReplays,
    CountOpens(FsId),
    /// Discards what a restore replaces.
    DropCachedFiles(FsId),
    /// The usage counters of each filesystem.
    SumFilesystems,
    CountUnencrypted(FsId),
    Encrypt(FsId),
    /// Moves stripes to the tier.
    Release(FsId, Vec<PlacedStripe>),
    Destage(Duration),
    Compact,
    Scrub,
    AuditUsage,
    /// Starts the write-back of the data that are reserved in a quota.
    FlushQuota(QuotaKey),
    QuotaLevels(Vec<QuotaKey>),
    /// Has the recycle bin make space for so many bytes and files in a quota.
    DemandQuota(QuotaKey, [u64; 2]),
    /// Whether a client reads a file that went to the recycle bin at that time.
    IsReadSince(FileId, types::Time),
    /// A repair has changed these filesystems. Needs `MetadataRepair`.
    Repaired(Vec<FsId>),
    /// Tells the first owner that the sender has met damaged metadata. Needs `MetadataRepair`.
    RequestRepair,
}

/// The reply to an [`Upkeep`] request.
#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    Number(u64),
    Filesystems(FilesystemSums),
    QuotaLevels(Vec<QuotaLevel>),
    Audited(Check),
    /// Whether the filesystem has a tier policy, or why stripes did not move.
    Released(Result<bool, String>),
}

impl Answer {
    pub(crate) fn number(&self) -> Result<u64, FsError> {
        if let Answer::Number(number) = self { Ok(*number) } else { Err(unexpected()) }
    }
}

pub(crate) fn unexpected() -> FsError {
    tracing::error!("unexpected reply from another owner");
    FsError::Io
}

impl OwnerCall for Upkeep {
    const TOPIC: Topic = Topic::Upkeep;
    type Reply = Answer;
}

/// Repeats an idempotent request to another owner while that fails over.
///
/// # Errors
/// Those of the request; [`FsError::Delay`] if no successor answers in time.
pub async fn retrying<T, F: Future<Output = Result<T, FsError>>>(
    request: impl Fn() -> F,
) -> Result<T, FsError> {
    let mut end = None;
    loop {
        match request().await {
            Err(FsError::Delay | FsError::Uncertain) => {}
            result => return result,
        }
        if Instant::now() > *end.get_or_insert_with(|| Instant::now() + FAILOVER_TIMEOUT) {
            return Err(FsError::Delay);
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Begins to answer the other owners and to exchange news. Call when everything is loaded: requests wait until then.
pub(crate) fn start(frontend: &Frontend) {
    if frontend.owners().is_alone() {
        return;
    }
    super::deadlocks::answer(frontend);
    crate::ops::directory_leases::answer(frontend);
    let weak = Arc::downgrade(&frontend.0);
    if frontend.owners().is_first() {
        let weak = weak.clone();
        env::spawn(hub::measure_space(weak.clone()));
        frontend.owners().handle(move |news: news::News| {
            let this = weak.upgrade().map(Frontend);
            async move { this.ok_or(FsError::Uncertain)?.peers().answer_news(news).await }
        });
    }
    env::spawn(news::run(weak.clone()));
    frontend.owners().handle(move |call: Upkeep| {
        let this = weak.upgrade().map(Frontend);
        async move { this.ok_or(FsError::Uncertain)?.peers().answer_upkeep(call).await }
    });
}

impl Peers<'_> {
    /// Runs a request at all owners, including this one, and waits for all of them.
    pub(crate) async fn on_all_owners(self, call: Upkeep) -> Result<Vec<Answer>, FsError> {
        let own = Box::pin(self.answer_upkeep(call.clone()));
        let (own, others) = join(own, self.ask_others(call)).await;
        // An error after which a change may still take effect comes first.
        if let Err(error @ (FsError::Delay | FsError::Uncertain)) = others {
            return Err(error);
        }
        let (own, mut all) = (own?, others?);
        all.push(own);
        Ok(all)
    }

    /// Like [`Self::on_all_owners`], and adds up the numbers that they reply.
    pub(crate) async fn sum_over_owners(self, call: Upkeep) -> Result<u64, FsError> {
        self.on_all_owners(call).await?.iter().map(Answer::number).sum()
    }

    /// Runs a request at another owner, or at its successor.
    pub(crate) async fn ask(self, owner: OwnerId, call: Upkeep) -> Result<Answer, FsError> {
        retrying(|| self.core.owners().call(owner, call.clone())).await
    }

    pub(crate) async fn ask_others(self, call: Upkeep) -> Result<Vec<Answer>, FsError> {
        let calls: Vec<_> = self.core.owners().others().map(|owner| self.ask(owner, call.clone())).collect();
        join_all(calls).await.into_iter().collect()
    }

    /// Runs a request at the other owners that answer soon. Returns whether all have succeeded.
    pub(crate) async fn try_others(self, call: Upkeep) -> bool {
        matches!(timeout(news::OPTIONAL_WAIT, self.core.owners().call_others(call)).await, Ok(Ok(_)))
    }

    /// Proposes a command of the administration, and again if another owner's fail-over has kept it from taking effect.
    pub(crate) async fn propose_across(self, fs: FsId, action: Action) -> Result<Reply, FsError> {
        let end = Instant::now() + FAILOVER_TIMEOUT;
        loop {
            match self.core.propose_as(Cred::root(), fs, action.clone()).await {
                Err(FsError::Delay) if !self.core.owners().is_alone() && Instant::now() < end => {}
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks the first owner to rebuild the shared records that cannot be decoded. Repeat it while damage is left.
    pub async fn request_repair(self) {
        if !self.core.supports(Feature::MetadataRepair) {
            return;
        }
        if self.core.owners().is_first() {
            self.state.is_repair_requested.store(true, Ordering::Relaxed);
        } else if let Err(error) = Box::pin(self.ask(OwnerId::FIRST, Upkeep::RequestRepair)).await {
            tracing::debug!(%error, "cannot ask the first owner for a repair");
        }
    }

    /// Whether an owner has [requested a repair](Self::request_repair) since the last call.
    pub fn take_repair_request(self) -> bool {
        self.state.is_repair_requested.swap(false, Ordering::Relaxed)
    }

    /// Waits until this owner has all writes that its predecessor acknowledged.
    async fn await_replays(self) -> Result<(), FsError> {
        retrying(|| std::future::ready(if self.is_replaying() { Err(FsError::Delay) } else { Ok(()) })).await
    }

    /// Writes back a file's dirty data, wherever it is.
    pub(crate) async fn flush_at_owner(self, file: FileId) -> Result<(), FsError> {
        if self.core.owners().owns(file) {
            return self.flush_own_file(file).await;
        }
        self.ask(self.core.owners().map().of_file(file), Upkeep::FlushFile(file)).await.map(drop)
    }

    async fn flush_own_file(self, file: FileId) -> Result<(), FsError> {
        let Some(active) = self.core.inodes.find(file) else { return Ok(()) };
        self.core.write_back().flush(&active).await
    }

    async fn answer_upkeep(self, call: Upkeep) -> Result<Answer, FsError> {
        match call {
            Upkeep::Exchange { counts, release } => self.answer_prompt(counts, release).await?,
            Upkeep::LandStripes => self.core.write_back().own_stripes_landed().await?,
            Upkeep::FlushFilesystem(fs) => {
                self.await_replays().await?;
                self.core.snapshots().flush_own_files(fs).await?;
            }
            Upkeep::FlushFile(file) => {
                self.await_replays().await?;
                self.flush_own_file(file).await?;
            }
            Upkeep::FlushAll => self.core.write_back().flush_all().await?,
            Upkeep::AwaitReplays => self.await_replays().await?,
            // Opens cannot be reclaimed while their filesystem is hidden.
            Upkeep::CountOpens(_) if self.is_replaying() => return Err(FsError::Busy),
            Upkeep::CountOpens(fs) => return Ok(Answer::Number(self.core.opens.count_of(fs) as u64)),
            Upkeep::DropCachedFiles(fs) => self.core.snapshots().drop_cached_files(fs).await,
            Upkeep::DemandQuota(key, amount) => {
                return Ok(Answer::Number(self.core.quotas().demand(key, amount).await.into()));
            }
            Upkeep::IsReadSince(file, deleted) => {
                return Ok(Answer::Number(self.core.recycle_bins().is_read_since(file, deleted).into()));
            }
            Upkeep::SumFilesystems => return self.sum_own_filesystems().await.map(Answer::Filesystems),
            Upkeep::CountUnencrypted(fs) => {
                return self.core.maintenance().own_unencrypted(fs).await.map(Answer::Number);
            }
            Upkeep::Encrypt(fs) => return self.core.maintenance().convert_own(fs).await.map(Answer::Number),
            Upkeep::Release(fs, stripes) => {
                return Ok(Answer::Released(self.core.tier().release_for_job(fs, stripes).await));
            }
            Upkeep::Destage(age) => self.core.maintenance().destage_own(age).await?,
            Upkeep::Compact => self.core.maintenance().compact_own().await?,
            Upkeep::Scrub => self.core.maintenance().scrub_own().await?,
            Upkeep::AuditUsage => {
                return self.core.maintenance().audit_own_usage().await.map(Answer::Audited);
            }
            Upkeep::Repaired(filesystems) => {
                Box::pin(self.core.maintenance().follow_repair(filesystems)).await
            }
            Upkeep::RequestRepair => self.state.is_repair_requested.store(true, Ordering::Relaxed),
            Upkeep::FlushQuota(key) => self.core.quotas().flush_soon(key),
            Upkeep::QuotaLevels(keys) => return Ok(Answer::QuotaLevels(self.core.quotas().own_levels(keys))),
        }
        Ok(Answer::Done)
    }
}
