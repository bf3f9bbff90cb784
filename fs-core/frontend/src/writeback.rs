//! Dirty data: its space reservations, its buffers, and its write-back to stripes.

pub(crate) mod dirty;
pub(crate) mod flush;
pub(crate) mod grants;
pub(crate) mod in_flight;
pub(crate) mod reservation;
pub(crate) mod stripe_ids;
pub(crate) mod turns;

use crate::maintenance;
use env::SpawnIn;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::task::JoinSet;
use types::FsError;

crate::core::service! {
    /// Dirty data, its space reservations, and its write-back to stripes.
    pub WriteBack(WriteBackState)
}

#[derive(Default)]
pub struct WriteBackState {
    /// Approximate memory used by dirty data in all files.
    pub(crate) dirty_bytes: AtomicU64,
    /// Bytes on drives reserved for dirty data.
    pub(crate) reserved_bytes: AtomicU64,
    /// Held by the task that flushes and rechecks free space on behalf of all writers.
    pub(crate) finding_space: AsyncMutex<()>,
    /// Number of write-backs that have ended.
    pub(crate) ended_count: AtomicU64,
    /// Signalled when a write-back has ended and the data it wrote no longer counts as dirty.
    pub(crate) ended: Notify,
    /// The time spent on comparing replayed writes with their files.
    pub(crate) replays_compared_us: AtomicU64,
    pub(crate) in_flight: in_flight::InFlightStripes,
    pub(crate) grants: grants::WriteGrants,
    stripe_ids: stripe_ids::StripeIds,
    direct_turns: turns::WaitingTurns,
}

impl WriteBack<'_> {
    /// Writes back all dirty data of this owner.
    ///
    /// # Errors
    /// The first error of any file; an error that means a change may still take effect takes precedence. The
    /// remaining files are flushed regardless.
    #[env::boxed]
    pub async fn flush_all(&self) -> Result<(), FsError> {
        let (mut result, mut under_way) = (Ok(()), JoinSet::new());
        for group in self.flush_groups(self.core.inodes.chosen(|state| !state.is_clean())) {
            if under_way.len() == maintenance::CONCURRENT_FILES {
                result = flush::graver(result, maintenance::ended(under_way.join_next().await));
            }
            let this = self.core.clone();
            under_way.spawn_boxed(async move { this.write_back().flush_together(group).await });
        }
        while !under_way.is_empty() {
            result = flush::graver(result, maintenance::ended(under_way.join_next().await));
        }
        result
    }
}
