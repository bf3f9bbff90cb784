//! The NFS, SMB and S3 servers at one floating address.
//!
//! Each address has listeners of its own, on the node's ports, so that its connections can be closed when it
//! moves. The kernel prefers them to a listener on the wildcard address, if both allow the port to be shared.

use super::{Heads, ServerIdentity, nfs_config};
use crate::ports::Ports;
use crate::site::Site;
use config::Config;
use rustix::net::sockopt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use types::FsError;
use vfs::{Confined, Vfs};

const BACKLOG: u32 = 1024;
/// The pauses before each round of resets. A packet may be lost, or a neighbour may not have learnt of the move.
const RESET_PAUSES: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];

/// The running servers of one address.
pub(crate) struct AddressServers {
    nfs: nfs::Server,
    stop: serve::Trigger,
    listeners: JoinSet<()>,
    _nfs_clients: Arc<dyn crate::clients::Source>,
}

/// Lets floating addresses use the port of a listener on the wildcard address. Because the listener is bound
/// already, a second daemon still finds the port taken.
pub(super) fn share_port(listener: &TcpListener) -> io::Result<()> {
    if listener.local_addr()?.ip().is_unspecified() {
        sockopt::set_socket_reuseport(listener, true)?;
    }
    Ok(())
}

/// Where a protocol that listens at `own` is served at `ip`. One that listens on loopback stays private.
pub(super) fn address_at(ip: IpAddr, own: Option<SocketAddr>) -> Option<SocketAddr> {
    own.filter(|own| ip.is_loopback() || !own.ip().is_loopback()).map(|own| SocketAddr::new(ip, own.port()))
}

/// Listens before the machine has the address, so that no connection is refused or goes to the wildcard.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv4() {
        sockopt::set_ip_freebind(&socket, true)?;
    } else {
        sockopt::set_ipv6_freebind(&socket, true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Heads {
    /// Whether any protocol would be served at `ip`.
    pub(crate) fn serves_at(&self, ip: IpAddr) -> bool {
        self.ports.addresses().into_iter().any(|own| address_at(ip, own).is_some())
    }

    /// The ports of NFS, SMB and S3, which are the same at every address.
    pub(crate) fn ports(&self) -> [Option<u16>; 3] {
        let [nfs, s3, _, smb] = self.ports.addresses();
        [nfs, smb, s3].map(|address| address.map(|own| own.port()))
    }

    /// Whether one of the node's own listeners has exactly this address.
    pub(crate) fn listens_at(&self, ip: IpAddr) -> bool {
        self.ports.addresses().into_iter().flatten().any(|own| own.ip() == ip)
    }

    /// Opens the NFS server of a floating address over its own session `files`, with this node's exports.
    pub(crate) async fn open_nfs(
        &self,
        config: &Config,
        identity: &ServerIdentity,
        files: Arc<dyn Vfs>,
    ) -> Result<nfs::Server, FsError> {
        let nfs = nfs_config(config, nfs::ExportTable::default(), identity, &self.ports);
        let files = Arc::new(Confined::new(files, identity.tenancy.clone()));
        self.nfs_server
            .open_sibling(
                files,
                nfs::NfsConfig { records_peers: true, kerberos: self.kerberos.service.clone(), ..nfs },
            )
            .await
    }

    /// Resets the connections that NFS clients have to the former holder of `ip`, so that they reconnect at once.
    pub(crate) async fn reset_former_connections(&self, ip: IpAddr, nfs: &nfs::Server) {
        let Some(local) = address_at(ip, self.ports.own.nfs.address()) else { return };
        for pause in RESET_PAUSES {
            tokio::time::sleep(pause).await;
            for peer in nfs.former_peers() {
                if let Err(error) = addresses::reset_connection(local, peer) {
                    tracing::debug!(%peer, %error, "cannot reset a connection to the former holder of an address");
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Starts to serve at `ip`. SMB and S3 use the node's session, because their state does not move.
    pub(crate) fn serve_at(
        &self,
        identity: &ServerIdentity,
        ip: IpAddr,
        nfs: nfs::Server,
    ) -> Result<AddressServers, String> {
        let (stop, stopped) = serve::shutdown();
        let site = Site::new(Ports::default(), nfs.clone(), stopped);
        self.ports.add(ip, &site)?;
        let listeners = self.serve_site(&site, identity, Box::new(|_| false));
        Ok(AddressServers { _nfs_clients: identity.clients.add(Arc::new(nfs.clone())), nfs, stop, listeners })
    }
}

impl AddressServers {
    /// Stops, and ends the NFS clients, for an address that will not be served again.
    pub(crate) async fn remove(self) {
        let nfs = self.nfs.clone();
        self.stop().await;
        nfs.end_all_clients().await;
    }

    /// From this call on NFS sends no reply, so its session may fail. The result completes when all connections
    /// are closed.
    pub(crate) fn stop(mut self) -> impl Future<Output = ()> + Send + 'static {
        self.nfs.stop_replying();
        self.stop.fire();
        async move { while self.listeners.join_next().await.is_some() {} }
    }
}
