//! Each owner's counters, and their sums over all owners.

use super::Peers;
use super::{Answer, Upkeep, unexpected};
use crate::tier::TierShare;
use crate::{Background, ReadCacheUse};
use futures_util::future::{join, join_all};
use namespace::queries::accounts;
use namespace::records::Account;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{FsError, FsId, Slot};
use vfs::OwnerId;

/// Slots read in one step.
const SLOTS: usize = 64;
/// How long to wait for an owner's sums if earlier ones can stand in.
const SUMS_WAIT: Duration = Duration::from_secs(1);

/// Each filesystem with its number of inodes and its usage counters, over the slots of one owner.
pub(crate) type FilesystemSums = Vec<(FsId, u64, Counters)>;

/// Usage counters in a message, with the two that their stored form keeps apart.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counters(Account, u64, u64);

impl Counters {
    fn new(account: Account) -> Counters {
        Counters(account, account.held, account.saved)
    }

    pub(crate) fn account(self) -> Account {
        Account { held: self.1, saved: self.2, ..self.0 }
    }
}

/// The counters of one owner.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    for_dirty: u64,
    inline: u64,
    pub(crate) dirty_bytes: u64,
    /// Over its slots.
    pub(crate) total: Counters,
    pub(crate) can_free: bool,
    pub(crate) background: Background,
    pub(crate) read_cache: ReadCacheUse,
    pub(crate) quota_refusals: u64,
    pub(crate) undecodable_reads: u64,
    pub(crate) tier: TierShare,
}

impl Peers<'_> {
    pub(super) fn own_report(self) -> Report {
        // Reservations first: what leaves them is counted elsewhere before.
        let for_dirty = self.core.write_back().reserved_bytes.load(Ordering::SeqCst);
        Report {
            for_dirty,
            inline: self.core.ledger.inline(),
            dirty_bytes: self.core.write_back().dirty_bytes.load(Ordering::Relaxed),
            total: Counters::new(self.core.ledger.last_total()),
            can_free: !self.core.maintenance().progress.freeing_fails.load(Ordering::Relaxed),
            background: self.core.maintenance().progress.report(),
            read_cache: self.core.read_cache.usage(),
            quota_refusals: self.core.quotas().refusals(),
            undecodable_reads: self.core.encodings().undecodable(),
            tier: self.core.tier().own_tier_share(),
        }
    }

    pub(super) fn enter_reports(self, changed: Vec<(OwnerId, Report)>) {
        let peers = self.state;
        let mut reports = peers.reports.lock();
        reports.extend(changed);
        let sum = |part: fn(&Report) -> u64| reports.values().map(part).fold(0, u64::saturating_add);
        peers.inline.store(sum(|report| report.inline), Ordering::SeqCst);
        peers.reserved.store(sum(|report| report.total.0.reserved), Ordering::SeqCst);
        peers.for_dirty.store(sum(|report| report.for_dirty), Ordering::SeqCst);
    }

    /// Combines `own` with the last report of each other owner.
    pub(crate) fn with_reports<T>(self, own: T, add: impl Fn(T, &Report) -> T) -> T {
        if self.core.owners().is_alone() {
            return own;
        }
        let (reports, none) = (self.state.reports.lock(), Report::default());
        self.core.owners().others().map(|owner| reports.get(&owner).unwrap_or(&none)).fold(own, add)
    }

    /// The usage counters of all slots, including every change acknowledged before the call. An absent owner counts with
    /// its last report.
    pub(crate) async fn total_usage(self) -> Result<Account, FsError> {
        self.refresh_reports().await;
        let own = self.core.with_ledger(|sums| sums.total).await?;
        Ok(self.with_reports(own, |sum, report| sum.plus(&report.total.account())))
    }

    /// The inodes and usage counters of each filesystem, over all slots.
    pub(crate) async fn usage_by_filesystem(self) -> Result<BTreeMap<FsId, (u64, Account)>, FsError> {
        let others: Vec<_> = self.core.owners().others().map(|owner| self.sums_of(owner)).collect();
        let (own, others) = join(Box::pin(self.sum_own_filesystems()), join_all(others)).await;
        let mut sums = BTreeMap::new();
        for found in others.into_iter().chain([own]) {
            found?.into_iter().for_each(|(fs, inodes, it)| add(&mut sums, (fs, inodes, it.account())));
        }
        Ok(sums)
    }

    /// Another owner's sums, or its last ones while it is slow or absent.
    async fn sums_of(self, owner: OwnerId) -> Result<FilesystemSums, FsError> {
        let (this, last) = (self.core.clone(), self.state.sums.lock().get(&owner).cloned());
        let asked = crate::run_to_completion(async move {
            let Answer::Filesystems(found) = this.peers().ask(owner, Upkeep::SumFilesystems).await? else {
                return Err(unexpected());
            };
            this.peers().sums.lock().insert(owner, found.clone());
            Ok(found)
        });
        match last {
            Some(last) => tokio::time::timeout(SUMS_WAIT, asked).await.unwrap_or(Ok(last)),
            None => asked.await,
        }
    }

    pub(super) async fn sum_own_filesystems(self) -> Result<FilesystemSums, FsError> {
        let (mut sums, mut from) = (BTreeMap::new(), Some(Slot(0)));
        while let Some(slot) = from {
            let (found, next) = self
                .read_owned(&self.core.stale_view(), |map| {
                    self.core.undecodable.skip(map, |map| accounts::of_filesystems(map, slot, SLOTS))
                })
                .await?;
            found.into_iter().for_each(|part| add(&mut sums, part));
            from = next;
        }
        Ok(sums.into_iter().map(|(fs, (inodes, account))| (fs, inodes, Counters::new(account))).collect())
    }

    /// Read cache statistics since startup, over all owners.
    #[must_use]
    pub fn read_cache_use(self) -> ReadCacheUse {
        self.with_reports(self.core.read_cache.usage(), |sum, Report { read_cache: it, .. }| ReadCacheUse {
            budget: sum.budget + it.budget,
            used: sum.used + it.used,
            found: sum.found + it.found,
            missed: sum.missed + it.missed,
        })
    }
}

fn add(sums: &mut BTreeMap<FsId, (u64, Account)>, (fs, inodes, account): accounts::Part) {
    let sum = sums.entry(fs).or_default();
    *sum = (sum.0.saturating_add(inodes), sum.1.plus(&account));
}
