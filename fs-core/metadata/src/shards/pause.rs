//! Pauses an executor, so that a checker's views of the shards agree although it takes them one after another.
//!
//! No transaction runs during a pause, and no command starts. A command in flight may be missing from a view, but no
//! command that follows from it can be in another view.

use super::{QUIESCE_TIMEOUT, ShardSet};
use crate::{Member, MetadataError};
use tokio::sync::RwLockWriteGuard;
use tokio::time::{Instant, sleep, timeout};

impl<M: Member> ShardSet<M> {
    /// Waits until no transaction of this executor runs, and starts no command while the guard is held. `None`
    /// if the wait takes several seconds.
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

    /// Waits for the end of a pause, if there is one.
    pub(super) async fn await_resume(&self) {
        if self.inner.still.try_read().is_err() {
            drop(Box::pin(self.inner.still.read()).await);
        }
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
