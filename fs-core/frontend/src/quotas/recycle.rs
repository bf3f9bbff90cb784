//! Frees a full quota by purging its entries from the recycle bin.
//!
//! A refused request leaves a demand at the first owner and waits for its sweeper. It purges nothing itself, because
//! it may hold locks, and because a purge needs a recall.

use super::Quotas;
use super::books::{Key, ceilings};
use crate::Shortage;
use crate::owners::peers::Upkeep;
use namespace::quotas::records::Owner;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use types::{Attr, Feature, FsError, FsId};
use vfs::OwnerId;

const TIMEOUT: Duration = Duration::from_secs(10);
/// A purge frees this part of the limit more than is needed, so that a long write needs few.
const MARGIN_DIVISOR: u64 = 20;

/// The demands that the sweeper has not taken yet, one for each quota.
pub(crate) type QuotaDemands = parking_lot::Mutex<BTreeMap<Key, QuotaDemand>>;

/// Requests that wait for space in one quota. Dropping it refuses them.
pub struct QuotaDemand {
    key: Key,
    /// The bytes and files of the smallest.
    amount: [u64; 2],
    done: watch::Sender<()>,
}

impl QuotaDemand {
    /// Has the requests try again.
    pub fn satisfy(self) {
        self.done.send_replace(());
    }
}

impl Quotas<'_> {
    /// Whether the recycle bin has made space for `amount` in a quota.
    pub(super) async fn ask_recycle_bin(self, key: Key, amount: [u64; 2]) -> Result<bool, FsError> {
        if !self.core.supports(Feature::RecycleBin) {
            return Ok(false);
        }
        for fs in self.core.recycle_bins().filesystems() {
            if self.spans(key, fs) && self.core.recycle_bins().has_bins(fs).await {
                if self.core.owners().is_first() {
                    return Ok(self.demand(key, amount).await);
                }
                return Ok(self
                    .core
                    .peers()
                    .ask(OwnerId::FIRST, Upkeep::DemandQuota(key, amount))
                    .await?
                    .number()?
                    > 0);
            }
        }
        Ok(false)
    }

    /// The first owner's part of that.
    pub(crate) async fn demand(self, key: Key, amount: [u64; 2]) -> bool {
        let mut done = {
            let mut all = self.core.recycle_bins().state.demands.lock();
            let demand =
                all.entry(key).or_insert_with(|| QuotaDemand { key, amount, done: watch::channel(()).0 });
            demand.amount = std::cmp::min(demand.amount, amount);
            demand.done.subscribe()
        };
        matches!(tokio::time::timeout(TIMEOUT, done.changed()).await, Ok(Ok(())))
    }

    /// Takes the waiting demands.
    #[must_use]
    pub fn take_demands(&self) -> Vec<QuotaDemand> {
        let all = std::mem::take(&mut *self.core.recycle_bins().state.demands.lock());
        all.into_values().collect()
    }

    /// What a demand lacks now, if anything.
    #[must_use]
    pub fn shortage(&self, demand: &QuotaDemand) -> Option<Shortage> {
        let (books, key) = (self.state.books.lock(), demand.key);
        let (limits, used) =
            (ceilings(books.quota(key)?, self.core.clock.now().seconds), books.used(key).both());
        let lacking = |at: usize| used[at].saturating_add(demand.amount[at]).saturating_sub(limits[at]);
        let at = (0..2usize).find(|at| demand.amount[*at] > 0 && lacking(*at) > 0)?;
        Some(Shortage::Quota {
            key,
            of_files: at == 1,
            needed: lacking(at),
            margin: limits[at] / MARGIN_DIVISOR,
        })
    }

    /// Whether a quota is in a filesystem, or is that of its tenant.
    #[must_use]
    pub fn spans(&self, key: Key, fs: FsId) -> bool {
        key.0 == fs || self.state.books.lock().quotas_of(fs, Owner::User(0)).contains(&key)
    }

    /// Whether an inode counts for a quota.
    #[must_use]
    pub fn is_charged(&self, key: Key, attr: &Attr) -> bool {
        let owners = [Owner::User(attr.uid), Owner::Group(attr.gid), Owner::Project(attr.project)];
        let books = self.state.books.lock();
        owners.into_iter().any(|owner| books.quotas_of(attr.file.fs, owner).contains(&key))
    }
}
