//! Carries the Raft messages of this node's voter over the cluster port.

use super::{ClusterNode, recovery, witness};
use bytes::Bytes;
use control::topology::node_of_voter;
use env::SpawnOn;
use fabric::{Access, Handler, Limits, Link, Query, Registration};
use metadata::{RAFT_MESSAGE_BYTES_MAX, RaftTransport, TransportFuture};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SERVICE: &str = "raft/1";
/// Ends a call that Raft has given up long before.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The message is the payload.
#[derive(Serialize, Deserialize)]
struct Message;

impl Query for Message {}

/// The reply says whether a voter runs on the node.
type RaftLink = Link<Message, bool>;

fn limits() -> Limits {
    Limits { meta_bytes: 1024, payload_bytes: RAFT_MESSAGE_BYTES_MAX as u32, ..Limits::default() }
}

/// The links of one voter: two to each node, so that heartbeats do not queue behind entries.
pub(super) struct RaftLinks {
    node: Arc<ClusterNode>,
    links: Mutex<BTreeMap<(u32, bool), Arc<RaftLink>>>,
    enabled: AtomicBool,
}

impl RaftLinks {
    pub(super) fn new(node: Arc<ClusterNode>) -> RaftLinks {
        RaftLinks { node, links: Mutex::default(), enabled: AtomicBool::new(false) }
    }

    /// Lets messages out. A new voter must be silent until the node has recorded that it exists.
    pub(super) fn enable(&self) {
        self.enabled.store(true, Ordering::Release);
    }

    fn link(&self, node: u32, urgent: bool) -> Option<Arc<RaftLink>> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&(node, urgent)) {
            return Some(link.clone());
        }
        let link = Arc::new(Link::new(self.node.address_of(node)?, SERVICE.to_owned(), limits()));
        links.insert((node, urgent), link.clone());
        Some(link)
    }
}

impl RaftTransport for RaftLinks {
    fn call(&self, to: u64, urgent: bool, message: Bytes) -> TransportFuture {
        let link = self.link(node_of_voter(to), urgent).filter(|_| self.enabled.load(Ordering::Acquire));
        let Some(link) = link else { return Box::pin(async { Err(io::ErrorKind::NotConnected.into()) }) };
        // The shards' threads have no sockets.
        let node = self.node.clone();
        let call = self.node.runtime.spawn_boxed(async move {
            if !may_talk_to(&node, to).await {
                return Err(fabric::FabricError::Closed);
            }
            link.call(Message, message, Some(CALL_TIMEOUT)).await
        });
        Box::pin(async move {
            match call.await?.map_err(io::Error::other)? {
                (true, reply) => Ok(reply),
                (false, _) => Err(io::Error::other("the node runs no voter")),
            }
        })
    }
}

/// Whether this node's voter may exchange messages with `voter`.
async fn may_talk_to(node: &ClusterNode, voter: u64) -> bool {
    witness::consult(node, node_of_voter(voter)).await && recovery::admits(node, voter)
}

/// Passes other voters' messages to this node's.
pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), limits())
}

struct Service(Arc<ClusterNode>);

impl Handler<Message, bool> for Service {
    async fn handle(&self, _: &fabric::Peer, _: Message, message: Bytes) -> (bool, Bytes) {
        if let Some(sender) = metadata::raft_sender(&message)
            && !may_talk_to(&self.0, sender).await
        {
            return (false, Bytes::new());
        }
        let replicas = self.0.replicas.borrow().clone();
        match replicas {
            Some(replicas) => (true, replicas.handle(message).await),
            None => (false, Bytes::new()),
        }
    }
}
