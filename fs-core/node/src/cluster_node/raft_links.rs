//! Carries the Raft messages of this node's voters over the cluster port.

use super::{ClusterNode, recovery, witness};
use bytes::Bytes;
use control::topology::node_of_voter;
use env::SpawnOn;
use fabric::{Access, Client, FabricError, Handler, Limits, Link, Query, Registration};
use metadata::{RAFT_MESSAGE_BYTES_MAX, RaftTransport, TransportFuture};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use types::ShardId;

/// For the replica set that has shard 0.
const SERVICE: &str = "raft/1";
/// For all others, once groups have voters of their own.
const GROUP_SERVICE: &str = "raft/2";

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

/// A connection of a [`RaftLink`]. Any thread can call over it.
#[derive(Clone)]
enum RaftClient {
    First(Client<Message, bool>),
    Group(Client<GroupMessage, bool>),
}

impl RaftClient {
    fn renew(&self) -> bool {
        match self {
            RaftClient::First(client) => client.renew(),
            RaftClient::Group(client) => client.renew(),
        }
    }
}

/// One voter's use of a link.
struct Route {
    link: Arc<RaftLink>,
    /// The link's last connection. It is set only after the voter has had the other node's reminder.
    client: Mutex<Option<RaftClient>>,
}

impl Route {
    async fn connect(
        &self,
        node: &ClusterNode,
        set: (ShardId, u64),
        to: u64,
    ) -> Result<RaftClient, FabricError> {
        if !may_talk_to(node, set, to).await {
            return Err(FabricError::Closed);
        }
        let client = match &*self.link {
            RaftLink::First(link) => RaftClient::First(link.client().await?),
            RaftLink::Group(link) => RaftClient::Group(link.client().await?),
        };
        *self.client.lock() = Some(client.clone());
        Ok(client)
    }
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
    routes: Mutex<BTreeMap<(u32, bool), Arc<Route>>>,
    enabled: AtomicBool,
}

impl RaftLinks {
    pub(super) fn new(node: Arc<ClusterNode>, anchor: ShardId, serial: u64) -> RaftLinks {
        RaftLinks { node, anchor, serial, routes: Mutex::default(), enabled: AtomicBool::new(false) }
    }

    /// Lets messages out. A new voter must be silent until the node has recorded that it exists.
    pub(super) fn enable(&self) {
        self.enabled.store(true, Ordering::Release);
    }

    fn route(&self, node: u32, urgent: bool) -> Option<Arc<Route>> {
        let mut routes = self.routes.lock();
        if let Some(route) = routes.get(&(node, urgent)) {
            return Some(route.clone());
        }
        let address = self.node.address_of(node)?;
        let link = match self.anchor {
            ShardId(0) => Arc::new(RaftLink::First(Link::new(address, SERVICE.to_owned(), limits()))),
            _ => self.node.group_links.get((node, urgent), address),
        };
        if let Some(layout) = &self.node.topology().groups {
            // Ends the keep-alives to former voters.
            let voters = layout.voters_of(self.anchor);
            routes.retain(|(id, _), _| voters.iter().any(|voter| node_of_voter(voter.id) == *id));
        }
        let route = Arc::new(Route { link, client: Mutex::new(None) });
        routes.insert((node, urgent), route.clone());
        Some(route)
    }
}

impl RaftTransport for RaftLinks {
    fn call(&self, to: u64, urgent: bool, message: Bytes) -> TransportFuture {
        let route = self.route(node_of_voter(to), urgent).filter(|_| self.enabled.load(Ordering::Acquire));
        let Some(route) = route else { return Box::pin(async { Err(io::ErrorKind::NotConnected.into()) }) };
        let (node, anchor, serial) = (self.node.clone(), self.anchor, self.serial);
        Box::pin(async move {
            let known = route.client.lock().clone();
            let client = match known {
                Some(client) if recovery::admits(&node, anchor, to) && client.renew() => client,
                _ => {
                    // The shards' threads cannot open sockets.
                    let runtime = node.runtime.clone();
                    let connecting = async move { route.connect(&node, (anchor, serial), to).await };
                    runtime.spawn_boxed(connecting).await?.map_err(io::Error::other)?
                }
            };
            // The caller drops this future on timeout.
            let answer = match &client {
                RaftClient::First(client) => client.call(Message, message, None).await,
                RaftClient::Group(client) => client.call(GroupMessage(anchor), message, None).await,
            };
            match answer.map_err(io::Error::other)? {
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
