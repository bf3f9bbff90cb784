//! Keeps the listeners of this node, and those at its floating and tenants' addresses, in line with the settings.
//!
//! The servers are never restarted for a setting, so their clients keep opens and locks. Only the sockets move.

use crate::floating::{self, address_at};
use crate::nfs3;
use crate::s3_certificate::S3Certificate;
use crate::separate::HeadsSocket;
use crate::site::Site;
use admin::SettingSource;
use config::{Config, RpcbindListen, SmbListen};
use nfs::Version3Sockets;
use parking_lot::Mutex;
use serve::{Port, Switch};
use settings::options::{Effective, Follower, NodeOptions, Problems, listen_problem};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

/// The options of the ports, in the order of [`Ports::all`].
const NAMES: [&str; 4] = ["nfs.listen", "s3.listen", S3_TLS, SMB];
const S3_TLS: &str = "s3.tls_listen";
const SMB: &str = "smb.listen";
const VERSION3: &str = "nfs.version3";
const RPCBIND: &str = "nfs.rpcbind";

/// The TCP ports of the protocols at one address.
#[derive(Clone, Default)]
pub(crate) struct Ports {
    pub(crate) nfs: Port,
    pub(crate) s3: Port,
    pub(crate) s3_tls: Port,
    pub(crate) smb: Port,
}

impl Ports {
    pub(crate) fn all(&self) -> [&Port; 4] {
        [&self.nfs, &self.s3, &self.s3_tls, &self.smb]
    }
}

/// What the node's NFSv3 sockets were opened for.
#[derive(Clone, Copy)]
struct Version3 {
    nfs: SocketAddr,
    choice: RpcbindListen,
    /// The address of the daemon's own rpcbind.
    rpcbind: Option<SocketAddr>,
}

/// The ports and the live options of a node, which all tenants share.
pub(crate) struct NodePorts {
    pub(crate) options: Arc<NodeOptions>,
    /// Without the role `frontend`, nothing listens.
    pub(crate) is_frontend: bool,
    /// Set on a node whose heads process listens in its place.
    pub(crate) separate: Option<Arc<HeadsSocket>>,
    pub(crate) own: Ports,
    pub(crate) certificate: S3Certificate,
    pub(crate) nfs_version3: Switch,
    pub(crate) smb_signing: Switch,
    pub(crate) smb_encryption: Switch,
    pub(crate) smb_directory_leases: Switch,
    /// `smb.listen` is "auto", and its port was taken.
    skips_smb: Switch,
    version3: Mutex<Option<Version3>>,
    /// The floating and tenants' addresses that are served.
    further: Mutex<Vec<(IpAddr, Weak<Site>)>>,
}

impl NodePorts {
    /// With all ports closed.
    pub(crate) fn new(
        options: &Arc<NodeOptions>,
        is_frontend: bool,
        separate: Option<Arc<HeadsSocket>>,
    ) -> Arc<NodePorts> {
        let config = options.effective().config;
        Arc::new(NodePorts {
            options: options.clone(),
            is_frontend,
            separate,
            own: Ports::default(),
            certificate: S3Certificate::default(),
            nfs_version3: config.nfs_version3.into(),
            smb_signing: config.smb_require_signing.into(),
            smb_encryption: config.smb_require_encryption.into(),
            smb_directory_leases: config.smb_directory_leases.into(),
            skips_smb: Switch::default(),
            version3: Mutex::default(),
            further: Mutex::default(),
        })
    }

    /// Where this node serves the protocols, in the order of [`Ports::all`].
    pub(crate) fn addresses(&self) -> [Option<SocketAddr>; 4] {
        match &self.separate {
            Some(socket) => socket.servers().addresses,
            None => self.own.all().map(Port::address),
        }
    }

    /// Opens the ports at the start. A setting that fails is no error, since only a running daemon can correct it.
    pub(crate) async fn open(&self) -> Result<Option<Version3Sockets>, String> {
        let wanted = self.options.effective();
        let is_setting = |name: &str| self.options.source(name) == SettingSource::Cluster;
        if let Some((_, why)) =
            self.move_own(&wanted).into_iter().find(|(name, _)| !is_setting(name.as_str()))
        {
            return Err(why);
        }
        match self.bind_version3(&wanted.config).await {
            Err(_) if [NAMES[0], VERSION3, RPCBIND].into_iter().any(is_setting) => Ok(None),
            bound => bound,
        }
    }

    /// Each of the node's ports, with its option and that option's value.
    fn wanted(&self, config: &Config) -> [(&'static str, &Port, Option<SocketAddr>); 4] {
        let addresses =
            [config.nfs_listen, config.s3_listen, config.s3_tls_listen, config.smb_listen.address()];
        std::array::from_fn(|at| (NAMES[at], self.own.all()[at], addresses[at]))
    }

    fn move_own(&self, wanted: &Effective) -> Problems {
        let (config, mut problems) = (&wanted.config, Problems::new());
        let is_auto = config.smb_listen == SmbListen::Default;
        self.skips_smb.set(is_auto && self.skips_smb.is_on());
        for (name, port, address) in self.wanted(config) {
            port.restrict_to(&config.client_networks);
            if name == SMB && self.skips_smb.is_on() {
                continue;
            }
            if name == S3_TLS
                && address.is_some()
                && let Err(why) = self.certificate.follow(wanted)
            {
                problems.insert(name.to_owned(), why);
                continue;
            }
            match port.move_to(address) {
                // Configurations from before SMB must still start.
                Err(error) if name == SMB && is_auto => {
                    let address = SmbListen::DEFAULT_ADDRESS;
                    tracing::warn!(
                        "SMB is not served: {address}: {error}; set smb.listen to another address"
                    );
                    self.skips_smb.set(port.move_to(None).is_ok());
                }
                moved => problems.extend(listen_problem(name, address, moved)),
            }
        }
        problems
    }

    async fn bind_version3(&self, config: &Config) -> Result<Option<Version3Sockets>, String> {
        let Some(nfs) = self.own.nfs.address() else { return Ok(None) };
        let Some(sockets) = nfs3::bind(config, nfs).await? else { return Ok(None) };
        nfs3::share_ports(&sockets).map_err(|error| format!("cannot share the ports of NFSv3: {error}"))?;
        let rpcbind = nfs3::rpcbind_address(&sockets);
        *self.version3.lock() = Some(Version3 { nfs, choice: config.nfs_rpcbind, rpcbind });
        Ok(Some(sockets))
    }

    /// Opens the node's ports at a further address, and keeps them in line from now on.
    pub(crate) fn add(&self, ip: IpAddr, site: &Arc<Site>) -> Result<(), String> {
        let config = self.options.effective().config;
        let mut further = self.further.lock();
        if let Some((_, why)) = self.mirror(&config, ip, site).pop_first() {
            return Err(why);
        }
        further.retain(|(_, site)| site.strong_count() > 0);
        further.push((ip, Arc::downgrade(site)));
        Ok(())
    }

    fn further(&self) -> Vec<(IpAddr, Arc<Site>)> {
        self.further.lock().iter().filter_map(|(ip, site)| Some((*ip, site.upgrade()?))).collect()
    }

    /// Makes `site` listen at `ip` on the ports that the node has now.
    fn mirror(&self, config: &Config, ip: IpAddr, site: &Site) -> Problems {
        let mut problems = Problems::new();
        for ((name, own, _), port) in self.wanted(config).into_iter().zip(site.ports.all()) {
            port.restrict_to(&config.client_networks);
            let address = address_at(ip, own.address());
            if let (Err(error), Some(address)) = (port.move_with(address, &floating::listen), address) {
                problems.insert(name.to_owned(), format!("cannot listen on {address}: {error}"));
            }
        }
        let version3 = *self.version3.lock();
        if let Some(Version3 { nfs, rpcbind, .. }) = version3.filter(|_| site.lacks_version3())
            && let Some(nfs) = address_at(ip, Some(nfs))
        {
            match nfs3::bind_floating(nfs, address_at(ip, rpcbind)) {
                Ok(sockets) => site.start_version3(sockets),
                Err(why) => drop(problems.insert(VERSION3.to_owned(), why)),
            }
        }
        problems
    }
}

/// Applies the settings once the node's own servers exist.
pub(crate) struct PortKeeper {
    pub(crate) ports: Arc<NodePorts>,
    pub(crate) own: Arc<Site>,
    pub(crate) identity: crate::ServerIdentity,
}

impl PortKeeper {
    fn sites(&self) -> Vec<Arc<Site>> {
        self.ports.further().into_iter().map(|(_, site)| site).chain([self.own.clone()]).collect()
    }

    async fn apply_version3(&self, config: &Config) -> Result<(), String> {
        let ports = &self.ports;
        if ports.nfs_version3.set(config.nfs_version3) && !config.nfs_version3 {
            for site in self.sites() {
                // In the background, because it waits for an owner.
                env::spawn(async move { site.nfs.end_version3_clients().await });
            }
        }
        let wanted =
            ports.own.nfs.address().filter(|_| config.nfs_version3).map(|nfs| (nfs, config.nfs_rpcbind));
        let bound = *ports.version3.lock();
        if wanted == bound.map(|bound| (bound.nfs, bound.choice)) {
            return Ok(());
        }
        // All sockets close first, because those of further addresses would be in the way of a wildcard.
        *ports.version3.lock() = None;
        for site in self.sites() {
            site.stop_version3().await;
        }
        if let Some(sockets) = ports.bind_version3(config).await? {
            self.own.start_version3(sockets);
        }
        Ok(())
    }
}

#[env::boxed]
impl Follower for PortKeeper {
    fn check(&self, wanted: &Effective) -> Problems {
        let (config, is_foreign, mut problems) =
            (&wanted.config, self.identity.is_foreign(), Problems::new());
        for (name, port, address) in self.ports.wanted(config) {
            if let Some(ip) = address.map(|address| address.ip()).filter(|ip| is_foreign(*ip)) {
                problems.insert(name.to_owned(), format!("{name}: {ip} is a floating address or a tenant's"));
            } else if name != SMB || config.smb_listen != SmbListen::Default {
                problems.extend(listen_problem(name, address, port.check(address)));
            }
        }
        let held = self.ports.version3.lock().and_then(|bound| bound.rpcbind);
        if let RpcbindListen::At(at) = config.nfs_rpcbind
            && config.nfs_version3
            && held.is_none_or(|held| held.port() != at.port())
        {
            problems.extend(listen_problem(RPCBIND, Some(at), Port::default().check(Some(at))));
        }
        problems
    }

    async fn apply(&self, wanted: &Effective) -> Problems {
        let (ports, config) = (&self.ports, &wanted.config);
        // A connection has negotiated these. Durable handles survive until the client reconnects.
        if ports.smb_signing.set(config.smb_require_signing)
            | ports.smb_encryption.set(config.smb_require_encryption)
            | ports.smb_directory_leases.set(config.smb_directory_leases)
        {
            self.sites().iter().for_each(|site| site.ports.smb.disconnect());
        }
        let mut problems = ports.move_own(wanted);
        if let Err(why) = self.apply_version3(config).await {
            problems.insert(VERSION3.to_owned(), why);
        }
        for (ip, site) in ports.further() {
            problems.extend(ports.mirror(config, ip, &site));
        }
        problems
    }
}
