//! The client's connections to the nodes' chunk services, and what it has learned about them.

mod read;
mod write;

use crate::Target;
use crate::wire::{self, ChunkCall, ChunkReply, Refusal};
use bytes::Bytes;
use data::Cauchy;
use drive::DriveError;
use fabric::{Address, Client, FabricError, Link, Neighbours};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::DriveId;

/// After this the owner does the I/O. Other clients may be waiting for a mount's buffered writes meanwhile.
const DEADLINE: Duration = Duration::from_secs(3);
/// How long a request waits for a connection to a node, once an attempt has timed out. A mount behind a firewall
/// would otherwise stall whenever it tries direct I/O again.
const RECONNECT_WAIT: Duration = Duration::from_millis(250);
/// How long reads avoid a drive that did not answer.
const AWAY_FOR: Duration = Duration::from_secs(5);
/// How long the list of the nodes in the client's zone is used. A mount reads it from a file.
const NEIGHBOURS_TTL: Duration = Duration::from_secs(60);

/// Lists the addresses of some of the cluster's nodes. Their credentials are used for the other nodes too.
pub type Nodes = Box<dyn Fn() -> Vec<Address> + Send + Sync>;

type NodeLink = Arc<Link<ChunkCall, ChunkReply>>;

/// Why direct I/O failed. The owner can do it instead.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DirectError {
    /// A node or drive does not answer, or not in time.
    #[error("drives are out of reach")]
    Unreachable,
    /// A chunk is damaged, or its stripe was freed or moved after the grant, or its owner was replaced. Other
    /// grants are not affected.
    #[error("a chunk is damaged or missing")]
    BadChunk,
    /// A node does not honour the grant.
    #[error(transparent)]
    Refused(Refusal),
    /// A drive refuses the request.
    #[error(transparent)]
    Drive(DriveError),
    /// A grant or a reply makes no sense.
    #[error("malformed grant or reply")]
    Malformed,
}

/// Reads and writes granted stripes.
pub struct DirectClient {
    nodes: Nodes,
    codec: Cauchy,
    links: Mutex<HashMap<(u32, SocketAddr), NodeLink>>,
    /// Until when reads go around each drive.
    avoided: Mutex<HashMap<DriveId, Instant>>,
    /// The moving average of chunk reads.
    latency: Mutex<Option<Duration>>,
    has_timed_out: AtomicBool,
    neighbours: Mutex<Option<(Instant, Arc<Neighbours>)>>,
}

impl DirectClient {
    /// Connects to nothing yet.
    #[must_use]
    pub fn new(nodes: Nodes) -> DirectClient {
        let (codec, links, avoided, latency, has_timed_out, neighbours) = Default::default();
        DirectClient { nodes, codec, links, avoided, latency, has_timed_out, neighbours }
    }

    /// Whether any node says that the cluster offers direct I/O.
    #[env::boxed]
    pub async fn is_offered(&self) -> bool {
        let ask = |address: Address| async move {
            let client: Client<ChunkCall, ChunkReply> =
                address.connect(wire::SERVICE, wire::limits()).await.ok()?;
            Some(client.call(ChunkCall::IsOffered, Bytes::new(), None).await.ok()?.0)
        };
        let mut replies: FuturesUnordered<_> = (self.nodes)().into_iter().map(ask).collect();
        let any = async {
            while let Some(reply) = replies.next().await {
                if reply == Some(ChunkReply::Offered(true)) {
                    return true;
                }
            }
            false
        };
        timeout(DEADLINE, any).await.unwrap_or(false)
    }

    fn link(&self, Target { node, address, .. }: Target) -> Option<NodeLink> {
        let known = self.links.lock().get(&(node, address)).cloned();
        if known.is_some() {
            return known;
        }
        let to = match (self.nodes)().into_iter().next()? {
            Address::Node { identity, .. } => Address::Node { address, node, identity },
            Address::Pinned { fingerprint, trust, .. } => Address::Pinned { address, fingerprint, trust },
            Address::Supplied { network, .. } => Address::Supplied { node, network },
            Address::Unix(_) => return None,
        };
        let link = Arc::new(Link::new(to, wire::SERVICE.to_owned(), wire::limits()));
        Some(self.links.lock().entry((node, address)).or_insert(link).clone())
    }

    async fn connect(&self, link: &NodeLink) -> Result<Client<ChunkCall, ChunkReply>, FabricError> {
        if self.has_timed_out.load(Ordering::Relaxed) {
            return timeout(RECONNECT_WAIT, link.client()).await.unwrap_or_else(|_| {
                // A node that is only slow is connected for a later request.
                let link = link.clone();
                env::spawn(async move { link.client().await.is_ok() });
                Err(FabricError::TimedOut)
            });
        }
        let connected = link.client().await;
        self.has_timed_out.fetch_or(matches!(connected, Err(FabricError::TimedOut)), Ordering::Relaxed);
        connected
    }

    async fn call(
        &self,
        target: Target,
        call: ChunkCall,
        payload: Bytes,
    ) -> Result<(ChunkReply, Bytes), DirectError> {
        let link = self.link(target).ok_or(DirectError::Unreachable)?;
        let reply = async { self.connect(&link).await?.call(call, payload, None).await };
        let reply = reply.await.inspect_err(|error| {
            tracing::debug!(node = target.node, %error, "cannot send a chunk request");
            if !matches!(error, FabricError::TimedOut) {
                // The next link gets current credentials.
                self.links.lock().retain(|_, other| !Arc::ptr_eq(other, &link));
            }
        });
        match reply {
            Err(_) | Ok((ChunkReply::Failed(DriveError::Failed(_) | DriveError::Closed), _)) => {
                self.avoid(target.drive, AWAY_FOR);
                Err(DirectError::Unreachable)
            }
            Ok((
                ChunkReply::Failed(DriveError::NotFound | DriveError::Corrupt(_) | DriveError::Fenced { .. }),
                _,
            )) => Err(DirectError::BadChunk),
            Ok((ChunkReply::Failed(error), _)) => Err(DirectError::Drive(error)),
            Ok((ChunkReply::Refused(refusal), _)) => Err(DirectError::Refused(refusal)),
            Ok(reply) => Ok(reply),
        }
    }

    fn avoid(&self, drive: DriveId, time: Duration) {
        let (mut avoided, now) = (self.avoided.lock(), Instant::now());
        avoided.retain(|_, until| *until > now);
        avoided.insert(drive, now + time);
    }

    /// Whether a drive is in the zone of this client's node. A client with a token has none.
    fn is_near(&self, target: Target) -> bool {
        let mut cached = self.neighbours.lock();
        cached.take_if(|(read, _)| read.elapsed() >= NEIGHBOURS_TTL);
        let (_, neighbours) = cached.get_or_insert_with(|| match (self.nodes)().first() {
            Some(Address::Node { identity, .. }) => (Instant::now(), identity.neighbours()),
            _ => (Instant::now(), Arc::default()),
        });
        neighbours.in_zone.contains(&target.node)
    }

    fn is_avoided(&self, drive: DriveId) -> bool {
        self.avoided.lock().get(&drive).is_some_and(|until| *until > Instant::now())
    }
}
