//! Pauses an executor's transactions, so that a checker can see all shards between transactions.

use super::{QUIESCE_TIMEOUT, ShardSet};
use crate::{Member, MetadataError};
use tokio::sync::RwLockWriteGuard;
use tokio::time::{Instant, sleep, timeout};

impl<M: Member> ShardSet<M> {
    /// Waits until no transaction of this executor runs, and starts none while the guard is held. `None` if
    /// that takes several seconds.
    pub async fn pause_transactions(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        let deadline = Instant::now() + QUIESCE_TIMEOUT;
        while Instant::now() < deadline {
            // A waiter bars new transactions, which must not wait long for a slow one.
            if let Ok(paused) = timeout(QUIESCE_TIMEOUT / 5, self.inner.still.write()).await {
                return Some(paused);
            }
            sleep(QUIESCE_TIMEOUT / 100).await;
        }
        None
    }

    /// Waits some seconds at most until no shard has a transaction pending.
    ///
    /// # Errors
    /// Those of the shards.
    pub async fn await_transactions(&self) -> Result<(), MetadataError> {
        let deadline = Instant::now() + QUIESCE_TIMEOUT;
        for member in self.inner.members.values() {
            while !member.under_way().await?.is_empty() && Instant::now() < deadline {
                self.inner.recovery.notify_one();
                sleep(QUIESCE_TIMEOUT / 100).await;
            }
        }
        Ok(())
    }
}
