//! The NFS, SMB and S3 servers, over a single node's own frontend or over a cluster's owner.

#![forbid(unsafe_code)]

mod accounts;
mod acl;
pub mod audit;
pub mod clients;
mod data_servers;
mod descriptors;
mod explain_access;
mod explain_user;
pub mod file_path;
mod floating;
mod handlers;
pub mod holder;
mod host;
mod nfs3;
mod ports;
pub mod roots;
mod s3_certificate;
pub mod separate;
mod site;
mod smb_service;
mod tables;
mod tenants;
pub mod tree_walk;
mod user_names;
mod webhooks;

pub use descriptors::raise as raise_descriptor_limit;
pub use host::{Host, NodeRun};
pub use s3::attribute_of_copy;
pub use tables::Settings;
pub use tenants::TenantHeads;

use crate::clients::{ClientDirectory, Source};
use crate::ports::{NodePorts, PortKeeper};
use crate::site::Site;
use crate::webhooks::webhooks;
use addresses::AddressStore;
use addresses::host::reachable;
use config::{Config, GroupSource, Overrides};
use env::{Clock, Random};
use nfs::NfsConfig;
use s3::S3Config;
use settings::DEFAULT_FILESYSTEM;
use settings::exports::Exports;
use settings::options::{Follower, NodeOptions};
use settings::s3_keys::S3Keys;
use settings::shares::ShareStore;
use settings::users::UserStore;
use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinSet;
use vfs::{ClientId, Confined, Tenancy, Vfs};

/// How often the S3 jobs check whether S3 has been turned on or off.
const S3_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

/// The protocols' ports, and what else can be checked before the file system is open.
pub struct Listeners {
    ports: Arc<NodePorts>,
    nfs3: Option<nfs::Version3Sockets>,
    webhooks: Vec<s3::Webhook>,
    /// For a further tenant, the servers of `default`. It listens only at its own addresses, on their ports.
    default: Option<Arc<Heads>>,
}

/// The identity of a set of servers, and what they share with the rest of the daemon.
#[derive(Clone)]
pub struct ServerIdentity {
    /// The tenant that they serve.
    pub tenancy: Arc<Tenancy>,
    /// All tenants.
    pub tenants: Arc<settings::tenants::Tenants>,
    /// The cluster's id; another one for each tenant.
    pub cluster: [u8; 16],
    /// The node's id, or the server id of an address; `None` for the tenant `default` on a single node.
    pub node: Option<u32>,
    /// The floating addresses.
    pub addresses: Arc<AddressStore>,
    /// Where the servers register, so that their clients can be listed.
    pub clients: Arc<ClientDirectory>,
    /// The clock of the node or of its cluster.
    pub clock: Arc<dyn Clock>,
    /// See [`NfsConfig::tags_paths`].
    pub tags_nfs_paths: Arc<dyn Fn() -> bool + Send + Sync>,
    /// See [`NfsConfig::data_servers`].
    pub data_servers: Arc<dyn nfs::DataServers>,
    /// Whether the node has yet to become part of a cluster.
    pub is_standalone: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The current cluster version.
    pub cluster_version: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// For ids and secrets.
    pub random: Arc<dyn Random>,
}

/// The running servers, as administration sees them.
pub struct Heads {
    /// The tenant's filesystems.
    pub files: Arc<Confined>,
    pub(crate) exports: Arc<Exports>,
    pub(crate) keys: Arc<S3Keys>,
    pub(crate) users: Arc<UserStore>,
    cluster_version: Arc<dyn Fn() -> u32 + Send + Sync>,
    pub(crate) shares: Arc<ShareStore>,
    buckets: settings::buckets::BucketStore,
    audits: audit::AuditStore,
    kerberos: Arc<settings::kerberos_store::KerberosStore>,
    tenant: &'static str,
    tenants: Arc<settings::tenants::Tenants>,
    clients: Arc<ClientDirectory>,
    _nfs_clients: Arc<dyn Source>,
    nfs_server: nfs::Server,
    s3_server: s3::Server,
    s3_root: String,
    export_paths: Vec<String>,
    ports: Arc<NodePorts>,
}

/// The servers' tasks.
pub struct HeadTasks {
    stop: serve::Trigger,
    listeners: JoinSet<()>,
    /// Applies the settings for as long as it is held.
    _keeper: Option<Arc<dyn Follower>>,
}

impl Listeners {
    /// No listeners, for a further tenant.
    pub(crate) fn for_tenant(default: &Arc<Heads>) -> Listeners {
        Listeners {
            ports: default.ports.clone(),
            nfs3: None,
            webhooks: Vec::new(),
            default: Some(default.clone()),
        }
    }

    /// No listeners, for a node without the role `frontend`, or with a `separate` heads process.
    pub fn none(
        options: &Arc<NodeOptions>,
        separate: Option<Arc<separate::HeadsSocket>>,
    ) -> Result<Listeners, Box<dyn Error>> {
        if let Some(socket) = &separate {
            let follower: Arc<dyn Follower> = socket.clone();
            options.add_follower(&follower);
        }
        let ports = NodePorts::new(options, false, separate);
        Ok(Listeners { ports, nfs3: None, webhooks: webhooks(&options.file())?, default: None })
    }

    /// Opens the configured ports.
    #[env::boxed]
    pub async fn bind(options: &Arc<NodeOptions>) -> Result<Listeners, Box<dyn Error>> {
        let ports = NodePorts::new(options, true, None);
        let nfs3 = ports.open().await?;
        Ok(Listeners { ports, nfs3, webhooks: webhooks(&options.file())?, default: None })
    }

    /// Starts the servers on the part of `files` that belongs to their tenant.
    #[env::boxed]
    pub async fn serve(
        self,
        config: &Config,
        settings: Settings,
        files: Arc<dyn Vfs>,
        identity: &ServerIdentity,
    ) -> Result<(Arc<Heads>, HeadTasks), Box<dyn Error>> {
        let Settings { audits, exports, kerberos, keys, users, shares, buckets } = settings;
        if self.default.is_some() {
            keys.ignore_host_users();
        }
        users.directory.keep_cache_in(&config.data);
        keys.follow(&users, identity.cluster_version.clone());
        let files = Arc::new(Confined::new(files, identity.tenancy.clone()));
        if self.default.is_none() {
            audits.start();
        }
        let mut nfs = NfsConfig {
            kerberos: kerberos.service.clone(),
            ..nfs_config(config, exports.table(), identity, &self.ports)
        };
        if self.ports.separate.is_some() {
            // The clients of the node's server id are for the heads process to adopt.
            nfs.server_id = nfs.server_id.map(|id| id | tenants::SERVER_ID_BIT);
        }
        let nfs_server = nfs::Server::open(files.clone(), nfs).await?;
        let (clock, random) = (identity.clock.clone(), identity.random.clone());
        let s3_config =
            S3Config { published: buckets.table.clone(), ..s3_config(config, self.webhooks, identity) };
        let mut heads = Heads {
            audits,
            kerberos: Arc::new(kerberos),
            tenant: identity.tenancy.name(),
            tenants: identity.tenants.clone(),
            cluster_version: identity.cluster_version.clone(),
            export_paths: exports.paths(),
            exports: Arc::new(exports.served(nfs_server.clone(), files.clone())),
            clients: identity.clients.clone(),
            _nfs_clients: identity.clients.add(Arc::new(nfs_server.clone())),
            nfs_server: nfs_server.clone(),
            s3_root: config.s3_root.clone(),
            s3_server: s3::Server::new(files.clone(), s3_config, keys.accounts(), clock, random),
            ports: self.ports.clone(),
            files: files.clone(),
            keys,
            users,
            shares,
            buckets,
        };
        heads.keep_accounts_pinned();
        if let Some(default) = &self.default {
            // It takes the S3 requests that have one of its own keys.
            heads.s3_server = heads.s3_server.clone().joined_with(&default.s3_server);
        }
        let (stop, stopped) = serve::shutdown();
        if self.default.is_some() || !self.ports.is_frontend {
            return Ok((Arc::new(heads), HeadTasks { stop, listeners: JoinSet::new(), _keeper: None }));
        }
        let site = Site::new(self.ports.own.clone(), nfs_server, stopped);
        if let Some(sockets) = self.nfs3 {
            site.start_version3(sockets);
        }
        let keeper: Arc<dyn Follower> =
            Arc::new(PortKeeper { ports: self.ports, own: site.clone(), identity: identity.clone() });
        heads.ports.options.add_follower(&keeper);
        // The settings may have changed since the ports were opened, and no client is served by the old ones.
        heads.ports.options.apply().await;
        let listeners = heads.serve_site(&site, identity, Box::new(identity.is_foreign()));
        Ok((Arc::new(heads), HeadTasks { stop, listeners, _keeper: Some(keeper) }))
    }
}

impl ServerIdentity {
    /// A new id for the opens and locks of one server during this run.
    pub(crate) fn cluster_client(&self) -> ClientId {
        ClientId(random_id(&*self.random))
    }

    /// Tests whether an address of the server floats, or belongs to another tenant.
    pub(crate) fn is_foreign(&self) -> impl Fn(std::net::IpAddr) -> bool + Send + Sync + use<> {
        let (addresses, is_of_other_tenant) = (self.addresses.clone(), self.is_of_other_tenant());
        move |ip| is_of_other_tenant(ip) || addresses.is_floating(ip)
    }

    /// Tests whether an address of the server belongs to another tenant than these servers.
    pub(crate) fn is_of_other_tenant(&self) -> impl Fn(std::net::IpAddr) -> bool + Send + Sync + use<> {
        let (tenants, own) = (self.tenants.clone(), self.tenancy.clone());
        move |ip| !Arc::ptr_eq(&tenants.at(ip), &own)
    }
}

/// An id that no other client or session has.
pub fn random_id(random: &dyn Random) -> u128 {
    let mut id = [0; 16];
    random.fill(&mut id);
    u128::from_be_bytes(id)
}

impl HeadTasks {
    /// Completes if a listener ends before it was stopped.
    pub async fn failed(&mut self) -> Box<dyn Error> {
        if self.listeners.join_next().await.is_none() {
            return std::future::pending().await;
        }
        "a protocol server has ended unexpectedly".into()
    }

    /// Makes the servers accept no more requests.
    pub fn drain(&self) {
        self.stop.fire();
    }

    /// Returns when the requests in progress are answered and the SMB opens are closed.
    #[env::boxed]
    pub async fn stop(mut self) -> Result<(), Box<dyn Error>> {
        self.drain();
        while let Some(ended) = self.listeners.join_next().await {
            ended?;
        }
        Ok(())
    }
}

impl Heads {
    /// Takes no more S3 requests from the ports of the other tenants.
    pub(crate) fn leave(&self) {
        self.s3_server.leave();
    }

    /// Applies S3 lifecycle rules and delivers bucket events until `stopped`. One node of a cluster does this.
    pub(crate) async fn run_s3_jobs(self: Arc<Self>, mut stopped: serve::Shutdown) {
        while self.wait_for_s3(true, &mut stopped).await {
            let (server, (pause, paused)) = (&self.s3_server, serve::shutdown());
            let until_off = async {
                self.wait_for_s3(false, &mut stopped).await;
                pause.fire();
            };
            tokio::join!(
                server.clone().keep_house(paused.clone()),
                server.clone().send_events(paused),
                until_off
            );
        }
    }

    /// Waits until S3 is turned `on` or off, though only other nodes may serve it. False if `stopped` comes first.
    async fn wait_for_s3(&self, on: bool, stopped: &mut serve::Shutdown) -> bool {
        while !stopped.is_fired() {
            let config = self.ports.options.effective().config;
            if config.s3_listen.or(config.s3_tls_listen).is_some() == on {
                return true;
            }
            _ = tokio::time::timeout(S3_POLL_INTERVAL, stopped.fired()).await;
        }
        false
    }

    /// Adds this node's addresses to a status.
    pub fn with_addresses(&self, status: admin::Status) -> admin::Status {
        let [nfs, s3, _, smb] = self.ports.addresses().map(|address| address.map(|it| it.to_string()));
        admin::Status { nfs, s3, smb, ..status }
    }

    /// The NFS server's address; loopback while NFS is off.
    pub fn nfs_address(&self) -> SocketAddr {
        self.ports.own.nfs.address().unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    /// The delivery of bucket events.
    pub fn webhooks(&self) -> Vec<admin::Webhook> {
        let report = |own: s3::WebhookState| admin::Webhook {
            name: own.name,
            waiting: own.waiting,
            delivered: own.delivered,
            failed: own.failed,
            dropped: own.dropped,
        };
        self.s3_server.webhooks().into_iter().map(report).collect()
    }

    /// Prints the ready message, with a line for each protocol.
    pub fn announce(&self, config: &Config) {
        let data = config.data.display();
        println!("plexus is ready");
        let [nfs, s3, s3_tls, smb] = self.ports.own.all().map(serve::Port::address);
        for path in &self.export_paths {
            let Some(address) = nfs.map(reachable) else { break };
            let (ip, port) = (address.ip(), address.port());
            println!("  NFS   mount -t nfs4 -o vers=4.2,port={port} {ip}:{path} /mnt");
        }
        println!("  FUSE  plexus --data {data} mount {DEFAULT_FILESYSTEM} /mnt");
        let urls = s3.map(|address| format!("http://{}", reachable(address)));
        for url in urls.into_iter().chain(s3_tls.map(|address| format!("https://{}", reachable(address)))) {
            println!("  S3    {url}, with a key of: plexus --data {data} s3 key create NAME");
        }
        smb.into_iter().for_each(|address| crate::smb_service::announce(&config.data, reachable(address)));
    }

    /// Handles SIGHUP: looks up the S3 keys' users again, and reads the certificate and the configured exports.
    #[env::boxed]
    pub async fn reload(&self, file: Option<&Path>, overrides: Overrides) {
        self.keys.reload_users();
        let config = match Config::load(file, &overrides) {
            Ok(config) => config,
            Err(error) => return tracing::error!(%error, "configuration not reloaded"),
        };
        self.ports.options.reload(&config);
        self.ports.certificate.reload(&self.ports.options.effective());
        match self.exports.reload(config.exports).await {
            Ok(()) => tracing::info!("exports reloaded"),
            Err(error) => tracing::error!(%error, "exports not reloaded"),
        }
    }
}

fn nfs_config(
    config: &Config,
    exports: nfs::ExportTable,
    identity: &ServerIdentity,
    ports: &NodePorts,
) -> NfsConfig {
    let mut nfs = NfsConfig::new(exports, identity.random.next());
    nfs.connections = descriptors::connections(nfs.connections, descriptors::raise());
    nfs.lease = config.nfs_lease;
    nfs.courtesy = config.nfs_lease;
    nfs.groups = (config.nfs_groups == GroupSource::Server).then_some(identity::host_user_by_uid);
    nfs.scope = format!("plexus-{}", hex::encode(identity.cluster));
    nfs.version3 = ports.nfs_version3.clone();
    nfs.tags_paths = identity.tags_nfs_paths.clone();
    nfs.data_servers = Some(identity.data_servers.clone());
    // A standalone node becomes node 1 of its cluster without a restart.
    nfs.server_id = identity.node.or(Some(1));
    nfs
}

fn s3_config(config: &Config, webhooks: Vec<s3::Webhook>, identity: &ServerIdentity) -> S3Config {
    let connections = usize::try_from(config.s3_connections).unwrap_or(usize::MAX);
    S3Config {
        root: config.s3_root.clone(),
        region: config.s3_region.clone(),
        domains: config.s3_domains.clone(),
        connections: descriptors::connections(connections, descriptors::raise()),
        patience: config.s3_timeout,
        webhooks,
        lifecycle_period: config.s3_lifecycle_period,
        lifecycle_day: i64::try_from(config.s3_lifecycle_day.as_secs()).unwrap_or(86_400),
        cluster_client: Some(identity.cluster_client()),
        is_standalone: s3::IsStandalone(identity.is_standalone.clone()),
        ..S3Config::default()
    }
}
