//! Queries for where data is stored, used by operators and by rebuild.

use crate::{Frontend, PlacedStripe};
use map::OrderedMap;
use namespace::queries::content::{Place, locate};
use namespace::queries::pending::{self, StripeAt};
use namespace::queries::{accounts, inode};
use namespace::records::Stripe;
use types::{ByteRange, FileId, FsError, FsId, InodeId, Slot, StripeId};

/// Maximum number of runs read in one step.
const RUNS_MAX: usize = 1024;
/// The fewest records read in one step, since tiered stripes are passed over.
const TIERED_PAGE: usize = 64;

impl Frontend {
    /// The stripes that hold a file's data, each listed once. Content stored inline in the metadata has none.
    ///
    /// # Errors
    /// Any error from writing back dirty data or reading the metadata.
    #[env::boxed]
    pub async fn stripes_of(&self, file: FileId) -> Result<Vec<PlacedStripe>, FsError> {
        self.peers().flush_at_owner(file).await?;
        let mut stripes: Vec<PlacedStripe> = Vec::new();
        let (mut at, mut size) = (0, 1);
        while at < size {
            let look = || {
                self.query(|map| {
                    let found = inode::inode(map, file)?;
                    let range = ByteRange { offset: at, end: found.size.max(at) };
                    Ok((found.size, locate(map, file, &found, range, RUNS_MAX)?))
                })
            };
            let (runs, covered);
            (size, (runs, covered)) = self.unlocked(look).await?;
            for run in runs {
                if let Place::Stripe { stripe, record, .. } = run.place
                    && !record.is_tiered()
                    && !stripes.iter().any(|known| known.stripe == stripe)
                {
                    stripes.push(PlacedStripe::of(stripe, &record));
                }
            }
            at = covered;
        }
        Ok(stripes)
    }

    /// A filesystem's live stripes on the drives, in order, from `from` on. Returns fewer than `limit` only at the end.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn live_stripes(
        &self,
        fs: FsId,
        from: StripeId,
        limit: usize,
    ) -> Result<Vec<PlacedStripe>, FsError> {
        let (mut stripes, mut from) = (Vec::new(), Some(from));
        while let Some(first) = from.filter(|_| stripes.len() < limit) {
            let page = limit.max(TIERED_PAGE);
            let found;
            (found, from) = self.page_of_stripes(fs, first, page).await?;
            let on_drives = found.iter().filter(|(_, record)| !record.is_tiered());
            stripes.extend(on_drives.map(|(stripe, record)| PlacedStripe::of(*stripe, record)));
            if from.is_some() {
                tokio::task::yield_now().await;
            }
        }
        stripes.truncate(limit);
        Ok(stripes)
    }

    /// The live stripes on the drives among up to `page` records from `from` on, and where to go on. It reads no shard of
    /// another owner.
    ///
    /// # Errors
    /// [`FsError::Invalid`] if `from` is another owner's; any error from reading the metadata.
    #[env::boxed]
    pub async fn own_stripes(
        &self,
        fs: FsId,
        from: StripeId,
        page: usize,
    ) -> Result<(Vec<PlacedStripe>, Option<StripeId>), FsError> {
        let look = |map: &dyn OrderedMap| {
            self.undecodable.skip(map, |map| pending::live_stripes(map, fs, from, page))
        };
        let (found, end) = self.peers().read_run(InodeId(from.0).slot(), look).await?;
        let next = match found.last().filter(|_| found.len() >= page) {
            Some((last, _)) => last.0.checked_add(1),
            None => end.map(|slot| InodeId::new(slot, 0).0),
        };
        let on_drives = found.iter().filter(|(_, record)| !record.is_tiered());
        Ok((
            on_drives.map(|(stripe, record)| PlacedStripe::of(*stripe, record)).collect(),
            next.map(StripeId),
        ))
    }

    /// Up to `page` live stripes from `first` on, and where to go on.
    async fn page_of_stripes(
        &self,
        fs: FsId,
        first: StripeId,
        page: usize,
    ) -> Result<(Vec<(StripeId, Stripe)>, Option<StripeId>), FsError> {
        let after_full = |found: &[(StripeId, Stripe)]| {
            found.get(page - 1).and_then(|(last, _)| last.0.checked_add(1)).map(StripeId)
        };
        if self.owners().is_alone() {
            let found = self.query_decodable(|map| pending::live_stripes(map, fs, first, page)).await?;
            let next = after_full(&found);
            return Ok((found, next));
        }
        // One slot at a time: a query of another owner's shard begins again after each fetch.
        let slot = InodeId(first.0).slot();
        let start = |slot| StripeId(InodeId::new(slot, 0).0);
        let after = Some(StripeAt { fs, stripe: start(slot).max(StripeId(first.0.saturating_sub(1))) });
        let found = self.query_decodable(|map| pending::live_in(map, slot, after, page)).await?;
        let own = found.into_iter().filter(|(at, _)| at.fs == fs);
        let found: Vec<(StripeId, Stripe)> = own.map(|(at, record)| (at.stripe, record)).collect();
        let mut next = after_full(&found);
        if let (None, Some(later)) = (next, slot.0.checked_add(1)) {
            next = self.query_stale(|map| accounts::used_slot(map, Slot(later))).await?.map(start);
        }
        Ok((found, next))
    }

    /// Whether the metadata still has a record of the stripe, even if only as garbage to be freed.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn knows_stripe(&self, fs: FsId, stripe: StripeId) -> Result<bool, FsError> {
        self.query_stale(|map| pending::knows_stripe(map, fs, stripe)).await
    }
}
