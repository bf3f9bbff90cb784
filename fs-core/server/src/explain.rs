//! Queries for where data is stored, used by operators and by rebuild.

use crate::{Frontend, PlacedStripe, Shards, Stripes};
use namespace::queries::content::{Place, locate};
use namespace::queries::inode;
use namespace::queries::pending;
use types::{ByteRange, FileId, FsError, FsId, StripeId};

/// Maximum number of runs read in one step.
const RUNS_MAX: usize = 1024;

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// The stripes that hold a file's data, each listed once. Content stored inline in the metadata has none.
    ///
    /// # Errors
    /// Any error from writing back dirty data or reading the metadata.
    pub async fn stripes_of(&self, file: FileId) -> Result<Vec<PlacedStripe>, FsError> {
        if let Some(node) = self.0.nodes.find(file) {
            self.flush(&node).await?;
        }
        let mut stripes: Vec<PlacedStripe> = Vec::new();
        let (mut at, mut size) = (0, 1);
        while at < size {
            let look = || {
                self.look(|map| {
                    let found = inode::inode(map, file)?;
                    let range = ByteRange { offset: at, end: found.size.max(at) };
                    Ok((found.size, locate(map, file, &found, range, RUNS_MAX)?))
                })
            };
            let (runs, told);
            (size, (runs, told)) = self.unlocked(look).await?;
            for run in runs {
                if let Place::Stripe { stripe, record, .. } = run.place
                    && !stripes.iter().any(|known| known.stripe == stripe)
                {
                    stripes.push(PlacedStripe::of(stripe, &record));
                }
            }
            at = told;
        }
        Ok(stripes)
    }

    /// A filesystem's live stripes, in order, starting at `from`. Returns fewer than `limit` only at the end.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    pub async fn live_stripes(
        &self,
        fs: FsId,
        from: StripeId,
        limit: usize,
    ) -> Result<Vec<PlacedStripe>, FsError> {
        let found = self.past(|map| pending::live_stripes(map, fs, from, limit)).await?;
        Ok(found.iter().map(|(stripe, record)| PlacedStripe::of(*stripe, record)).collect())
    }

    /// Whether the metadata still has a record of the stripe, even if only as garbage to be freed.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    pub async fn knows_stripe(&self, fs: FsId, stripe: StripeId) -> Result<bool, FsError> {
        self.past(|map| pending::knows_stripe(map, fs, stripe)).await
    }
}
