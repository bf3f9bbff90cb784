//! Ends abandoned transactions. The coordinator's log alone decides the outcome, so all participants get the
//! same one.
//!
//! Each owner resolves the transactions that are pending in its own shards. Mistaking a live executor for a
//! dead one is safe: its transaction aborts, and it tries again.

use super::Inner;
use crate::{Answer, Member, MetadataError, Record, Run, TxId};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::ShardId;

/// How long another executor may be silent.
pub(super) const ABANDON_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause while there is something to end; grows up to the second.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often an owner checks its shards for transactions that the owners of other groups have abandoned.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A transaction that has not ended, and where that was seen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Left {
    Decided(ShardId, TxId),
    /// With its coordinator.
    Prepared(ShardId, TxId, ShardId),
}

impl Left {
    fn tx(&self) -> TxId {
        match self {
            Left::Decided(_, tx) | Left::Prepared(_, tx, _) => *tx,
        }
    }
}

/// Decisions come first: with them most of what is prepared ends.
async fn left<M: Member>(set: &Inner<M>) -> Result<Vec<Left>, MetadataError> {
    let mut left = Vec::new();
    for (shard, member) in set.own_members() {
        let under_way = member.under_way().await?;
        left.extend(under_way.decided.iter().map(|(tx, _)| Left::Decided(shard, *tx)));
        let prepared = under_way.prepared.into_iter();
        left.extend(prepared.map(|(tx, coordinator)| Left::Prepared(shard, tx, coordinator)));
    }
    left.retain(|left| !set.active.is_under_way(left.tx()));
    left.sort_unstable();
    if !set.asks {
        // The bug is to decide about what is prepared first.
        left.reverse();
    }
    Ok(left)
}

/// Resolves the transactions of this executor's earlier runs.
pub(super) async fn all<M: Member>(set: &Inner<M>) -> Result<(), MetadataError> {
    for one in left(set).await? {
        if set.active.is_of_this(one.tx()) {
            end(set, one).await?;
        }
    }
    Ok(())
}

/// Ends what any executor has left.
pub(super) async fn of_all_executors<M: Member>(set: &Inner<M>) -> Result<(), MetadataError> {
    for one in left(set).await? {
        end(set, one).await?;
    }
    Ok(())
}

async fn end<M: Member>(set: &Inner<M>, left: Left) -> Result<(), MetadataError> {
    match left {
        Left::Decided(coordinator, tx) => {
            let under_way = set.member(coordinator)?.under_way().await?;
            let decided = under_way.decided.into_iter().find(|(known, _)| *known == tx);
            let Some((_, participants)) = decided else { return Ok(()) };
            if set.finish(tx, &participants, true, 0).await {
                tracing::info!(%tx, "resolved a transaction from a previous run");
                set.member(coordinator)?.tell(Record::Forget { tx, floor: 0 }).await?;
            }
        }
        Left::Prepared(shard, tx, coordinator) => {
            let commit = set.asks && resolve(set, tx, coordinator).await?;
            if set.finish(tx, &[shard], commit, 0).await {
                tracing::info!(%tx, commit, "resolved a transaction of an unresponsive executor");
            }
        }
    }
    Ok(())
}

/// Whether the transaction took effect; if not by now, it never will.
async fn resolve<M: Member>(set: &Inner<M>, tx: TxId, coordinator: ShardId) -> Result<bool, MetadataError> {
    match set.member(coordinator)?.tell(Record::Resolve { tx }).await? {
        Answer::Committed(_) => Ok(true),
        Answer::Aborted | Answer::Over | Answer::Fenced => Ok(false),
        answer => Err(MetadataError::Damaged(format!("transaction {tx} is not resolved: {answer:?}"))),
    }
}

/// Resolves abandoned transactions whenever it is woken, until none is left. With other groups it polls,
/// because their executors fail without notice.
pub(super) async fn run<M: Member>(set: Arc<Inner<M>>) {
    let mut due = BTreeMap::new();
    if !set.owns_all() {
        // These have waited for the whole fail-over already.
        let inherited = left(&set).await.unwrap_or_default();
        due.extend(inherited.into_iter().map(|one| (one, Instant::now())));
        loop {
            end_overdue(&set, &mut due).await;
            env::ticks::tick(POLL_INTERVAL).await;
        }
    }
    loop {
        set.recovery.notified().await;
        let mut pause = PAUSE;
        while end_overdue(&set, &mut due).await {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

/// Updates `due`, the time at which each pending transaction counts as abandoned, and ends those that are. Returns
/// whether any was pending.
async fn end_overdue<M: Member>(set: &Inner<M>, due: &mut BTreeMap<Left, Instant>) -> bool {
    let now = Instant::now();
    match left(set).await {
        Ok(left) => {
            due.retain(|one, _| left.contains(one));
            for one in left {
                due.entry(one).or_insert(now + ABANDON_TIMEOUT);
            }
        }
        Err(error) => tracing::warn!(%error, "cannot poll a shard for pending transactions"),
    }
    let mut ending = Vec::new();
    for (&one, &at) in due.iter() {
        let tx = one.tx();
        let run = Run { executor: tx.executor, epoch: tx.epoch };
        if at <= now || set.active.is_of_this(tx) || set.fence.is_superseded(run) {
            ending.push(async move {
                match end(set, one).await {
                    // Busy: its coordinator has no owner now.
                    Ok(()) | Err(MetadataError::Busy) => {}
                    Err(error) => tracing::warn!(%tx, %error, "cannot resolve a pending transaction"),
                }
            });
        }
    }
    // Concurrently, so that a group without an owner delays only its own transactions.
    join_all(ending).await;
    !due.is_empty()
}
