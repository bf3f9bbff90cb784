//! Recalls in a whole filesystem, which every owner carries out for its own files.

use super::Coherent;
use frontend::{OwnerCall, Topic};
use futures_util::future::join;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::{FsError, FsId};

/// What to recall.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Recall {
    /// The writes that clients have buffered.
    BufferedWrites(FsId),
    Delegations(FsId),
    CacheLeases(FsId),
    /// All of these, SMB leases, and the writes that clients would replay.
    Everything(FsId),
}

impl OwnerCall for Recall {
    const TOPIC: Topic = Topic::Recalls;
    type Reply = ();
}

impl Coherent {
    /// Takes part in the first owner's snapshots, restores and removals. Call once on every owner.
    pub fn answer_recalls(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let Some(frontend) = &self.frontend else { return };
        frontend.owners().handle(move |recall: Recall| {
            let this = weak.upgrade();
            async move { this.ok_or(FsError::Uncertain)?.recall_own(recall).await }
        });
    }

    pub(super) async fn recall_at_all_owners(&self, recall: Recall) -> Result<(), FsError> {
        let (own, others) =
            join(self.recall_own(recall), self.frontend()?.owners().call_others(recall)).await;
        own.and(others.map(drop))
    }

    async fn recall_own(&self, recall: Recall) -> Result<(), FsError> {
        match recall {
            Recall::BufferedWrites(fs) => self.fetch_own_buffered(fs).await?,
            Recall::Delegations(fs) => self.take_back(fs).await,
            Recall::CacheLeases(fs) => self.gone(fs).await,
            Recall::Everything(fs) => self.recall_everything(fs).await?,
        }
        Ok(())
    }

    /// [`Coherent::take_back`] at all owners.
    #[env::boxed]
    pub async fn recall_delegations(&self, fs: FsId) {
        // This fails only when the tenure ends.
        let _ = self.recall_at_all_owners(Recall::Delegations(fs)).await;
    }

    /// [`Coherent::gone`] at all owners.
    #[env::boxed]
    pub async fn end_cache_leases(&self, fs: FsId) {
        // This fails only when the tenure ends, and the leases with it.
        let _ = self.recall_at_all_owners(Recall::CacheLeases(fs)).await;
    }
}
