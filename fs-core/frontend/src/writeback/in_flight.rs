//! Tracks stripes that this frontend is writing and has not fully committed. However long that takes, they
//! must not be freed as leftovers, nor compacted before all their extents are committed.

use super::WriteBack;
use crate::owners::peers::Upkeep;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{FsError, FsId, StripeId};

/// Poll interval while waiting for a stripe to be committed.
const LOOK: Duration = Duration::from_millis(10);
/// How often to wait for the stripes in flight. Each wait gives up on a transaction after half a second.
const TRIES: u32 = 40;
/// For how long, if an owner is absent.
const TIMEOUT: Duration = Duration::from_secs(60);

/// All in-flight stripes. Each belongs to a write in progress.
#[derive(Clone, Default)]
pub(crate) struct InFlightStripes(Arc<Mutex<BTreeMap<StripeId, FsId>>>);

/// Marks a stripe as in flight. Drop it after the last command that commits, or could commit, any of the
/// stripe.
pub(crate) struct InFlightGuard {
    stripes: InFlightStripes,
    pub(crate) stripe: StripeId,
}

impl InFlightStripes {
    /// Must be called before the first chunk of the stripe is written. Use each ID for one write only.
    pub(crate) fn lay(&self, fs: FsId, stripe: StripeId) -> InFlightGuard {
        let earlier = self.0.lock().insert(stripe, fs);
        debug_assert!(earlier.is_none(), "a stripe is written once");
        InFlightGuard { stripes: self.clone(), stripe }
    }

    pub(crate) fn has(&self, stripe: StripeId) -> bool {
        self.0.lock().contains_key(&stripe)
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.stripes.0.lock().remove(&self.stripe);
    }
}

impl WriteBack<'_> {
    /// Waits until every stripe begun before the call is committed or abandoned. Covers write-back, puts,
    /// destaging and compaction, at all owners.
    ///
    /// # Errors
    /// An error that means a change may still take effect, or any error from reading the metadata.
    #[env::boxed]
    pub async fn stripes_landed(&self) -> Result<(), FsError> {
        let (mut tries, end) = (1, tokio::time::Instant::now() + TIMEOUT);
        loop {
            match self.core.peers().on_all_owners(Upkeep::LandStripes).await {
                Ok(_) => return self.core.peers().await_all_owners().await,
                Err(FsError::Delay) if tries < TRIES && tokio::time::Instant::now() < end => tries += 1,
                Err(error) => return Err(error),
            }
        }
    }

    pub(crate) async fn own_stripes_landed(self) -> Result<(), FsError> {
        // A write-back that failed definitively has left no stripe.
        if let Err(error @ (FsError::Delay | FsError::Uncertain)) = self.flush_all().await {
            return Err(error);
        }
        let begun = self.state.in_flight.0.lock().clone();
        for (stripe, fs) in begun {
            while self.state.in_flight.has(stripe) && !self.core.knows_stripe(fs, stripe).await? {
                tokio::time::sleep(LOOK).await;
            }
        }
        if self.core.shards.settled_own().await { Ok(()) } else { Err(FsError::Delay) }
    }
}
