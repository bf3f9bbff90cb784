//! Stripes on their way from a writer of this frontend into the map: nobody may take them for leftovers, however long
//! that takes, nor clean them before all of them is there.

use crate::{Frontend, Shards, Stripes};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{FsError, FsId, StripeId};

/// How often it is looked whether one has arrived.
const LOOK: Duration = Duration::from_millis(10);

/// All of them; each is one of a write that is under way.
#[derive(Clone, Default)]
pub(crate) struct InFlightStripes(Arc<Mutex<BTreeMap<StripeId, FsId>>>);

/// One of them, until it is dropped: after the last command that brings anything of it, or that could.
pub(crate) struct InFlightGuard {
    laying: InFlightStripes,
    pub(crate) stripe: StripeId,
}

impl InFlightStripes {
    /// Must be called before the first chunk of the stripe is written. An identity is for one write.
    pub(crate) fn lay(&self, fs: FsId, stripe: StripeId) -> InFlightGuard {
        self.0.lock().insert(stripe, fs);
        InFlightGuard { laying: self.clone(), stripe }
    }

    pub(crate) fn has(&self, stripe: StripeId) -> bool {
        self.0.lock().contains_key(&stripe)
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.laying.0.lock().remove(&self.stripe);
    }
}

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Waits until every stripe that was begun before is in the map, or was given up: of write-backs, puts, folding and cleaning.
    ///
    /// # Errors
    /// That a change may yet take effect; those of reading the metadata.
    pub async fn stripes_landed(&self) -> Result<(), FsError> {
        // A write-back that fails for good has made no stripe.
        if let Err(error @ (FsError::Delay | FsError::Uncertain)) = self.flush_all().await {
            return Err(error);
        }
        let begun = self.0.laying.0.lock().clone();
        for (stripe, fs) in begun {
            while self.0.laying.has(stripe) && !self.knows_stripe(fs, stripe).await? {
                tokio::time::sleep(LOOK).await;
            }
        }
        if self.0.shards.settled().await { Ok(()) } else { Err(FsError::Delay) }
    }
}
