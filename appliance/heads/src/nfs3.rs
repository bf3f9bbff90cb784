//! Binds the sockets that NFSv3 needs besides the NFS listener, on the node and at its floating addresses.

use super::floating;
use config::{Config, RpcbindListen};
use nfs::{Registration, Rpcbind, Version3Sockets};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use tokio::net::{TcpListener, UdpSocket};

/// Where the machine's rpcbind takes registrations.
const RPCBIND_SOCKET: &str = "/run/rpcbind.sock";
const RPCBIND_PORT: u16 = 111;

/// The sockets that go with the NFS listener at `nfs`; `None` if NFSv3 is off.
pub(super) async fn bind(config: &Config, nfs: SocketAddr) -> Result<Option<Version3Sockets>, String> {
    if !config.nfs_version3 {
        return Ok(None);
    }
    let taken =
        |option, address, error| format!("{option} = {address}: {error}; another program may have the port");
    let datagrams = UdpSocket::bind(nfs).await.map_err(|error| taken("nfs.listen (UDP)", nfs, error))?;
    let rpcbind = match config.nfs_rpcbind {
        RpcbindListen::Off => Rpcbind::None,
        RpcbindListen::At(address) => own_rpcbind(address).await.map_err(|error| taken("nfs.rpcbind", address, error))?,
        RpcbindListen::Auto => match Registration::new(Path::new(RPCBIND_SOCKET), nfs).await {
            Ok(registration) => Rpcbind::System(registration),
            Err(system) => own_rpcbind(SocketAddr::new(nfs.ip(), RPCBIND_PORT)).await.unwrap_or_else(|own| {
                tracing::warn!(
                    "NFSv3 clients need port={0},mountport={0},nolock: cannot register with rpcbind ({system}), \
                     nor listen on port {RPCBIND_PORT} ({own})",
                    nfs.port()
                );
                Rpcbind::None
            }),
        },
    };
    Ok(Some(Version3Sockets { datagrams, rpcbind }))
}

async fn own_rpcbind(address: SocketAddr) -> io::Result<Rpcbind> {
    let listener = TcpListener::bind(address).await?;
    let socket = UdpSocket::bind(listener.local_addr()?).await?;
    Ok(Rpcbind::Own(listener, socket))
}

/// The address of the daemon's own rpcbind, if it has one.
pub(super) fn rpcbind_address(sockets: &Version3Sockets) -> Option<SocketAddr> {
    let Rpcbind::Own(listener, _) = &sockets.rpcbind else { return None };
    listener.local_addr().ok()
}

/// As [`floating::share_port`].
pub(super) fn share_ports(sockets: &Version3Sockets) -> io::Result<()> {
    sockopt::set_socket_reuseport(&sockets.datagrams, true)?;
    if let Rpcbind::Own(listener, socket) = &sockets.rpcbind {
        floating::share_port(listener)?;
        sockopt::set_socket_reuseport(socket, true)?;
    }
    Ok(())
}

/// The sockets of a floating address. UDP needs its own, because a reply has to come from the address that was called.
pub(super) fn bind_floating(nfs: SocketAddr, rpcbind: Option<SocketAddr>) -> Result<Version3Sockets, String> {
    let failed = |address| move |error| format!("cannot listen on {address}: {error}");
    let rpcbind = match rpcbind {
        Some(at) => {
            Rpcbind::Own(floating::listen(at).map_err(failed(at))?, floating_udp(at).map_err(failed(at))?)
        }
        None => Rpcbind::None,
    };
    Ok(Version3Sockets { datagrams: floating_udp(nfs).map_err(failed(nfs))?, rpcbind })
}

fn floating_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family, SocketType::DGRAM, flags, None)?;
    if address.is_ipv4() {
        sockopt::set_ip_freebind(&socket, true)?;
    } else {
        sockopt::set_ipv6_freebind(&socket, true)?;
    }
    sockopt::set_socket_reuseport(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    UdpSocket::from_std(socket.into())
}
