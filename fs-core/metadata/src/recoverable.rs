//! Checks, without changing anything, whether a shard could be opened from some of its replicas.

use crate::raft::Mark;
use crate::{LogReplica, StoreReplica};
use types::ShardId;

/// Whether `logs` are a majority of the shard's `log_count` replicas and complete, and one of `stores` reaches
/// the start of that log. A replica that is being refilled, or has fallen behind a purge, does not count.
/// Reads the logs, so it blocks on the disks.
#[must_use]
pub fn is_recoverable(
    shard: ShardId,
    log_count: usize,
    logs: &[LogReplica],
    stores: &[StoreReplica],
) -> bool {
    let Some(needed) = crate::log_replicas::first_index(log_count, logs) else { return false };
    stores.iter().any(|store| next_index(shard, store).is_some_and(|next| next >= needed))
}

/// The index of the first entry that a store lacks; `None` if the store is unusable.
fn next_index(shard: ShardId, store: &StoreReplica) -> Option<u64> {
    let Some(mark) = store.map.newest(shard).ok()??.mark().ok()? else { return Some(0) };
    let mark = Mark::decode(&mark).ok()?;
    (mark.is_whole && mark.incarnation == store.incarnation)
        .then(|| mark.progress.at().map_or(0, |at| at.index + 1))
}
