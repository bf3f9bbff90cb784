//! Tells whether a standalone node has replaced a metadata store replica, so that a failed start is worth repeating.

use metadata::ReplicaStatus;
use node::cluster_node::ClusterNode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state of the store replicas at one time. It is empty on a cluster's node.
#[derive(Default)]
pub(super) struct StoreHealth {
    /// The number of intact replicas of each shard, if all shards answer.
    intact: Vec<usize>,
    /// A damaged replica can be rebuilt between two polls, but its fault stays listed.
    faults: usize,
}

impl StoreHealth {
    pub(super) fn of(node: &ClusterNode) -> StoreHealth {
        let Ok(drives) = node.drive_manager() else { return StoreHealth::default() };
        let faults = drives.faults().len();
        let status = node::shards::replica_status(drives.shards());
        StoreHealth { intact: status.iter().flatten().map(ReplicaStatus::maps_whole).collect(), faults }
    }

    /// Completes once a replica has failed since this state, and its shard had another.
    pub(super) async fn until_replaced(&self, node: &ClusterNode) {
        loop {
            let now = StoreHealth::of(node);
            let mut spare = self.intact.iter().zip(&now.intact).filter(|(before, _)| **before > 1);
            if spare.any(|(before, intact)| intact < before || now.faults > self.faults) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
