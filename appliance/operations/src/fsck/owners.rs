//! A view of all shards between transactions, in a cluster with several owners.
//!
//! All owners pause their transactions and commands while the views are taken. The first owner checks
//! its own replicas once they have caught up, and reads the shards in which it has no voter at their owners.

use super::Store;
use frontend::{OwnerCall, Owners, Topic};
use metadata::MetadataError;
use node::cluster_node::{Ownership, StoredShard};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};
use types::{FsError, ShardId};

/// How long an owner pauses at most.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// How long the replicas may take to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// An owner that answers later was absent.
const ANSWER_MAX: Duration = Duration::from_secs(2);
const ATTEMPTS: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Call {
    Pause,
    /// The end of each of the owner's logs. Fails if its pause is over.
    LogEnds,
    Resume,
}

impl OwnerCall for Call {
    const TOPIC: Topic = Topic::Checks;
    type Reply = Vec<(ShardId, u64)>;
}

/// Takes part in the checks of the first owner. Call on every owner.
pub fn answer_checks(ownership: &Arc<Ownership>) {
    let (weak, pause) = (Arc::downgrade(ownership), Arc::new(parking_lot::Mutex::new(None)));
    ownership.owners().handle(move |call: Call| {
        let (ownership, pause) = (weak.upgrade(), pause.clone());
        async move {
            let ownership = ownership.ok_or(FsError::Uncertain)?;
            if let Call::Pause = call {
                pause.lock().take();
                let begun = begin_pause(ownership).await?;
                *pause.lock() = Some(begun);
                return Ok(Vec::new());
            }
            // Clients wait until the first owner's replicas have caught up.
            ownership.tenure().flush_appends();
            let ends = ownership.tenure().own_log_ends();
            let mut pause = pause.lock();
            let is_paused = pause.as_ref().is_some_and(|it: &watch::Sender<()>| !it.is_closed());
            pause.take_if(|_| matches!(call, Call::Resume));
            if is_paused { Ok(ends) } else { Err(FsError::Delay) }
        }
    });
}

/// The pause ends when the sender is dropped, and closes it when it expires.
async fn begin_pause(ownership: Arc<Ownership>) -> Result<watch::Sender<()>, FsError> {
    let ((pause, mut resumed), (paused, is_paused)) = (watch::channel(()), oneshot::channel());
    env::spawn(async move {
        let Some(guard) = ownership.shards().pause_transactions().await else { return };
        let _ = paused.send(());
        let _ = timeout(PAUSE_MAX, resumed.changed()).await;
        drop(resumed);
        drop(guard);
    });
    is_paused.await.map(|()| pause).map_err(|_| FsError::Delay)
}

async fn call_all(owners: &Owners, call: Call) -> Result<Vec<(ShardId, u64)>, MetadataError> {
    let (own, others) = tokio::join!(owners.call(owners.own(), call), owners.call_others(call));
    let all = own.and_then(|own| Ok([own, others?.concat()].concat()));
    all.map_err(|_| cannot_pause())
}

fn cannot_pause() -> MetadataError {
    MetadataError::Stopped("an owner cannot pause its transactions; try again".to_owned())
}

/// The stores of all shards. An owner that is replaced meanwhile has lost its pause, so this tries again.
pub(super) async fn views(ownership: &Ownership) -> Result<BTreeMap<ShardId, Store>, MetadataError> {
    for _ in 1..ATTEMPTS {
        if let Ok(views) = try_views(ownership).await {
            return Ok(views);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    try_views(ownership).await
}

async fn try_views(ownership: &Ownership) -> Result<BTreeMap<ShardId, Store>, MetadataError> {
    let owners = ownership.owners();
    // The clients of the other owners must not pause while an absent owner is awaited. This call changes nothing.
    let asked = Instant::now();
    let _ = owners.call_others(Call::Resume).await;
    if asked.elapsed() > ANSWER_MAX {
        return Err(cannot_pause());
    }
    let taken = async {
        call_all(owners, Call::Pause).await?;
        ownership.shards().await_transactions().await?;
        let (mut ends, mut views) =
            (call_all(owners, Call::LogEnds).await?, BTreeMap::<ShardId, Store>::new());
        ends.retain(|(shard, _)| ownership.shards().members().any(|(member, _)| member == *shard));
        for (shard, end) in ends {
            if ownership.node().topology().groups.is_some() && ownership.tenure().member(shard).is_none() {
                let pinned = StoredShard::pin(ownership.node(), shard).await;
                views.insert(
                    shard,
                    Box::new(pinned.map_err(|error| MetadataError::Stopped(error.to_string()))?),
                );
                continue;
            }
            let late = |_| MetadataError::Stopped(format!("this node lags in shard {}; try again", shard.0));
            let view = timeout(CATCH_UP_MAX, ownership.tenure().replica_view(shard, end)).await;
            views.insert(shard, Box::new(view.map_err(late)??.into_stored()));
        }
        Ok(views)
    };
    let taken = taken.await;
    let resumed = call_all(owners, Call::Resume).await;
    taken.and_then(|views| resumed.map(|_| views))
}
