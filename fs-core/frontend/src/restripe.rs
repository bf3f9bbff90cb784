//! The lookups of live stripes that re-encoding and repair need.

use crate::{Frontend, PlacedStripe};
use namespace::queries::accounts;
use types::{FsError, GroupId};

/// Sums over all live stripes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StripeTotals {
    /// Their number.
    pub count: u64,
    /// Their bytes of data, after compression.
    pub data: u64,
    /// Their bytes on drives.
    pub stored: u64,
}

impl Frontend {
    /// Sums over all live stripes on the drives.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn stripe_totals(&self) -> Result<StripeTotals, FsError> {
        let total = self.peers().total_usage().await?;
        let (count, data, stored) = (total.stripes, total.data.saturating_sub(total.saved), total.stored);
        let tiered = self.tier().tiered_total();
        Ok(StripeTotals {
            count: count.saturating_sub(tiered.stripes),
            data: data.saturating_sub(tiered.live),
            stored,
        })
    }

    /// The group of a stripe that a file refers to; `None` if none does.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn live_group(&self, stripe: types::StripeId) -> Result<Option<GroupId>, FsError> {
        let known = self.query_stale(|map| accounts::find_stripe(map, stripe)).await?;
        Ok(known.filter(|known| known.live).map(|known| known.record.group))
    }

    /// The place of a live stripe on the drives; `None` also if its filesystem has been removed.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn live_stripe(&self, stripe: types::StripeId) -> Result<Option<PlacedStripe>, FsError> {
        let slot = types::InodeId(stripe.0).slot();
        for fs in self.query_stale(|map| accounts::filesystems_in(map, slot)).await? {
            if self.removals().is_gone(fs) && self.knows_stripe(fs, stripe).await? {
                return Ok(None);
            }
        }
        let known = self.query_stale(|map| accounts::find_stripe(map, stripe)).await?;
        let on_drives = known.filter(|known| known.live && !known.record.is_tiered());
        Ok(on_drives.map(|known| PlacedStripe::of(stripe, &known.record)))
    }
}
