//! Lets a checker read this voter's own replicas, whether it leads them or not.

use super::Tenure;
use crate::{Locking, MetadataError, View};
use std::time::Duration;
use types::ShardId;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Tenure {
    /// The shards that this voter leads in the tenure, each with the index of its last log entry.
    #[must_use]
    pub fn own_log_ends(&self) -> Vec<(ShardId, u64)> {
        self.group.replicas().map(|it| (it.shard, it.last().map_or(0, |last| last.index))).collect()
    }

    /// Sends the entries that wait for the followers' next batches, in the shards that this voter leads.
    pub fn flush_appends(&self) {
        self.group.replicas().for_each(|replica| replica.flush_appends());
    }

    /// Waits until this voter has applied a shard's log up to `index`, and returns a view of its replica.
    ///
    /// # Errors
    /// Those of [`crate::Shard::view`]; [`MetadataError::Damaged`] if the replica no longer applies its log.
    #[env::boxed]
    pub async fn replica_view(&self, shard: ShardId, index: u64) -> Result<View, MetadataError> {
        let missing = || MetadataError::Config(format!("there is no shard {}", shard.0));
        let own = self.group.voter.shards.iter().find(|it| it.shard.id() == shard).ok_or_else(missing)?;
        while own.replica.applied() < index && own.shard.answers() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if own.replica.is_damaged() {
            let why = format!("this node's replica of shard {} is about to be replaced; try again", shard.0);
            return Err(MetadataError::Damaged(why));
        }
        own.shard.view_as(Locking::Nobody)
    }
}
