//! The owner's part: assigns the floating addresses to nodes that are up.

use super::AddressStore;
use crate::table::NodeView;
use node::cluster_node::ClusterNode;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_millis(200);
/// A node keeps its addresses through a shorter silence, such as one failed heartbeat.
const DOWN_AFTER: Duration = Duration::from_millis(1500);
/// How long a node must have been up before it gets addresses that other nodes are serving.
const SETTLED_AFTER: Duration = Duration::from_secs(10);

/// Runs until the tenure's runtime drops it.
#[env::boxed]
pub async fn run(node: Arc<ClusterNode>, store: Arc<AddressStore>) {
    let mut up_since: BTreeMap<u32, Instant> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let mut nodes = NodeView::default();
        for id in node.topology().members().map(|member| member.id) {
            nodes.members.insert(id);
            if !node.is_up(id) && node.silence_of(id) >= DOWN_AFTER {
                up_since.remove(&id);
                continue;
            }
            nodes.up.insert(id);
            if up_since.entry(id).or_insert_with(Instant::now).elapsed() >= SETTLED_AFTER {
                nodes.settled.insert(id);
            }
        }
        // If another node changes the table first, the next round has a newer view of the nodes.
        let Ok((_, seen)) = store.read() else { continue };
        let assigned = store.update(|table| {
            if *table == *seen {
                table.assign(&nodes);
            }
        });
        if let Err(error) = assigned.await {
            tracing::warn!(%error, "cannot assign the floating addresses; will retry");
        }
    }
}
