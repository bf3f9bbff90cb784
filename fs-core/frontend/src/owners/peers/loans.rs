//! Stripe IDs in another owner's slot, for a put into a split directory or a fetch from the tier.
//!
//! The slot's owner grants the ID and counts the stripe as in flight until it is returned. So that owner alone knows
//! which stripes of its slots must not be freed or moved yet.

use super::Peers;
use super::{PeerState, Upkeep};
use crate::propose::run_to_completion;
use std::sync::Arc;
use types::{FileId, FsError, StripeId};

/// A borrowed ID, which is returned when this is dropped.
pub(crate) struct Loan {
    peers: Arc<PeerState>,
    pub(crate) stripe: StripeId,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.peers.outbox.lock().returned.push(self.stripe);
    }
}

impl Peers<'_> {
    /// Gets an ID from the owner of `file`.
    pub(crate) async fn borrow_stripe(self, file: FileId) -> Result<Loan, FsError> {
        let (owners, peers) = (self.core.owners().clone(), self.state.clone());
        // The ID is returned even if the caller is cancelled.
        run_to_completion(async move {
            let lent = owners.call(owners.map().of_file(file), Upkeep::LendStripe(file)).await?;
            Ok(Loan { peers, stripe: StripeId(lent.number()?) })
        })
        .await
    }

    pub(super) async fn lend_stripe(self, file: FileId) -> Result<StripeId, FsError> {
        let laid = self.core.write_back().stripe_id(file).await?;
        let stripe = laid.stripe;
        self.state.lent.lock().insert(stripe, laid);
        Ok(stripe)
    }
}
