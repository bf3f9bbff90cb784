//! This daemon as a node of a cluster.
//!
//! A node follows the document `topology`: `local` opens its drives and runs its voters, `peers` exchanges
//! heartbeats and documents with the other nodes, `documents` changes them, and [`join`] admits new nodes. The
//! voter that leads a shard group starts an [`Ownership`], so a node may have several. Until
//! `cluster create` or `cluster join`, a node is [`Standalone`].

mod claims;
mod direct_io;
mod document_files;
mod documents;
mod fitness;
mod group_reports;
mod groups;
pub mod join;
mod key_rotation;
mod local;
mod locator;
pub(crate) mod outdated;
mod owner_count;
mod owner_drives;
mod owner_links;
mod ownership;
mod peers;
mod raft_links;
mod recovery;
mod resize;
mod revocation;
mod roles;
mod shard_service;
mod splits;
mod standalone;
mod tenure_start;
mod upgrade;
mod wire;
mod witness;
mod workers;

pub use local::store_scrub::scrub_stores;
pub use locator::networks::{neighbours, serve_second_network};
pub use ownership::Ownership;
pub use peers::{Availability, GroupOutage};
pub use recovery::RecoveryPlan;
pub use roles::StorageRoles;
pub use shard_service::StoredShard;
pub use standalone::{Founding, Standalone, StandaloneOptions};
pub use upgrade::Release;
pub use wire::{DriveReport, NodeReport};
pub use workers::RemoteWorkers;

use crate::bays::{BayError, DriveSettings};
use crate::headrooms::{self, Headrooms};
use crate::platform::{Listener, Platform};
use control::data_directory::DataDirectoryError;
use control::documents::DocumentError;
use control::node_directory::{NodeDirectory, NodeState};
use control::snapshot::Snapshot;
use control::topology::{self, Topology, TopologyError};
use drive::IdentityError;
use env::{Random, SpawnIn};
use fabric::{Address, Credentials, FabricError, Identity, Port};
use metadata::{MetadataError, Tenure};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::task::{JoinHandle, JoinSet};

/// Why a node cannot start, or cannot do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The node's state cannot be read or written.
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    /// A drive cannot be formatted or belongs to another daemon.
    #[error(transparent)]
    Bay(#[from] BayError),
    /// The topology does not allow the change.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// A document was not changed.
    #[error(transparent)]
    Document(#[from] DocumentError),
    /// The shards failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The node's certificate is unusable.
    #[error("this node's certificate: {0}")]
    Certificate(#[from] FabricError),
    /// The request was refused; the text says why.
    #[error("{0}")]
    Refused(String),
    /// Anything else; the text says what.
    #[error("{0}")]
    Failed(String),
}

impl From<types::NeedsUpgrade> for NodeError {
    fn from(refusal: types::NeedsUpgrade) -> NodeError {
        NodeError::Refused(refusal.to_string())
    }
}

impl NodeError {
    /// Whether the node can serve in spite of it. Another daemon's drive, a newer format and the loss of
    /// the only copy of log records are no such errors.
    fn is_of_one_drive(&self) -> bool {
        match self {
            NodeError::Bay(BayError::Identity(
                IdentityError::InUse { .. } | IdentityError::Version { .. },
            )) => false,
            NodeError::Bay(BayError::LostRecords(_)) => false,
            error => matches!(error, NodeError::Bay(_)),
        }
    }

    fn failed(error: impl std::fmt::Display) -> NodeError {
        NodeError::Failed(error.to_string())
    }
}

/// A running node. It lives as long as the process.
pub struct ClusterNode {
    id: u32,
    /// Tells this start of the daemon from all others.
    run: u64,
    settings: DriveSettings,
    roles: StorageRoles,
    directory: Arc<NodeDirectory>,
    /// Set if the node has started standalone.
    files: Option<Arc<document_files::DocumentFiles>>,
    /// Held while the file `node` is written.
    state: AsyncMutex<NodeState>,
    identity: Identity,
    credentials: Mutex<Credentials>,
    /// Held while the credentials are replaced.
    renewing: AsyncMutex<()>,
    locator: locator::Locator,
    witness: witness::Witness,
    recovery: recovery::Pending,
    port: Port,
    snapshot: RwLock<Arc<Snapshot>>,
    revision: watch::Sender<u64>,
    /// See [`ClusterNode::on_documents`].
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
    topology: watch::Sender<Arc<Topology>>,
    /// Held by the first node through each change of a document while the cluster is forming.
    forming: AsyncMutex<()>,
    peers: peers::Peers,
    local: local::Local,
    headrooms: Arc<Headrooms>,
    /// The running voters.
    replicas: watch::Sender<Vec<local::voters::OpenSet>>,
    group_reports: group_reports::State,
    group_links: raft_links::GroupLinks,
    /// The epoch under which this node is the first owner, or 0.
    owner_epoch: AtomicU64,
    tenures: groups::Tenures,
    /// The daemon's runtime, which outlives every tenure.
    runtime: Handle,
    tasks: Mutex<JoinSet<()>>,
}

impl ClusterNode {
    /// Opens the node in the data directory `path`, with its drives and its voter, and serves its cluster port.
    /// `cache_bytes` is the cache of its metadata store. Its drives grow to `drive_bytes`, if that is given.
    /// `listen` is the option `cluster.listen`.
    #[env::boxed]
    pub async fn start(
        path: &Path,
        listen: Option<SocketAddr>,
        cache_bytes: u64,
        drive_bytes: Option<u64>,
        roles: StorageRoles,
        random: Arc<dyn Random>,
        platform: Arc<dyn Platform>,
    ) -> Result<Arc<Self>, NodeError> {
        let (directory, state) = NodeDirectory::open(path, headrooms::release_for_startup)?;
        outdated::refuse_start(path, state.node)?;
        let topology = topology_of(&state.snapshot).map_err(NodeError::Failed)?;
        let unknown = || NodeError::Failed(format!("node {} is not in its own topology", state.node));
        let record = topology.node(state.node).ok_or_else(unknown)?.clone();
        roles.check(&topology, state.node)?;
        let (data_dir, cluster, bytes) = (path.into(), state.cluster, record.drive_bytes);
        let split_gate = drive::SplitGate::default();
        let settings = DriveSettings { data_dir, cluster, bytes, cache_bytes, random, platform, split_gate };
        let node = ClusterNode::new(directory, state, settings, roles, None)?;
        upgrade::refuse_older_members(&node).await?;
        let listener = node.locator.open(&node, record.address, listen).await?;
        if let Some(bytes) = drive_bytes {
            let version = node.cluster_version();
            crate::bays::grow_drives(path, &cluster, bytes, version, &*node.settings.random).await;
        }
        node.converge_working_drives().await?;
        if record.drives.is_empty() {
            node.erase_former_drives().await;
        }
        node.renew_if_invalid().await?;
        start_own_tasks(&node);
        start_cluster_tasks(&node, listener);
        Ok(node)
    }

    fn new(
        directory: NodeDirectory,
        state: NodeState,
        settings: DriveSettings,
        roles: StorageRoles,
        files: Option<Arc<document_files::DocumentFiles>>,
    ) -> Result<Arc<Self>, NodeError> {
        let (identity, path) = (Identity::new(&state.credentials)?, &directory.path.clone());
        let locator = locator::Locator::new(&identity, settings.platform.clone());
        let topology = watch::Sender::new(Arc::new(topology_of(&state.snapshot).map_err(NodeError::Failed)?));
        let known = topology.subscribe();
        // A node that this one has not heard of yet must not take itself for removed. Its key decides.
        let admits = move |id| known.borrow().node(id).is_none_or(|node| !node.removed);
        let port = Port::new(identity, Arc::new(admits));
        let node = Arc::new(ClusterNode {
            id: state.node,
            run: settings.random.next(),
            settings,
            files,
            roles,
            directory: Arc::new(directory),
            identity: port.identity(),
            port,
            credentials: Mutex::new(state.credentials.clone()),
            renewing: AsyncMutex::default(),
            locator,
            witness: witness::Witness::load(path),
            recovery: recovery::Pending::load(path)?,
            snapshot: RwLock::new(Arc::new(state.snapshot.clone())),
            revision: watch::Sender::new(state.snapshot.revision),
            listener: OnceLock::new(),
            topology,
            forming: AsyncMutex::default(),
            state: AsyncMutex::new(state),
            peers: peers::Peers::default(),
            local: local::Local::default(),
            headrooms: Arc::new(Headrooms::new(BTreeMap::new())),
            replicas: watch::Sender::default(),
            group_reports: group_reports::State::default(),
            group_links: raft_links::GroupLinks::default(),
            owner_epoch: AtomicU64::new(0),
            tenures: groups::Tenures::default(),
            runtime: Handle::current(),
            tasks: Mutex::default(),
        });
        key_rotation::guard_connections(&node);
        upgrade::inform_drives(&node, node.cluster_version());
        Ok(node)
    }

    /// Whether this node has neither created nor joined a cluster, and so keeps a single node's files.
    pub fn is_standalone(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.is_in_use())
    }

    /// Whether it is standalone, and no earlier start has completed.
    fn is_first_start(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.is_in_use() && files.is_first_start)
    }

    /// This node's id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The number that its heartbeats report for this run of the daemon.
    pub fn run_id(&self) -> u64 {
        self.run
    }

    /// The cluster's identity.
    pub fn cluster(&self) -> [u8; 16] {
        self.settings.cluster
    }

    /// The daemon's runtime, which outlives every tenure.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// The cluster port, for further services.
    pub fn port(&self) -> &Port {
        &self.port
    }

    /// This node's current certificate and key.
    pub fn credentials(&self) -> Credentials {
        self.credentials.lock().clone()
    }

    /// The newest topology that this node has seen.
    pub fn topology(&self) -> Arc<Topology> {
        self.topology.borrow().clone()
    }

    /// The topology as it changes.
    pub fn watch_topology(&self) -> watch::Receiver<Arc<Topology>> {
        self.topology.subscribe()
    }

    /// How to reach the cluster port of `node`. This node reaches its own in process.
    pub fn address_of(&self, node: u32) -> Option<Address> {
        let address = self.topology().node(node)?.address;
        Some(self.settings.platform.route(Address::Node { address, node, identity: self.identity.clone() }))
    }

    /// The addresses of the nodes that can be the owner.
    pub fn voter_addresses(&self) -> Vec<Address> {
        let topology = self.topology();
        let hosts: BTreeSet<u32> =
            topology.all_voters().map(|voter| topology::node_of_voter(voter.id)).collect();
        let voters = topology.members().filter(|node| hosts.contains(&node.id));
        voters.filter_map(|node| self.address_of(node.id)).collect()
    }

    /// Waits until there is such a shard group, and this node leads it. Cancel-safe.
    #[env::boxed]
    pub async fn tenure(&self, group: vfs::OwnerId) -> Tenure {
        if self.is_standalone() && group == vfs::OwnerId::FIRST {
            return Tenure::unopposed(self.id.into());
        }
        local::voters::tenure(self, group.0.into()).await
    }

    /// Hands over the leadership, and closes the voter and the drives.
    #[env::boxed]
    pub async fn close(&self) -> Result<(), MetadataError> {
        let closed = self.close_local().await;
        self.tasks.lock().abort_all();
        closed
    }

    /// Makes the node match the topology. It serves without a drive that fails; `local::run` logs that error and
    /// tries again.
    async fn converge_working_drives(self: &Arc<Self>) -> Result<(), NodeError> {
        match self.converge().await {
            Err(error) if error.is_of_one_drive() => Ok(()),
            converged => converged,
        }
    }

    /// Runs work that blocks on a disk. It goes on if the caller's tenure ends.
    fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        let _entered = self.runtime.enter();
        self.settings.platform.workers().blocking(work)
    }

    /// Changes the node's state and makes it durable, together with the newest documents.
    async fn save(&self, change: impl FnOnce(&mut NodeState)) -> Result<(), NodeError> {
        let mut state = self.state.lock().await;
        if self.is_standalone() {
            change(&mut state);
            return Ok(());
        }
        let mut next = state.clone();
        let newest = self.snapshot.read().clone();
        if newest.revision > next.snapshot.revision {
            next.snapshot = Snapshot::clone(&newest);
        }
        change(&mut next);
        let directory = self.directory.clone();
        let saving = self.blocking(move || directory.save(&mut next).map(|()| next));
        *state = saving.await.map_err(NodeError::failed)??;
        // The state holds the cluster's secrets.
        if !self.awaits_cluster_key() {
            self.local.copy_to_drives(&self.settings.platform.workers(), &state).await;
        }
        Ok(())
    }
}

/// Starts the services and tasks that a node needs even when it is alone.
fn start_own_tasks(node: &Arc<ClusterNode>) {
    let services = (peers::serve(node), upgrade::serve(node), workers::serve(node));
    let (mut tasks, of_headrooms) = (node.tasks.lock(), node.clone());
    tasks.spawn_boxed(async move {
        let _services = services;
        std::future::pending::<()>().await;
    });
    tasks.spawn_boxed(local::run(node.clone()));
    tasks.spawn_boxed(join::renew_certificate(node.clone()));
    tasks.spawn_boxed(headrooms::run(node.headrooms.clone(), move || of_headrooms.voter_headroom()));
}

/// Starts those that concern other nodes, and serves the cluster port.
fn start_cluster_tasks(node: &Arc<ClusterNode>, listener: Listener) {
    node.tenures.started.get_or_init(tokio::time::Instant::now);
    let services = (raft_links::serve(node), join::serve(node), locator::serve(node), witness::serve(node));
    let services =
        (services, group_reports::serve(node), shard_service::serve(node), outdated::notice::serve(node));
    let (mut tasks, port) = (node.tasks.lock(), node.port.clone());
    tasks.spawn_boxed(async move {
        let _services = services;
        listener(port).await;
    });
    tasks.spawn_boxed(peers::run(node.clone()));
    tasks.spawn_boxed(documents::keep_saved(node.clone()));
    tasks.spawn_boxed(locator::run(node.clone()));
    tasks.spawn_boxed(upgrade::report_older_members(node.clone()));
    tasks.spawn_boxed(witness::run(node.clone()));
    tasks.spawn_boxed(group_reports::run(node.clone()));
    tasks.spawn_boxed(splits::fill_children(node.clone()));
    tasks.spawn_boxed(key_rotation::run(node.clone()));
    tasks.spawn_boxed(revocation::run(node.clone()));
    tasks.spawn_boxed(documents::serve_while_forming(node.clone()));
}

fn topology_of(snapshot: &Snapshot) -> Result<Topology, String> {
    Topology::decode(&topology::pages::read(snapshot)?)
}

async fn bind(platform: &dyn Platform, address: SocketAddr) -> Result<Listener, NodeError> {
    platform.listen(address).await.map_err(|error| {
        NodeError::Refused(format!(
            "cannot open the cluster port {address}: {error}; the address must be this machine's, and the port free"
        ))
    })
}
