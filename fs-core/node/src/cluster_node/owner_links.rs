//! The connections between the owners of one tenure: calls, and access to each other's shards.
//!
//! The services carry the owner epoch in their names, so no request reaches another tenure. A connection is never
//! made again: its loss ends the tenure, and the requests on it fail only after that.

use super::{ClusterNode, NodeError};
use crate::shards::ShardHandle;
use bytes::Bytes;
use control::owners::Assignment;
use control::topology::node_of_voter;
use data::StripeStore;
use env::SpawnOn;
use fabric::{Access, Client, FabricError, Handler, Limits, Message, Peer, Query, Registration};
use frontend::{OwnerLinks, Owners, Topic};
use futures_util::future::{BoxFuture, join_all, try_join_all};
use metadata::{RemoteShard, ShardLimits, ShardService, Tenure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::{FsError, ShardId};
use vfs::OwnerId;

/// How long another owner may take to offer its services.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_PAUSE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The connections also close when the tenure ends for another reason. That reason gets this head start, so that
/// the wrong node is not blamed.
const BLAME_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Request {
    /// For [`Owners::serve`]; the message is the payload.
    Call(Topic),
    /// Answered when the stripe store has the map of `epoch`, which is in the sender's documents of `revision`.
    AdoptMap { sender: u32, revision: u64, epoch: u64 },
    /// Answered when the owner has stopped serving and has written its dirty data.
    WindDown { leaving: Option<u32> },
}

impl Query for Request {
    /// Calls nest, so none may wait for a slot behind another.
    fn waits(&self) -> bool {
        true
    }
}

type Reply = Result<(), FsError>;

fn limits() -> Limits {
    Limits { meta_bytes: 1024, payload_bytes: 64 << 20, waiting: 1 << 20, ..Limits::default() }
}

fn owner_service(epoch: u32) -> String {
    format!("owner/1 {epoch}")
}

fn shard_service(epoch: u32, shard: ShardId) -> String {
    format!("shard/1 {epoch} {}", shard.0)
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
    pub(super) node: Arc<ClusterNode>,
    pub(super) tenure: Tenure,
    pub(super) owners: Owners,
    pub(super) store: StripeStore,
    pub(super) phase: watch::Sender<Phase>,
}

impl Service {
    /// Offers this owner's shards, and then this service, whose presence shows that it has started.
    pub(super) fn register(self, assignment: &Assignment) -> Vec<Registration> {
        let port = self.node.port.clone();
        let shards = assignment.owners.iter().flat_map(|(_, shards)| shards);
        let register = |shard: &ShardId| {
            let (name, door) =
                (shard_service(assignment.epoch, *shard), ShardService::new(self.tenure.member(*shard)?));
            Some(port.register(&name, Access::Nodes, Arc::new(door), ShardLimits::of_connection()))
        };
        let mut services: Vec<Registration> = shards.filter_map(register).collect();
        services.push(port.register(
            &owner_service(assignment.epoch),
            Access::Nodes,
            Arc::new(self),
            limits(),
        ));
        services
    }

    async fn answer(&self, request: Request, message: Bytes) -> Result<Bytes, FsError> {
        match request {
            Request::Call(topic) => return self.owners.serve(topic, message).await,
            Request::AdoptMap { sender, revision, epoch } => {
                self.node.fetch_documents(sender, revision).await;
                while self.store.epoch() < epoch {
                    sleep(POLL_INTERVAL).await;
                }
            }
            Request::WindDown { leaving } => {
                leaving.into_iter().for_each(|node| self.node.exclude_from_owners(node));
                self.phase.send_modify(|phase| *phase = Phase::WindingDown.max(*phase));
                drop(self.phase.subscribe().wait_for(|phase| *phase == Phase::Flushed).await);
            }
        }
        Ok(Bytes::new())
    }
}

impl Handler<Request, Reply> for Service {
    async fn handle(&self, _: &Peer, request: Request, message: Bytes) -> (Reply, Bytes) {
        let answer = self.answer(request, message).await;
        // The errors of an ending tenure must not reach a client by way of an owner that still has its lease.
        while !self.tenure.has_lease() {
            sleep(POLL_INTERVAL).await;
        }
        answer.map_or_else(|error| (Err(error), Bytes::new()), |reply| (Ok(()), reply))
    }
}

/// Ends the tenure because another owner is lost.
#[derive(Clone)]
struct Loss {
    tenure: Tenure,
    voter: u64,
    runtime: Handle,
}

impl Loss {
    fn report(&self, why: &str) {
        let (Loss { tenure, voter, .. }, why) = (self.clone(), format!("an owner is lost: {why}"));
        self.runtime.spawn_boxed(async move {
            sleep(BLAME_DELAY).await;
            tenure.end_blaming(voter, &why);
        });
    }
}

/// The calling ends of one owner.
#[derive(Default)]
pub(super) struct Links(OnceLock<BTreeMap<OwnerId, Link>>);

#[derive(Clone)]
struct Link {
    client: Client<Request, Reply>,
    loss: Loss,
}

impl Links {
    /// Connects to all other owners once they have started, and returns their shards.
    pub(super) async fn connect(
        &self,
        node: &ClusterNode,
        tenure: &Tenure,
        assignment: &Assignment,
    ) -> Result<Vec<(ShardId, ShardHandle)>, NodeError> {
        let others = (0..).zip(&assignment.owners).filter(|(_, (voter, _))| *voter != tenure.voter());
        let connecting = others.map(|(owner, (voter, shards))| async move {
            let loss = Loss { tenure: tenure.clone(), voter: *voter, runtime: Handle::current() };
            let Ok((link, shards)) =
                timeout(START_TIMEOUT, Link::open(node, assignment.epoch, shards, loss)).await
            else {
                tenure.end_blaming(*voter, "an owner does not start");
                return Err(NodeError::Failed(format!(
                    "node {} does not start as an owner",
                    node_of_voter(*voter)
                )));
            };
            Ok(((OwnerId(owner), link), shards))
        });
        let (links, shards): (BTreeMap<_, _>, Vec<_>) =
            try_join_all(connecting.collect::<Vec<_>>()).await?.into_iter().unzip();
        self.0.get_or_init(|| links);
        Ok(shards.concat())
    }

    /// Sends `request` to all other owners at once. The result completes when all have answered.
    pub(super) fn tell_all(&self, request: Request) -> impl Future<Output = ()> + Send + use<> {
        let links = self.0.get().into_iter().flat_map(BTreeMap::values);
        let calls: Vec<_> = links.map(|link| link.call(request, Bytes::new())).collect();
        async move { drop(join_all(calls).await) }
    }
}

impl OwnerLinks for Links {
    fn call(&self, to: OwnerId, topic: Topic, message: Bytes) -> BoxFuture<'static, Result<Bytes, FsError>> {
        match self.0.get().and_then(|links| links.get(&to)) {
            Some(link) => link.call(Request::Call(topic), message),
            None => Box::pin(async { Err(FsError::Invalid) }),
        }
    }
}

impl Link {
    async fn open(
        node: &ClusterNode,
        epoch: u32,
        shards: &[ShardId],
        loss: Loss,
    ) -> (Link, Vec<(ShardId, ShardHandle)>) {
        let to = node_of_voter(loss.voter);
        let client: Client<Request, Reply> = connect(node, to, owner_service(epoch), limits()).await;
        let (watched, of_watcher) = (client.clone(), loss.clone());
        env::spawn(async move {
            watched.closed().await;
            of_watcher.report("its connection has closed");
        });
        let mut opening = Vec::new();
        for &shard in shards {
            let (tenure, loss) = (loss.tenure.clone(), loss.clone());
            opening.push(async move {
                let connect = || connect(node, to, shard_service(epoch, shard), ShardLimits::of_connection());
                let clients = tokio::join!(connect(), connect());
                (
                    shard,
                    ShardHandle::remote(RemoteShard::of_tenure(tenure, clients, move |why| loss.report(why))),
                )
            });
        }
        (Link { client, loss }, join_all(opening).await)
    }

    /// Runs as a task, so that a caller that goes away does not cancel the request.
    fn call(&self, request: Request, message: Bytes) -> BoxFuture<'static, Result<Bytes, FsError>> {
        let Link { client, loss } = self.clone();
        let call = self.loss.runtime.spawn_boxed(async move {
            match client.call(request, message, None).await {
                Ok((reply, payload)) => reply.map(|()| payload),
                Err(error @ FabricError::TooLarge { .. }) => {
                    tracing::error!(%error, "cannot send a message to another owner");
                    Err(FsError::Io)
                }
                Err(error) => {
                    loss.report(&error.to_string());
                    pending().await
                }
            }
        });
        Box::pin(async move { call.await.unwrap_or(Err(FsError::Uncertain)) })
    }
}

/// Tries until the service is there.
async fn connect<Q: Query, A: Message>(
    node: &ClusterNode,
    to: u32,
    service: String,
    limits: Limits,
) -> Client<Q, A> {
    loop {
        if let Some(address) = node.address_of(to)
            && let Ok(client) = address.connect(&service, limits.clone()).await
        {
            return client;
        }
        sleep(CONNECT_PAUSE).await;
    }
}
