//! Lets an owner tell a heads process that is slow from one that has ended, which its node's heartbeats do not show.

use crate::clients::{Question, ask_node};
use env::SpawnOn;
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use rpc::wire::Holding;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
struct Attachments {
    /// Those up to this number have ended.
    ended: u64,
    is_asking: bool,
}

/// What one owner has learnt about the heads processes, by the runs of their nodes.
#[derive(Clone, Default)]
pub struct Liveness(Arc<Mutex<BTreeMap<u64, Attachments>>>);

impl Liveness {
    /// Whether a missing session is that of a heads process that may still run. In the place of a floating address, the
    /// id of such a session has its node and the number of its attachment. That node is asked in the background.
    pub fn may_run(&self, node: &ClusterNode, run: u64, holding: Holding) -> bool {
        let Some(address) = node.address_of(holding.server_id) else { return false };
        let mut all = self.0.lock();
        let known = all.entry(run).or_default();
        if holding.generation <= known.ended {
            return false;
        }
        if !std::mem::replace(&mut known.is_asking, true) {
            let (shared, number) = (self.0.clone(), holding.generation);
            node.runtime().spawn_boxed(async move {
                if ask_node(Some(address), Question::HasDetached(number))
                    .await
                    .is_some_and(|it| it.has_closed)
                {
                    shared.lock().entry(run).or_default().ended = number;
                }
                tokio::time::sleep(super::POLL_INTERVAL).await;
                shared.lock().entry(run).or_default().is_asking = false;
            });
        }
        true
    }
}
