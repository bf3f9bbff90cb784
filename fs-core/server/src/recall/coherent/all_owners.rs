//! Recalls in a whole filesystem, which every owner carries out for its own files.

use super::Coherent;
use super::snapshots::{nobody, recall_unsynced};
use crate::recall::delegations::fetch::worst;
use frontend::{OwnerCall, Topic, retrying};
use futures_util::future::{join, join_all};
use serde::{Deserialize, Serialize};
use std::iter::once;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;
use types::{Feature, FsError, FsId};

/// How often an owner checks for restores whose final recall is overdue.
const RESTORE_POLL: Duration = Duration::from_secs(1);
const REPLAY_POLL: Duration = Duration::from_millis(50);

/// What to recall.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Recall {
    /// The writes that clients have buffered. The reply is [`FsError::Busy`] if a mount has kept its writes.
    BufferedWrites(FsId),
    Delegations(FsId),
    CacheLeases(FsId),
    /// All of these, SMB leases, and the writes that clients would replay.
    Everything(FsId),
    /// The right to buffer writes, and the writes that clients would replay. Needs [`Feature::DrainedRestores`].
    Unsynced(FsId),
}

impl OwnerCall for Recall {
    const TOPIC: Topic = Topic::Recalls;
    type Reply = ();
}

/// Tells the frontend when the predecessor's clients are back. Then makes the recall that ends a restore, if the first
/// owner has failed before it.
pub(super) async fn follow_failovers(weak: Weak<Coherent>) -> Option<()> {
    while weak.upgrade()?.all_are_back(&nobody()).await.is_err() {
        sleep(REPLAY_POLL).await;
    }
    weak.upgrade()?.frontend.as_ref()?.peers().end_replays();
    let mut earlier: Vec<FsId> = Vec::new();
    loop {
        // A restore that has been seen gets a whole period to do its own recall.
        let pause = if earlier.is_empty() { env::ticks::tick(RESTORE_POLL) } else { sleep(RESTORE_POLL) };
        pause.await;
        let this = weak.upgrade()?;
        let restored = this.frontend.as_ref()?.snapshots().awaiting_recall();
        earlier.retain(|fs| restored.contains(fs));
        for fs in std::mem::replace(&mut earlier, restored) {
            if let Err(error) = this.recall_own(Recall::Everything(fs)).await {
                tracing::warn!(fs = fs.0, %error, "cannot recall the caches of a restored filesystem; will retry");
            }
        }
    }
}

impl Coherent {
    /// Takes part in the first owner's snapshots, restores and removals. Call once on every owner.
    pub fn answer_recalls(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let Some(frontend) = &self.frontend else { return };
        frontend.owners().handle(move |recall: Recall| {
            let this = weak.upgrade();
            async move {
                let this = this.ok_or(FsError::Uncertain)?;
                match this.recall_own(recall).await {
                    // An older first owner would fail its snapshot.
                    Err(FsError::Busy) if !this.frontend()?.supports(Feature::UnsentWrites) => Ok(()),
                    recalled => recalled,
                }
            }
        });
    }

    pub(super) async fn recall_at_all_owners(&self, recall: Recall) -> Result<(), FsError> {
        let owners = self.frontend()?.owners();
        let others = Vec::from_iter(owners.others().map(|to| retrying(move || owners.call(to, recall))));
        let (own, others) = join(self.recall_own(recall), join_all(others)).await;
        worst(once(own).chain(others))
    }

    async fn recall_own(&self, recall: Recall) -> Result<(), FsError> {
        match recall {
            Recall::BufferedWrites(fs) => self.fetch_own_buffered(fs).await?,
            Recall::Unsynced(fs) => recall_unsynced(self, fs).await?,
            Recall::Delegations(fs) => self.take_back(fs).await,
            Recall::CacheLeases(fs) => self.gone(fs).await,
            Recall::Everything(fs) => {
                self.recall_everything(fs).await?;
                self.frontend()?.snapshots().note_recall(fs);
            }
        }
        Ok(())
    }

    /// [`Coherent::take_back`] at all owners.
    #[env::boxed]
    pub async fn recall_delegations(&self, fs: FsId) {
        // An owner that stays absent has no delegations to recall.
        let _ = self.recall_at_all_owners(Recall::Delegations(fs)).await;
    }

    /// [`Coherent::gone`] at all owners.
    #[env::boxed]
    pub async fn end_cache_leases(&self, fs: FsId) {
        // The leases of an absent owner have expired by then.
        let _ = self.recall_at_all_owners(Recall::CacheLeases(fs)).await;
    }
}
