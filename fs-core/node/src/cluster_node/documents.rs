//! Reading and changing the cluster's documents from any node.
//!
//! Every node reads its own copy. Changes go to the owner, which commits them in the control shard. While the
//! cluster is forming there are no shards, and the first node keeps the documents in its file `node`; the change
//! that completes the layout is its last, and the first owner imports the result.

use super::wire::{self, Put, PutReply};
use super::{ClusterNode, NodeError, topology_of};
use bytes::Bytes;
use control::documents::{Document, DocumentError, Documents, PutFuture};
use control::node_keys::ANCHORS_DOCUMENT;
use control::snapshot::{self, CONTROL_SHARD, ControlCommand, Snapshot};
use control::topology::{self, Topology, TopologyError};
use fabric::{Access, Handler, Registration};
use metadata::{LeaderShard, Locking, Member, Tenure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::Feature;

const FIRST_NODE: u32 = 1;
/// How long a change waits for an owner.
const PUT_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The least time between two writes of the file `node` for changed documents, and the time after a failed one.
const SAVE_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

impl Documents for ClusterNode {
    fn get(&self, name: &str) -> Option<Document> {
        self.snapshot.read().documents.get(name).cloned()
    }

    fn put<'a>(&'a self, name: &'a str, expected: u64, content: Bytes) -> PutFuture<'a> {
        Box::pin(async move {
            if let Some(files) = &self.files
                && let Some(result) = files.put(name, expected, content.clone()).await
            {
                return result;
            }
            snapshot::check_size(&content)?;
            let late = |_| Err(DocumentError::Unavailable("too few nodes answer".to_owned()));
            timeout(PUT_TIMEOUT, self.send(Put { name: name.to_owned(), expected, content }))
                .await
                .unwrap_or_else(late)
        })
    }

    fn load(&self, name: &str) -> io::Result<()> {
        self.files.as_ref().map_or(Ok(()), |files| files.load(self, name))
    }

    fn file(&self, name: &str) -> Option<PathBuf> {
        self.is_standalone().then(|| self.directory.path.join(name))
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }
}

impl ClusterNode {
    /// Calls `listener` now, and whenever documents arrive, before this node confirms that it has them. A
    /// change is therefore in force on every node that is up when [`Documents::put`] returns. A node has one
    /// listener, which must be quick.
    pub fn on_documents(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.listener.get_or_init(|| Box::new(listener))();
    }

    /// Makes `snapshot` this node's copy, if it is newer.
    pub(super) fn install(&self, snapshot: Snapshot) {
        self.replace_snapshot(snapshot);
        self.call_listener();
    }

    /// Also needed for documents that this node has: the task that installed them may not have finished the listener.
    pub(super) fn call_listener(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    pub(super) fn replace_snapshot(&self, snapshot: Snapshot) {
        let mut own = self.snapshot.write();
        if snapshot.revision <= own.revision {
            return;
        }
        let is_new = snapshot.documents.get(topology::DOCUMENT) != own.documents.get(topology::DOCUMENT);
        let topology = match is_new.then(|| topology_of(&snapshot)).transpose() {
            Ok(topology) => topology,
            Err(error) => return tracing::error!(%error, "ignoring the cluster's newest configuration"),
        };
        super::upgrade::inform_drives(self, snapshot.cluster_version());
        if snapshot.documents.get(ANCHORS_DOCUMENT) != own.documents.get(ANCHORS_DOCUMENT) {
            super::key_rotation::load_anchors(self, &snapshot);
        }
        *own = Arc::new(snapshot);
        if let Some(topology) = topology.filter(|new| *self.topology() != *new) {
            self.topology.send_replace(Arc::new(topology));
        }
        self.revision.send_replace(own.revision);
    }

    /// A document in the encoding of [`snapshot::encode`], with its version.
    pub(super) fn read<T: DeserializeOwned>(&self, name: &str) -> Result<(u64, T), NodeError> {
        let document =
            self.get(name).ok_or_else(|| NodeError::Failed(format!("the document {name} is missing")))?;
        Ok((document.version, snapshot::decode(&document.content).map_err(NodeError::Failed)?))
    }

    /// Applies `change` to such a document, again if another node changed it meanwhile.
    pub(super) async fn update<T: Serialize + DeserializeOwned, R>(
        &self,
        name: &str,
        change: impl Fn(&mut T) -> Result<R, NodeError>,
    ) -> Result<R, NodeError> {
        loop {
            let (version, mut value) = self.read::<T>(name)?;
            let result = change(&mut value)?;
            match self.put(name, version, snapshot::encode(&value)).await {
                Err(DocumentError::Conflict) => {}
                done => return Ok(done.map(|()| result)?),
            }
        }
    }

    /// The topology with the version of its document.
    pub(super) fn versioned_topology(&self) -> (u64, Arc<Topology>) {
        // The two change together under this lock.
        let snapshot = self.snapshot.read();
        (snapshot.documents.get(topology::DOCUMENT).map_or(0, |document| document.version), self.topology())
    }

    /// [`ClusterNode::update`] for the topology.
    pub(super) async fn update_topology<R>(
        &self,
        change: impl Fn(&mut Topology) -> Result<R, TopologyError>,
    ) -> Result<R, NodeError> {
        loop {
            let (version, old) = self.versioned_topology();
            let mut new = Topology::clone(&old);
            let result = change(&mut new)?;
            match put_topology(self, None, version, &new).await {
                Err(DocumentError::Conflict) => {}
                done => return Ok(done.map(|()| result)?),
            }
        }
    }

    /// Repeats `put` until the node that keeps the documents decides it.
    async fn send(&self, put: Put) -> Result<(), DocumentError> {
        let mut is_repeated = false;
        loop {
            let keeper = if self.topology().layout.is_none() { Some(FIRST_NODE) } else { self.owner() };
            if let Some(keeper) = keeper
                && let Some(peer) = self.links(keeper)
            {
                if let Ok(((result, snapshot), _)) = peer.control.call(put.clone(), Bytes::new(), None).await
                {
                    if snapshot.documents.is_empty() {
                        self.fetch_documents(keeper, snapshot.revision).await;
                    }
                    self.install(snapshot);
                    let is_stored = || self.get(&put.name).is_some_and(|now| now.content == put.content);
                    match result {
                        // The earlier attempt, whose reply was lost, took effect.
                        Err(DocumentError::Conflict) if is_repeated && is_stored() => return Ok(()),
                        Err(DocumentError::Unavailable(_)) => {}
                        decided => return decided,
                    }
                }
                is_repeated = true;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The reply to a change, once all nodes that are up have it.
    async fn publish(&self, result: Result<(), DocumentError>) -> (PutReply, Bytes) {
        if result.is_ok() {
            self.exchange_documents().await;
        }
        let mut snapshot = Snapshot::clone(&self.snapshot.read());
        if Feature::RelayedHeartbeats.is_in(snapshot.cluster_version()) {
            snapshot.documents.clear();
        }
        ((result, snapshot), Bytes::new())
    }
}

/// Replaces the topology if its document has this version. The first owner passes its `control` shard.
pub(super) fn put_topology<'a>(
    node: &'a ClusterNode,
    control: Option<&'a ControlStore>,
    version: u64,
    new: &Topology,
) -> PutFuture<'a> {
    let put = move |name: String, expected: u64, content: Bytes| async move {
        match control {
            Some(control) => control.put(&name, expected, content).await,
            None => node.put(&name, expected, content).await,
        }
    };
    let current = move || node.snapshot.read().clone();
    let (content, begun) = (new.encode(), tokio::time::Instant::now());
    let is_large = content.len() > control::documents::DOCUMENT_BYTES_MAX;
    let replacing: PutFuture<'a> =
        Box::pin(topology::pages::replace(version, content, &*node.settings.random, current, put));
    Box::pin(async move {
        let result = replacing.await;
        if is_large && result == Err(DocumentError::Conflict) {
            // Writers of pages that retry at once could take the claim from each other for ever.
            let pause = begun.elapsed().clamp(RETRY_PAUSE, 10 * RETRY_PAUSE);
            sleep(pause * node.settings.random.below(8) as u32).await;
        }
        result
    })
}

fn unavailable(error: impl std::fmt::Display) -> DocumentError {
    DocumentError::Unavailable(error.to_string())
}

/// Saves the documents when they change, until the task is aborted. A node that starts without an owner then
/// knows the cluster version, the tokens and the revoked keys.
pub(super) async fn keep_saved(node: Arc<ClusterNode>) {
    let mut revision = node.revision.subscribe();
    loop {
        let saved = node.state.lock().await.snapshot.revision;
        if saved >= node.revision() {
            // The sender is a part of the node.
            let _ = revision.changed().await;
        } else if let Err(error) = node.save(|_| {}).await {
            tracing::warn!(%error, "cannot save the cluster's configuration on this node; will retry");
            sleep(SAVE_PAUSES.1).await;
        } else {
            sleep(SAVE_PAUSES.0).await;
        }
    }
}

/// On the first node: keeps the documents until the layout is complete.
pub(super) async fn serve_while_forming(node: Arc<ClusterNode>) {
    if node.id != FIRST_NODE || node.topology().layout.is_some() {
        return;
    }
    let service = Arc::new(FormingStore(node.clone()));
    // A tenure replaces the registration. Until then, it must stay for the reply to the last change.
    let _registration = node.port.register(wire::CONTROL_SERVICE, Access::Nodes, service, wire::limits());
    std::future::pending::<()>().await;
}

struct FormingStore(Arc<ClusterNode>);

impl FormingStore {
    async fn put(&self, put: Put) -> Result<(), DocumentError> {
        let node = &self.0;
        let _one = node.forming.lock().await;
        if node.topology().layout.is_some() {
            return Err(unavailable("the cluster has formed"));
        }
        let mut next = Snapshot::clone(&node.snapshot.read());
        next.put(&put.name, put.expected, put.content)?;
        node.save(|state| state.snapshot = next.clone()).await.map_err(unavailable)?;
        node.install(next);
        Ok(())
    }
}

impl Handler<Put, PutReply> for FormingStore {
    async fn handle(&self, _: &fabric::Peer, put: Put, _: Bytes) -> (PutReply, Bytes) {
        self.0.publish(self.put(put).await).await
    }
}

/// The control shard, for one tenure.
pub(super) struct ControlStore {
    node: Arc<ClusterNode>,
    /// A standalone node has none.
    shard: Option<LeaderShard>,
}

impl ControlStore {
    /// Loads the documents, after importing them if this is the cluster's first tenure.
    pub(super) async fn open(node: Arc<ClusterNode>, tenure: &Tenure) -> Result<ControlStore, NodeError> {
        if node.is_standalone() {
            return Ok(ControlStore { node, shard: None });
        }
        let shard =
            tenure.member(CONTROL_SHARD).ok_or_else(|| NodeError::failed("there is no control shard"))?;
        super::recovery::restore_documents(&node, &shard).await?;
        super::recovery::separate::restore_documents(&node, tenure, &shard).await?;
        let store = ControlStore { node, shard: Some(shard.clone()) };
        if !store.load(&shard)? {
            let formed = store.node.snapshot.read().clone();
            for command in formed.import_commands().collect::<Vec<_>>() {
                shard.submit(command.encode(), false).await?;
            }
        }
        Ok(store)
    }

    /// Serves the other nodes' changes.
    pub(super) fn serve(self: &Arc<Self>) -> Registration {
        self.node.port.register(wire::CONTROL_SERVICE, Access::Nodes, self.clone(), wire::limits())
    }

    /// Compare-and-set. The other nodes get the change with their next heartbeat.
    pub(super) async fn put(&self, name: &str, expected: u64, content: Bytes) -> Result<(), DocumentError> {
        let Some(shard) = &self.shard else { return self.node.put(name, expected, content).await };
        snapshot::check_size(&content)?;
        let command = ControlCommand::Put { name: name.to_owned(), expected, content };
        let reply = shard.submit(command.encode(), false).await.map_err(unavailable)?;
        self.load(shard)?;
        if ControlCommand::was_applied(&reply) { Ok(()) } else { Err(DocumentError::Conflict) }
    }

    /// Installs the shard's documents on this node; `false` if it is not activated.
    fn load(&self, shard: &LeaderShard) -> Result<bool, DocumentError> {
        let view = shard.view(Locking::Nobody).map_err(unavailable)?;
        let Some(snapshot) = Snapshot::read(&view).map_err(unavailable)? else { return Ok(false) };
        self.node.install(snapshot);
        Ok(true)
    }
}

impl Handler<Put, PutReply> for ControlStore {
    async fn handle(&self, _: &fabric::Peer, put: Put, _: Bytes) -> (PutReply, Bytes) {
        self.node.publish(self.put(&put.name, put.expected, put.content).await).await
    }
}
