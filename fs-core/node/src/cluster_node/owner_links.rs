//! The connections from one owner to the others: calls, and access to their shards.
//!
//! The group table names the node and the epoch of each owner, and its services carry that epoch in their names. A
//! connection thus reaches one tenure. It is made when it is needed, and closed when it is idle or a successor is known.

use super::claims::{Claim, Registrar};
use super::{ClusterNode, NodeError};
use crate::shards::Shards;
use bytes::Bytes;
use control::documents::{DocumentError, Documents};
use control::topology::node_of_voter;
use env::SpawnOn;
use fabric::{Access, Client, FabricError, Handler, Limits, Message, Peer, Query, Registration};
use frontend::{OwnerLinks, Owners, Topic};
use futures_util::future::BoxFuture;
use metadata::{ShardAsk, ShardDialer, ShardLimits, ShardTell, Tenure};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use types::{FsError, ShardId};
use vfs::OwnerId;

/// How long a request waits for its group to have an owner.
const OWNER_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first owner may fail right after its reply.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Serialize, Deserialize)]
enum Request {
    /// For [`Owners::serve`]; the message is the payload.
    Call { from: OwnerId, epoch: u32, topic: Topic },
    /// To the first owner.
    Claim(Claim),
    /// From the first owner. Answered when the owner has stopped serving and has written its dirty data.
    WindDown,
}

impl Query for Request {
    /// Calls nest, so none may wait for a slot behind another.
    fn waits(&self) -> bool {
        true
    }
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Done,
    Failed(FsError),
    /// The claim has got `epoch`, which `node` has in its documents of `revision`.
    Claimed {
        epoch: u32,
        node: u32,
        revision: u64,
    },
}

fn limits() -> Limits {
    Limits { meta_bytes: 1024, payload_bytes: 64 << 20, waiting: 1 << 20, ..Limits::default() }
}

fn service_name(epoch: u32, shard: Option<ShardId>) -> String {
    shard.map_or_else(|| format!("owner/2 {epoch}"), |shard| format!("shard/2 {epoch} {}", shard.0))
}

/// Never returns once the tenure has ended.
pub(super) async fn until_leased(tenure: &Tenure) {
    while !tenure.has_lease() {
        if timeout(POLL_INTERVAL, tenure.ended()).await.is_ok() {
            return std::future::pending().await;
        }
    }
}

/// How far an owner is in the orderly end of its tenure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Serving,
    WindingDown,
    Flushed,
}

/// Answers the other owners.
pub(super) struct Service {
    pub(super) links: Links,
    pub(super) owners: Owners,
    pub(super) registrar: Option<Arc<Registrar>>,
    pub(super) phase: watch::Sender<Phase>,
}

impl Service {
    /// Offers this service and the group's shards.
    pub(super) fn register(self, shards: &Shards) -> Vec<Registration> {
        let (port, tenure, epoch) =
            (self.links.0.node.port.clone(), &self.links.0.tenure, self.links.epoch());
        let register = |shard: ShardId| {
            let (name, service) = (service_name(epoch, Some(shard)), shards.service(shard, tenure.clone())?);
            Some(port.register(&name, Access::Nodes, Arc::new(service), ShardLimits::of_connection()))
        };
        let own = shards.members().map(|(shard, _)| shard).filter(|shard| tenure.member(*shard).is_some());
        let mut services: Vec<Registration> = own.filter_map(register).collect();
        services.push(port.register(&service_name(epoch, None), Access::Nodes, Arc::new(self), limits()));
        services
    }

    async fn answer(&self, request: Request, payload: Bytes) -> Result<(Reply, Bytes), FsError> {
        let registrar = || self.registrar.as_ref().ok_or(FsError::Invalid);
        let epoch = match request {
            Request::Call { from, epoch, topic } => {
                // The call may have overtaken the table that names its sender.
                let known =
                    timeout(OWNER_TIMEOUT, self.links.owner_after(from, epoch.saturating_sub(1))).await;
                // An owner that has disconnected its clients can recall nothing from them.
                let is_leaving = topic == Topic::Holds && *self.phase.borrow() != Phase::Serving;
                if is_leaving || !known.is_ok_and(|known| known.epoch == epoch) {
                    return Err(FsError::Delay);
                }
                return Ok((Reply::Done, self.owners.serve(topic, payload).await?));
            }
            Request::WindDown => {
                self.phase.send_modify(|phase| *phase = Phase::WindingDown.max(*phase));
                drop(self.phase.subscribe().wait_for(|phase| *phase == Phase::Flushed).await);
                return Ok((Reply::Done, Bytes::new()));
            }
            Request::Claim(claim) => registrar()?.grant(claim).await.map_err(|_| FsError::Uncertain)?,
        };
        let node = &self.links.0.node;
        Ok((Reply::Claimed { epoch, node: node.id, revision: node.revision() }, Bytes::new()))
    }
}

impl Handler<Request, Reply> for Service {
    async fn handle(&self, _: &Peer, request: Request, payload: Bytes) -> (Reply, Bytes) {
        let answer = self.answer(request, payload).await;
        // Neither the stale state nor the errors of an ending tenure may reach a client by way of another owner.
        until_leased(&self.links.0.tenure).await;
        answer.unwrap_or_else(|error| (Reply::Failed(error), Bytes::new()))
    }
}

/// The latest owner of a group. The epoch is 0 if it has had none.
#[derive(Clone, Copy, PartialEq, Default)]
pub(super) struct Location {
    node: u32,
    epoch: u32,
}

/// The calling ends of one owner.
#[derive(Clone)]
pub(super) struct Links(Arc<Inner>);

struct Inner {
    node: Arc<ClusterNode>,
    tenure: Tenure,
    epoch: OnceLock<u32>,
    locations: watch::Sender<Vec<Location>>,
    /// For each group.
    clients: Vec<Mutex<Option<Client<Request, Reply>>>>,
    runtime: Handle,
}

impl Links {
    pub(super) fn new(node: Arc<ClusterNode>, tenure: Tenure, groups: usize) -> Links {
        let (epoch, locations, runtime) = (OnceLock::new(), watch::Sender::default(), Handle::current());
        let clients = (0..groups).map(|_| Mutex::default()).collect();
        Links(Arc::new(Inner { node, tenure, epoch, locations, clients, runtime }))
    }

    /// This owner's epoch; 0 until it has claimed one.
    pub(super) fn epoch(&self) -> u32 {
        self.0.epoch.get().copied().unwrap_or(0)
    }

    /// Follows the group table, until the task is aborted.
    pub(super) async fn follow(self, owners: Owners) {
        let mut changes = self.0.node.changes();
        loop {
            if let Some(table) =
                self.0.node.group_table().filter(|it| it.generation == self.0.tenure.generation())
            {
                let now =
                    table.groups.iter().map(|it| Location { node: node_of_voter(it.voter), epoch: it.epoch });
                let now: Vec<Location> = now.collect();
                // First, so that the frontend knows of an owner before any message from it or to it.
                owners.others().for_each(|other| owners.note_epoch(other, now[usize::from(other.0)].epoch));
                self.0.locations.send_if_modified(|known| std::mem::replace(known, now) != *known);
            }
            // The sender is a part of the node.
            let _ = changes.changed().await;
        }
    }

    fn location(&self, group: OwnerId) -> Location {
        self.0.locations.borrow().get(usize::from(group.0)).copied().unwrap_or_default()
    }

    /// Waits until the group has an owner with a later epoch.
    async fn owner_after(&self, group: OwnerId, epoch: u32) -> Location {
        let mut locations = self.0.locations.subscribe();
        while self.location(group).epoch <= epoch {
            // The sender is a part of `self`.
            let _ = locations.changed().await;
        }
        self.location(group)
    }

    /// Waits until the group's present owner has a successor.
    pub(super) async fn until_replaced(&self, group: OwnerId) {
        self.owner_after(group, self.location(group).epoch).await;
    }

    /// Gets this tenure's epoch, and with it all documents that were committed before.
    pub(super) async fn claim(&self, registrar: Option<&Registrar>, claim: Claim) -> Result<u32, NodeError> {
        let epoch = match registrar {
            Some(registrar) => registrar.grant(claim).await?,
            None => self.claim_at_first(claim).await?,
        };
        Ok(*self.0.epoch.get_or_init(|| epoch))
    }

    /// Has an owner stop serving and write its dirty data, and waits a bounded time for that.
    pub(super) async fn wind_down(self, group: OwnerId) {
        // Clients replay whatever it does not write.
        let _ = timeout(OWNER_TIMEOUT, self.send(group, Request::WindDown, Bytes::new())).await;
    }

    /// The way to a shard of another group.
    pub(super) fn dialer(&self, group: OwnerId, shard: ShardId) -> Arc<dyn ShardDialer> {
        Arc::new(Dialer { links: self.clone(), group, shard })
    }

    /// Repeats a claim until this node has the documents that record it.
    async fn claim_at_first(&self, claim: Claim) -> Result<u32, DocumentError> {
        let asking = async {
            loop {
                let reply = self.send(OwnerId::FIRST, Request::Claim(claim), Bytes::new()).await;
                if let Ok((Reply::Claimed { epoch, node, revision }, _)) = reply
                    && timeout(FETCH_TIMEOUT, self.0.node.fetch_documents(node, revision)).await.is_ok()
                {
                    return epoch;
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let late = |_| DocumentError::Unavailable("the first owner does not answer".to_owned());
        timeout(OWNER_TIMEOUT, asking).await.map_err(late)
    }

    /// Sends a request at most once. After [`FsError::Delay`] it has had no effect.
    async fn send(&self, to: OwnerId, request: Request, payload: Bytes) -> Result<(Reply, Bytes), FsError> {
        let client = timeout(OWNER_TIMEOUT, self.client(to)).await.map_err(|_| FsError::Delay)??;
        match client.call(request, payload, None).await {
            Ok((Reply::Failed(error), _)) => Err(error),
            Ok(answer) => Ok(answer),
            Err(error @ FabricError::TooLarge { .. }) => {
                tracing::error!(%error, "cannot send a message to another owner");
                Err(FsError::Io)
            }
            Err(_) => Err(FsError::Uncertain),
        }
    }

    /// Waits for a connection to the group's owner, and then for this owner's lease.
    async fn client(&self, to: OwnerId) -> Result<Client<Request, Reply>, FsError> {
        let mut cached = self.0.clients.get(usize::from(to.0)).ok_or(FsError::Invalid)?.lock().await;
        loop {
            until_leased(&self.0.tenure).await;
            if let Some(client) = cached.clone().filter(Client::renew) {
                return Ok(client);
            }
            *cached = self.connect(to, None, limits()).await.ok();
            match cached.as_ref() {
                Some(client) => client.close_when_idle(|| false),
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// One attempt to connect to the group's latest owner.
    async fn connect<Q: Query, A: Message>(
        &self,
        group: OwnerId,
        shard: Option<ShardId>,
        limits: Limits,
    ) -> Result<Client<Q, A>, FabricError> {
        let Location { node, epoch } = self.location(group);
        let address = self.0.node.address_of(node).filter(|_| epoch > 0).ok_or(FabricError::Closed)?;
        let name = service_name(epoch, shard);
        let client: Client<Q, A> = tokio::select! {
            biased;
            _ = self.owner_after(group, epoch) => return Err(FabricError::Closed),
            connected = address.connect(&name, limits) => connected?,
            () = sleep(CONNECT_TIMEOUT) => return Err(FabricError::TimedOut),
        };
        let (links, watched) = (self.clone(), client.clone());
        // Not on the tenure's runtime: a connection within the process must close at its end, too.
        self.0.node.runtime.spawn_boxed(async move {
            tokio::select! {
                biased;
                () = watched.closed() => {}
                () = links.0.tenure.ended() => watched.close(),
                _ = links.owner_after(group, epoch) => watched.close(),
            }
        });
        Ok(client)
    }
}

impl OwnerLinks for Links {
    /// Runs as a task, so that a caller that goes away does not cancel the request.
    fn call(&self, to: OwnerId, topic: Topic, message: Bytes) -> BoxFuture<'static, Result<Bytes, FsError>> {
        let (links, from) = (self.clone(), OwnerId(self.0.tenure.group() as u8));
        let request = Request::Call { from, epoch: self.epoch(), topic };
        let call = self.0.runtime.spawn_boxed(async move { links.send(to, request, message).await });
        Box::pin(async move { call.await.unwrap_or(Err(FsError::Uncertain)).map(|(_, payload)| payload) })
    }
}

struct Dialer {
    links: Links,
    group: OwnerId,
    shard: ShardId,
}

impl ShardDialer for Dialer {
    fn dial(&self) -> BoxFuture<'_, Result<Client<ShardAsk, ShardTell>, FabricError>> {
        Box::pin(self.links.connect(self.group, Some(self.shard), ShardLimits::of_connection()))
    }
}
