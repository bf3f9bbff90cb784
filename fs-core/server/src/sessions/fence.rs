//! Stops the changes of clients that have lost an export or a mount token. Design: docs/internals/csi.md.

use super::cluster::LeaseGate;
use frontend::{OwnerCall, Owners, Topic};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::{FsError, FsId};
use vfs::FsResult;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Nothing of it is stored, and all nodes that can run beside this one answer it, at any cluster version.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Fence {
    fs: FsId,
    revision: u64,
}

impl OwnerCall for Fence {
    const TOPIC: Topic = Topic::Fences;
    type Reply = ();
}

/// Waits until no owner runs or accepts a change of `fs` that was admitted before this revision of the documents.
///
/// # Errors
/// [`FsError::Delay`] if an owner has not confirmed that in time.
#[env::boxed]
pub async fn fence(owners: &Owners, fs: FsId, revision: u64) -> FsResult<()> {
    let call = Fence { fs, revision };
    let confirmed = async {
        // This owner comes last, so its lease shows that the groups have not changed meanwhile.
        while owners.call_others(call).await.is_err() || owners.call(owners.own(), call).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TIMEOUT, confirmed).await.map_err(|_| FsError::Delay)
}

/// The fences of one tenure.
#[derive(Default)]
pub(crate) struct Fences(Mutex<State>);

#[derive(Default)]
struct State {
    /// The revision at the start of the tenure, which covers the fences of all earlier ones.
    initial: u64,
    revisions: HashMap<FsId, u64>,
    /// Some may have ended.
    changes: Vec<(FsId, Weak<()>)>,
}

impl Fences {
    /// Call before the tenure serves. `documents` has the revision of this node's documents.
    pub(super) fn start(
        self: Arc<Self>,
        owners: &Owners,
        lease: &Arc<LeaseGate>,
        documents: watch::Receiver<u64>,
    ) {
        self.0.lock().initial = *documents.borrow();
        let lease = Arc::downgrade(lease);
        owners.handle(move |call: Fence| {
            let (this, lease, documents) = (self.clone(), lease.upgrade(), documents.clone());
            async move {
                let lease = lease.ok_or(FsError::Delay)?;
                let raised = async {
                    this.raise(call, documents).await;
                    // A successor is thus elected later, and starts from a later revision.
                    lease.held().await;
                };
                timeout(TIMEOUT, raised).await.map_err(|_| FsError::Delay)
            }
        });
    }

    /// Returns the [`vfs::Ctx::in_flight`] of a change. Check its admission afterwards, or a fence could miss it.
    pub(crate) fn enter(&self, fs: FsId) -> Arc<()> {
        let (change, mut state) = (Arc::new(()), self.0.lock());
        if state.changes.len() == state.changes.capacity() {
            state.changes.retain(|(_, it)| it.strong_count() > 0);
            let running = state.changes.len();
            state.changes.reserve(running);
        }
        state.changes.push((fs, Arc::downgrade(&change)));
        change
    }

    /// Whether a head's admission under this revision still counts.
    pub(super) fn accepts(&self, fs: FsId, revision: u64) -> bool {
        let state = self.0.lock();
        revision >= state.initial && state.revisions.get(&fs).is_none_or(|fence| revision >= *fence)
    }

    async fn raise(&self, Fence { fs, revision }: Fence, documents: watch::Receiver<u64>) {
        // Mount tokens are checked against this node's documents.
        while *documents.borrow() < revision {
            sleep(POLL_INTERVAL).await;
        }
        let older = {
            let mut state = self.0.lock();
            let fence = state.revisions.entry(fs).or_default();
            *fence = revision.max(*fence);
            state.changes.clone()
        };
        while older.iter().any(|(of, change)| *of == fs && change.strong_count() > 0) {
            sleep(POLL_INTERVAL).await;
        }
        debug_assert!(revision == 0 || !self.accepts(fs, revision - 1), "a fence never falls");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_fence_waits_for_its_documents_and_for_the_older_changes_of_its_filesystem() {
        let (fences, documents, fs, other) = (Fences::default(), watch::Sender::new(4), FsId(1), FsId(2));
        let mut raising = Box::pin(fences.raise(Fence { fs, revision: 5 }, documents.subscribe()));
        assert!(timeout(POLL_INTERVAL, &mut raising).await.is_err());
        let (older, _unrelated) = (fences.enter(fs), fences.enter(other));
        documents.send_replace(5);
        while fences.accepts(fs, 4) {
            assert!(timeout(POLL_INTERVAL, &mut raising).await.is_err());
        }
        assert!(fences.accepts(fs, 5) && fences.accepts(other, 4));
        let _later = fences.enter(fs);
        drop(older);
        raising.await;
    }
}
