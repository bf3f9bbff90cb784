//! Carries the Raft messages of this node's voters over the cluster port.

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
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::ShardId;

/// For the replica set that has shard 0.
const SERVICE: &str = "raft/1";
/// For all others, once groups have voters of their own.
const GROUP_SERVICE: &str = "raft/2";
/// Ends a call that Raft has given up long before.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The message is the payload.
#[derive(Serialize, Deserialize)]
struct Message;

impl Query for Message {}

/// Likewise, for the replica set that has this shard.
#[derive(Serialize, Deserialize)]
struct GroupMessage(ShardId);

impl Query for GroupMessage {}

/// A reply says whether such a voter runs on the node.
enum RaftLink {
    First(Link<Message, bool>),
    Group(Link<GroupMessage, bool>),
}

fn limits() -> Limits {
    Limits {
        meta_bytes: 1024,
        payload_bytes: RAFT_MESSAGE_BYTES_MAX as u32,
        connections: 4096,
        ..Limits::default()
    }
}

/// The links of [`GROUP_SERVICE`], by node and urgency. A node's voters share them, so that they need few handshakes.
#[derive(Default)]
pub(super) struct GroupLinks(Mutex<BTreeMap<(u32, bool), Weak<RaftLink>>>);

impl GroupLinks {
    fn get(&self, key: (u32, bool), address: fabric::Address) -> Arc<RaftLink> {
        let mut links = self.0.lock();
        let existing = links.get(&key).and_then(Weak::upgrade);
        let link = existing.unwrap_or_else(|| {
            Arc::new(RaftLink::Group(Link::new(address, GROUP_SERVICE.to_owned(), limits())))
        });
        links.insert(key, Arc::downgrade(&link));
        link
    }
}

/// The links of one voter: two to each node, so that heartbeats do not queue behind entries.
pub(super) struct RaftLinks {
    node: Arc<ClusterNode>,
    /// The first shard of the voter's set, and the set's serial number.
    anchor: ShardId,
    serial: u64,
    links: Mutex<BTreeMap<(u32, bool), Arc<RaftLink>>>,
    enabled: AtomicBool,
}

impl RaftLinks {
    pub(super) fn new(node: Arc<ClusterNode>, anchor: ShardId, serial: u64) -> RaftLinks {
        RaftLinks { node, anchor, serial, links: Mutex::default(), enabled: AtomicBool::new(false) }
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
        let address = self.node.address_of(node)?;
        let link = match self.anchor {
            ShardId(0) => Arc::new(RaftLink::First(Link::new(address, SERVICE.to_owned(), limits()))),
            _ => self.node.group_links.get((node, urgent), address),
        };
        if let Some(layout) = &self.node.topology().groups {
            // Ends the keep-alives to former voters.
            let voters = layout.voters_of(self.anchor);
            links.retain(|(id, _), _| voters.iter().any(|voter| node_of_voter(voter.id) == *id));
        }
        links.insert((node, urgent), link.clone());
        Some(link)
    }
}

impl RaftTransport for RaftLinks {
    fn call(&self, to: u64, urgent: bool, message: Bytes) -> TransportFuture {
        let link = self.link(node_of_voter(to), urgent).filter(|_| self.enabled.load(Ordering::Acquire));
        let Some(link) = link else { return Box::pin(async { Err(io::ErrorKind::NotConnected.into()) }) };
        // The shards' threads have no sockets.
        let (node, anchor, serial) = (self.node.clone(), self.anchor, self.serial);
        let call = self.node.runtime.spawn_boxed(async move {
            if !may_talk_to(&node, (anchor, serial), to).await {
                return Err(fabric::FabricError::Closed);
            }
            match &*link {
                RaftLink::First(link) => link.call(Message, message, Some(CALL_TIMEOUT)).await,
                RaftLink::Group(link) => link.call(GroupMessage(anchor), message, Some(CALL_TIMEOUT)).await,
            }
        });
        Box::pin(async move {
            match call.await?.map_err(io::Error::other)? {
                (true, reply) => Ok(reply),
                (false, _) => Err(io::Error::other("the node runs no voter")),
            }
        })
    }
}

/// Whether this node's set with this shard and serial number may exchange messages with `voter`.
async fn may_talk_to(node: &ClusterNode, (shard, serial): (ShardId, u64), voter: u64) -> bool {
    witness::consult(node, serial, node_of_voter(voter)).await && recovery::admits(node, shard, voter)
}

/// Passes other voters' messages to this node's.
pub(super) fn serve(node: &Arc<ClusterNode>) -> [Registration; 2] {
    [
        node.port.register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), limits()),
        node.port.register(GROUP_SERVICE, Access::Nodes, Arc::new(GroupService(node.clone())), limits()),
    ]
}

async fn deliver(node: &ClusterNode, shard: ShardId, message: Bytes) -> (bool, Bytes) {
    let found = node
        .replicas
        .borrow()
        .iter()
        .find(|set| set.assignment.shards.contains(&shard))
        .map(|set| (set.serial, set.replicas.clone()));
    let Some((serial, replicas)) = found else { return (false, Bytes::new()) };
    if let Some(sender) = metadata::raft_sender(&message)
        && !may_talk_to(node, (shard, serial), sender).await
    {
        return (false, Bytes::new());
    }
    (true, replicas.handle(message).await)
}

struct Service(Arc<ClusterNode>);

impl Handler<Message, bool> for Service {
    async fn handle(&self, _: &fabric::Peer, _: Message, message: Bytes) -> (bool, Bytes) {
        deliver(&self.0, ShardId(0), message).await
    }
}

struct GroupService(Arc<ClusterNode>);

impl Handler<GroupMessage, bool> for GroupService {
    async fn handle(&self, _: &fabric::Peer, to: GroupMessage, message: Bytes) -> (bool, Bytes) {
        deliver(&self.0, to.0, message).await
    }
}
