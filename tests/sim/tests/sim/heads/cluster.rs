//! The fixture: nodes that take turns as the owners of shards and stripes in memory.

use crate::heads::proxy::{self, Link};
use crate::heads::requests::eventually;
use crate::heads::tokens::Tokens;
use crate::owner_network::OwnerNetwork;
use client::{Address, ClientOptions, VfsClient};
use control::authority::Authority;
use env::{Clock, SeededRandom, SystemClock};
use fabric::{Credentials, Identity, Port, Registration};
use frontend::{Frontend, Options};
use futures_util::future::join_all;
use parking_lot::Mutex;
use rpc::wire::Holding;
use server::{ClusterHandler, ClusterService, Coherent, Handover, MountRegistry, SaveMounts, ServeOptions};
use sim::parts::{Life, MemoryShards, MemoryStripes};
use sim::weather::Weather;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use types::FileId;
use vfs::{ClientId, OwnerId};

pub(crate) type Files = Frontend;

/// The session of a standalone node's heads.
pub(crate) const LOCAL_SESSION: u128 = 100;

pub(crate) struct Cluster {
    pub(crate) root: FileId,
    pub(crate) credentials: Credentials,
    pub(crate) nodes: Vec<(u32, SocketAddr)>,
    pub(crate) client_lease: Duration,
    /// The grace period of the next tenure.
    pub(crate) grace: Duration,
    /// The number of owners in the next tenure.
    pub(crate) owners: u16,
    /// The session whose node answers heartbeats in the next tenure.
    pub(crate) running: Option<u128>,
    /// The data directory, if the next tenure is that of a standalone node.
    pub(crate) standalone: Option<PathBuf>,
    handover: Handover,
    /// The coherence layer of the latest owner.
    pub(crate) coherent: Arc<Mutex<Option<Arc<Coherent>>>>,
    /// The current generation of every floating address.
    generation: Arc<AtomicU64>,
    pub(crate) tokens: Arc<Tokens>,
    ports: Vec<Port>,
    shards: MemoryShards,
    stripes: MemoryStripes,
    /// How often all owners have started together.
    tenures: u64,
    /// That of the latest owner.
    epoch: u64,
    owner: Option<Tenure>,
}

pub(crate) struct Tenure {
    /// By `OwnerId`.
    files: Vec<Arc<Files>>,
    lease: Arc<AtomicBool>,
    life: Life,
    /// By `OwnerId`; `None` for one that was killed.
    services: Vec<Option<(Life, ClusterService)>>,
    network: Arc<OwnerNetwork>,
    runtime: Option<Runtime>,
}

impl Drop for Tenure {
    fn drop(&mut self) {
        self.lease.store(false, Ordering::SeqCst);
        self.life.end();
        self.services.clear();
        self.runtime.take().unwrap().shutdown_background();
    }
}

/// The heads of one node, and their network.
pub(crate) struct Node {
    pub(crate) vfs: Arc<VfsClient>,
    /// To each node.
    links: Vec<watch::Sender<Link>>,
}

impl Node {
    pub(crate) fn set(&self, link: Link) {
        (0..self.links.len()).for_each(|node| self.set_to(node, link));
    }

    /// Changes only the link to the node with this index.
    pub(crate) fn set_to(&self, node: usize, link: Link) {
        self.links[node].send_replace(link);
    }
}

impl Cluster {
    /// Two nodes, and one owner.
    pub(crate) async fn start() -> Cluster {
        Cluster::with(2, 2, 1).await
    }

    /// Three nodes, each an owner.
    pub(crate) async fn of_three_owners() -> Cluster {
        Cluster::with(3, 4, 3).await
    }

    async fn with(node_count: u32, shard_count: u16, owners: u16) -> Cluster {
        let now = SystemClock::new().now().seconds;
        let authority = Authority::create(&[1; 16], now).unwrap();
        let (mut ports, mut nodes) = (Vec::new(), Vec::new());
        let tokens = Arc::<Tokens>::default();
        for node in 1..=node_count {
            let identity = Identity::new(&authority.issue(node, now).unwrap()).unwrap();
            let port = Port::new(identity, Arc::new(|_| true));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            nodes.push((node, listener.local_addr().unwrap()));
            ports.push(port.clone());
            tokens.nodes.lock().push(listener.local_addr().unwrap());
            let listing = server::serve_mount_nodes(&port, tokens.clone());
            tokio::spawn(async move {
                let _listing = listing;
                port.serve(listener, std::future::pending()).await;
            });
        }
        let mut cluster = Cluster {
            root: FileId::root(types::FsId(0)),
            credentials: authority.issue(node_count + 1, now).unwrap(),
            nodes,
            client_lease: Duration::from_secs(90),
            grace: Options::default().grace,
            owners,
            running: None,
            standalone: None,
            handover: Handover::default(),
            coherent: Arc::default(),
            generation: Arc::default(),
            tokens,
            ports,
            shards: MemoryShards::new(shard_count, &Weather::default()).unwrap(),
            stripes: MemoryStripes::new(1 << 20),
            epoch: 0,
            tenures: 0,
            owner: None,
        };
        cluster.fail_over().await;
        cluster
    }

    /// The first owner's frontend.
    pub(crate) fn files(&self) -> &Files {
        &self.all_files()[0]
    }

    /// The frontends of all owners.
    pub(crate) fn all_files(&self) -> &[Arc<Files>] {
        &self.owner.as_ref().unwrap().files
    }

    /// The index of an owner's node.
    pub(crate) fn node_of(&self, owner: u16) -> usize {
        (self.tenures as usize + usize::from(owner)) % self.ports.len()
    }

    pub(crate) fn set_lease(&self, is_held: bool) {
        self.owner.as_ref().unwrap().lease.store(is_held, Ordering::SeqCst);
    }

    /// Holds back what the owners send to shards and stripes, or releases it.
    pub(crate) fn stall_storage(&self, is_stalled: bool) {
        self.owner.as_ref().unwrap().life.stall(is_stalled);
    }

    /// The first owner's stored list of sessions.
    pub(crate) fn sessions(&self) -> String {
        MountRegistry::stored_text(self.files())
    }

    /// For each owner, whether its stored list of sessions contains `text`.
    pub(crate) fn listed(&self, text: &str) -> Vec<bool> {
        self.all_files().iter().map(|files| MountRegistry::stored_text(files).contains(text)).collect()
    }

    /// Has every node relay sessions while the result lives.
    pub(crate) fn relays(&self) -> Vec<[Registration; 2]> {
        let identity = Identity::new(&self.credentials).unwrap();
        let nodes = self.nodes.iter().map(|&(node, address)| fabric::Address::Node {
            address,
            node,
            identity: identity.clone(),
        });
        let nodes = Vec::from_iter(nodes);
        let nodes = Arc::new(move || nodes.clone());
        self.ports.iter().map(|port| server::serve_relay(port, nodes.clone())).collect()
    }

    /// Kills one owner, with its data that are not durable.
    pub(crate) fn kill_owner(&mut self, own: u8) {
        let tenure = self.owner.as_mut().unwrap();
        if let Some((life, _service)) = tenure.services[usize::from(own)].take() {
            life.end();
        }
        drop(tenure.network.kill(OwnerId(own)));
    }

    /// Kills one owner if it runs, and starts its successor on the same node.
    pub(crate) async fn restart_owner(&mut self, own: u8) {
        self.kill_owner(own);
        self.epoch += 1;
        let Tenure { runtime, network, life, lease, .. } = self.owner.as_ref().unwrap();
        let starting = runtime.as_ref().unwrap().spawn(self.start_owner(network, own, life, lease));
        let (tenure, own) = (self.owner.as_mut().unwrap(), usize::from(own));
        (tenure.files[own], tenure.services[own]) = starting.await.unwrap();
    }

    /// Kills all owners, with the data that are not durable, and starts each on another node.
    pub(crate) async fn fail_over(&mut self) {
        self.owner = None;
        self.depose().await;
    }

    /// Ends a standalone node's tenure, and starts the next one as if in the same process.
    pub(crate) async fn hand_over(&mut self, flushes: bool) {
        if flushes {
            self.files().write_back().flush_all().await.unwrap();
        }
        let coherent = self.coherent.lock().take().unwrap();
        self.handover = coherent.hand_over(flushes).await;
        self.fail_over().await;
        self.handover = Handover::default();
    }

    /// Starts the other node as the owner. The old one keeps its connections while the result lives.
    pub(crate) async fn depose(&mut self) -> Option<Tenure> {
        let deposed = self.owner.take();
        if let Some(deposed) = &deposed {
            deposed.lease.store(false, Ordering::SeqCst);
            deposed.life.end();
        }
        self.tenures += 1;
        self.epoch += 1;
        let (instance, life, lease) = (self.epoch, Life::default(), Arc::new(AtomicBool::new(true)));
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let nodes = (0..self.owners).map(|owner| self.nodes[self.node_of(owner)].0).collect();
        let network = OwnerNetwork::new(nodes, self.shards.slots(), Weather::default());
        let joined =
            Vec::from_iter((0..self.owners as u8).map(|own| self.start_owner(&network, own, &life, &lease)));
        let starting = joined.into_iter().map(|owner| runtime.spawn(owner));
        let (files, services): (Vec<_>, _) = join_all(starting).await.into_iter().map(Result::unwrap).unzip();
        let fs = files[0].make_filesystem("default", &SeededRandom::new(instance)).await.unwrap();
        self.root = FileId::root(fs);
        self.owner = Some(Tenure { files, lease, life, services, network, runtime: Some(runtime) });
        deposed
    }

    fn start_owner(
        &self,
        network: &Arc<OwnerNetwork>,
        own: u8,
        life: &Life,
        lease: &Arc<AtomicBool>,
    ) -> impl Future<Output = (Arc<Files>, Option<(Life, ClusterService)>)> + use<> {
        let (instance, life, held) = (self.epoch, life.child(), lease.clone());
        let (owners, group) = (network.join(OwnerId(own), instance as u32), network.shards_of(OwnerId(own)));
        let (shards, stripes) = (self.shards.clone(), self.stripes.in_life(&life));
        let save: SaveMounts = Arc::new(|_| panic!("the list of sessions belongs in the shards"));
        let serve = ServeOptions { instance, client_lease: self.client_lease };
        let port = self.ports[self.node_of(own.into())].clone();
        let (generation, tokens) = (self.generation.clone(), self.tokens.clone());
        let (running, handover) = (self.running, self.handover.clone());
        let (standalone, coherent) = (self.standalone.clone(), self.coherent.clone());
        // Unstable writes stay in memory until they are committed.
        let options = Options {
            dirty_age: Duration::from_secs(3600),
            grace: self.grace,
            returning: handover.clients(),
            owners,
            ..Options::default()
        };
        async move {
            let clock = Arc::new(SystemClock::new());
            let random = SeededRandom::new(instance * 1000 + u64::from(own));
            let executor = (u32::from(own) + 1, instance as u32);
            let shards =
                shards.open_group(&life, executor, group, false, clock.clone(), &random).await.unwrap();
            let files = Arc::new(Frontend::start(shards, stripes, options, clock, &random).await.unwrap());
            let registry = MountRegistry::of_group(&files, None, save).unwrap();
            let registry = registry.with_liveness(move |session| Some(session.0) == running);
            let vfs = match standalone {
                None => Coherent::for_cluster(files.clone(), registry.after(&handover)).among_owners(),
                Some(data) => {
                    let (begun, session) = (std::time::Instant::now(), ClientId(LOCAL_SESSION));
                    let vfs = Coherent::for_standalone(files.clone(), &data, begun, session, &handover);
                    vfs.unwrap().among_owners()
                }
            };
            *coherent.lock() = Some(vfs.clone());
            vfs.answer_recalls();
            let outliving = vfs.clone();
            tokio::spawn(async move { outliving.outlive().await });
            let handler = ClusterHandler::new(vfs, serve, Arc::new(move || held.load(Ordering::SeqCst)))
                .with_holdings(move |holding| holding.generation == generation.load(Ordering::SeqCst));
            (files, Some((life, handler.serve_with_tokens(&port, tokens))))
        }
    }

    /// Starts the heads of a node.
    pub(crate) async fn node(&self, session: u128) -> Node {
        self.session(ClientOptions::new(session)).await
    }

    /// Moves the floating address to a new session.
    pub(crate) async fn holder(&self, session: u128) -> Node {
        let generation = self.generation.fetch_add(1, Ordering::SeqCst) + 1;
        let holding = Some(Holding { server_id: 1 << 16, generation });
        self.session(ClientOptions { holding, ..ClientOptions::new(session) }).await
    }

    /// Starts a mount, and waits until the next owner would wait for it.
    pub(crate) async fn registered_mount(&self, session: u128) -> Node {
        let (address, links) = self.network().await;
        let options =
            ClientOptions { commit_after: Duration::from_secs(3600), ..ClientOptions::new(session) };
        let vfs = VfsClient::connect(address, options).await.unwrap();
        vfs.listen(|_| async {});
        let line = format!("{session:032x} mount");
        eventually("the mount is registered", async || !self.listed(&line).contains(&false)).await;
        Node { vfs: Arc::new(vfs), links }
    }

    /// The nodes, each behind a link of its own.
    async fn network(&self) -> (Address, Vec<watch::Sender<Link>>) {
        let links: Vec<_> = self.nodes.iter().map(|_| watch::Sender::new(Link::Up)).collect();
        let identity = Identity::new(&self.credentials).unwrap();
        let mut addresses = Vec::new();
        for (&(node, address), link) in self.nodes.iter().zip(&links) {
            let address = proxy::relay(address, link.subscribe()).await;
            addresses.push(fabric::Address::Node { address, node, identity: identity.clone() });
        }
        (Address::Cluster(Arc::new(move || addresses.clone())), links)
    }

    /// Starts the heads of a node with these options.
    pub(crate) async fn session(&self, options: ClientOptions) -> Node {
        let (address, links) = self.network().await;
        let options = ClientOptions { commit_after: Duration::from_secs(3600), ..options };
        let vfs = VfsClient::for_heads(address, options);
        Node { vfs: Arc::new(vfs), links }
    }
}
