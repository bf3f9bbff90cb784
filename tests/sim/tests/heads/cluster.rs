//! The fixture: two nodes that take turns as the owner of shards and stripes in memory.

use crate::proxy::{self, Link};
use crate::tokens::Tokens;
use client::{Address, ClientOptions, VfsClient};
use control::authority::Authority;
use env::{Clock, SeededRandom, SystemClock};
use fabric::{Credentials, Identity, Port};
use metadata::ShardSet;
use parking_lot::Mutex;
use rpc::wire::Holding;
use server::{
    ClusterHandler, ClusterService, Coherent, Frontend, MountRegistry, Options, SaveMounts, ServeOptions,
};
use sim::parts::{Life, MemoryShards, MemoryStripes, SimShard};
use sim::weather::Weather;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use types::FileId;

pub(crate) type Files = Frontend<ShardSet<SimShard>, MemoryStripes>;

pub(crate) struct Cluster {
    pub(crate) root: FileId,
    pub(crate) credentials: Credentials,
    pub(crate) nodes: Vec<(u32, SocketAddr)>,
    pub(crate) client_lease: Duration,
    /// The current generation of every floating address.
    generation: Arc<AtomicU64>,
    pub(crate) tokens: Arc<Tokens>,
    ports: Vec<Port>,
    shards: MemoryShards,
    stripes: MemoryStripes,
    sessions: Arc<Mutex<Option<String>>>,
    tenures: u64,
    owner: Option<Tenure>,
}

pub(crate) struct Tenure {
    files: Arc<Files>,
    lease: Arc<AtomicBool>,
    life: Life,
    service: Option<ClusterService>,
    runtime: Option<Runtime>,
}

impl Drop for Tenure {
    fn drop(&mut self) {
        self.lease.store(false, Ordering::SeqCst);
        self.life.end();
        self.service = None;
        self.runtime.take().unwrap().shutdown_background();
    }
}

/// The heads of one node, and their network.
pub(crate) struct Node {
    pub(crate) vfs: Arc<VfsClient>,
    link: watch::Sender<Link>,
}

impl Node {
    pub(crate) fn set(&self, link: Link) {
        self.link.send_replace(link);
    }
}

impl Cluster {
    pub(crate) async fn start() -> Cluster {
        let now = SystemClock::new().now().seconds;
        let authority = Authority::create(&[1; 16], now).unwrap();
        let (mut ports, mut nodes) = (Vec::new(), Vec::new());
        let tokens = Arc::<Tokens>::default();
        for node in [1, 2] {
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
            credentials: authority.issue(3, now).unwrap(),
            nodes,
            client_lease: Duration::from_secs(90),
            generation: Arc::default(),
            tokens,
            ports,
            shards: MemoryShards::new(2, &Weather::default()).unwrap(),
            stripes: MemoryStripes::new(1 << 20),
            sessions: Arc::default(),
            tenures: 0,
            owner: None,
        };
        cluster.fail_over().await;
        cluster
    }

    /// The current owner's frontend.
    pub(crate) fn files(&self) -> &Files {
        &self.owner.as_ref().unwrap().files
    }

    pub(crate) fn set_lease(&self, is_held: bool) {
        self.owner.as_ref().unwrap().lease.store(is_held, Ordering::SeqCst);
    }

    /// The stored list of sessions.
    pub(crate) fn sessions(&self) -> String {
        self.sessions.lock().clone().unwrap_or_default()
    }

    /// Kills the owner, with all data that is not durable, and starts the other node.
    pub(crate) async fn fail_over(&mut self) {
        self.owner = None;
        self.depose().await;
    }

    /// Starts the other node as the owner. The old one keeps its connections while the result lives.
    pub(crate) async fn depose(&mut self) -> Option<Tenure> {
        let deposed = self.owner.take();
        if let Some(deposed) = &deposed {
            deposed.lease.store(false, Ordering::SeqCst);
            deposed.life.end();
        }
        self.tenures += 1;
        let (instance, life, lease) = (self.tenures, Life::default(), Arc::new(AtomicBool::new(true)));
        let (shards, stripes) = (self.shards.clone(), self.stripes.in_life(&life));
        let (sessions, stored) = (self.sessions.clone(), self.sessions.lock().clone());
        let save: SaveMounts = Arc::new(move |text| {
            *sessions.lock() = Some(text);
            Box::pin(async { Ok(()) })
        });
        let serve = ServeOptions { instance, client_lease: self.client_lease };
        let (port, of_shards, held) =
            (self.ports[instance as usize % 2].clone(), life.clone(), lease.clone());
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let generation = self.generation.clone();
        let tokens = self.tokens.clone();
        let starting = runtime.spawn(async move {
            let (clock, random) = (Arc::new(SystemClock::new()), SeededRandom::new(instance));
            let shards = shards.open(&of_shards, instance as u32, clock.clone(), &random).await.unwrap();
            // Unstable writes stay in memory until they are committed.
            let options = Options { dirty_age: Duration::from_secs(3600), ..Options::default() };
            let files = Arc::new(Frontend::start(shards, stripes, options, clock, &random).await.unwrap());
            let fs = files.make_filesystem("default", &random).await.unwrap();
            let registry = MountRegistry::replicated(stored.as_deref(), save).unwrap();
            let vfs = Arc::new(Coherent::for_cluster(files.clone(), registry));
            let outliving = vfs.clone();
            tokio::spawn(async move { outliving.outlive().await });
            let handler = ClusterHandler::new(vfs, serve, Arc::new(move || held.load(Ordering::SeqCst)))
                .with_holdings(move |holding| holding.generation == generation.load(Ordering::SeqCst));
            (files, fs, handler.serve_with_tokens(&port, tokens))
        });
        let (files, fs, service) = starting.await.unwrap();
        self.root = FileId::root(fs);
        self.owner = Some(Tenure { files, lease, life, service: Some(service), runtime: Some(runtime) });
        deposed
    }

    /// Starts the heads of a node.
    pub(crate) async fn node(&self, session: u128) -> Node {
        self.session(session, None).await
    }

    /// Moves the floating address to a new session.
    pub(crate) async fn holder(&self, session: u128) -> Node {
        let generation = self.generation.fetch_add(1, Ordering::SeqCst) + 1;
        self.session(session, Some(Holding { server_id: 1 << 16, generation })).await
    }

    async fn session(&self, session: u128, holding: Option<Holding>) -> Node {
        let (link, identity) = (watch::Sender::new(Link::Up), Identity::new(&self.credentials).unwrap());
        let mut addresses = Vec::new();
        for &(node, address) in &self.nodes {
            let address = proxy::relay(address, link.subscribe()).await;
            addresses.push(fabric::Address::Node { address, node, identity: identity.clone() });
        }
        let options =
            ClientOptions { commit_after: Duration::from_secs(3600), holding, ..ClientOptions::new(session) };
        let vfs = VfsClient::for_heads(Address::Cluster(Arc::new(move || addresses.clone())), options);
        Node { vfs: Arc::new(vfs), link }
    }
}
