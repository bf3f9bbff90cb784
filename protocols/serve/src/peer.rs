//! The other end of a connection: its address and, on this machine, whether it is privileged.

use crate::sock_diag;
use std::net::SocketAddr;
use std::{fs, io};
use tokio::net::TcpStream;

/// By convention only the superuser binds ports below this (IANA's well-known ports).
pub(crate) const PRIVILEGED_PORTS_END: u16 = 1024;
/// Where this machine's privileged ports end. Container runtimes set it to 0.
const UNPRIVILEGED_PORT_START: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";
/// What the kernel reports for a user outside the daemon's user namespace.
const OVERFLOW_UID: u32 = 65_534;

/// A client, as it was when its connection was accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its address and port.
    pub address: SocketAddr,
    /// What this machine knows about it.
    pub origin: Origin,
}

/// Where a connection comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// Not from a loopback address.
    Remote,
    /// From loopback: a privileged port, or a socket of root or of the daemon's user.
    LocalPrivileged,
    /// From loopback: a socket of this other user.
    LocalUser(u32),
    /// From loopback: a socket whose owner could not be determined.
    LocalUnknown,
}

impl Peer {
    /// Identifies the client of an accepted connection.
    #[must_use]
    pub fn of(stream: &TcpStream, address: SocketAddr) -> Peer {
        let origin = if !address.ip().to_canonical().is_loopback() {
            Origin::Remote
        } else if address.port() < PRIVILEGED_PORTS_END && address.port() < unprivileged_port_start() {
            Origin::LocalPrivileged
        } else {
            match owner(stream, address) {
                Ok(uid) if uid == 0 || uid == rustix::process::geteuid().as_raw() => Origin::LocalPrivileged,
                Ok(uid) => Origin::LocalUser(uid),
                Err(error) => {
                    tracing::debug!(peer = %address, %error, "owner of a local socket not determined");
                    Origin::LocalUnknown
                }
            }
        };
        Peer { address, origin }
    }

    /// Identifies the sender of a datagram. Only its port can show that a local one is privileged.
    #[must_use]
    pub fn of_datagram(address: SocketAddr) -> Peer {
        let origin = if !address.ip().to_canonical().is_loopback() {
            Origin::Remote
        } else if address.port() < PRIVILEGED_PORTS_END && address.port() < unprivileged_port_start() {
            Origin::LocalPrivileged
        } else {
            Origin::LocalUnknown
        };
        Peer { address, origin }
    }
}

fn unprivileged_port_start() -> u16 {
    let text = fs::read_to_string(UNPRIVILEGED_PORT_START).unwrap_or_default();
    text.trim().parse().unwrap_or(PRIVILEGED_PORTS_END)
}

fn owner(stream: &TcpStream, peer: SocketAddr) -> io::Result<u32> {
    let uid = sock_diag::owner(peer, stream.local_addr()?)?;
    // Fails after a reset, when the addresses may already belong to another user's connection.
    stream.peer_addr()?;
    if uid == OVERFLOW_UID && !all_users_are_mapped() {
        return Err(io::Error::other("the owner may be outside the daemon's user namespace"));
    }
    Ok(uid)
}

fn all_users_are_mapped() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| map.split_whitespace().eq(["0", "0", "4294967295"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_daemons_own_user_is_privileged_until_its_socket_is_closed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, address) = listener.accept().await.unwrap();
        assert_eq!(Peer::of(&stream, address).origin, Origin::LocalPrivileged);
        drop(client);
        assert_eq!(Peer::of(&stream, address).origin, Origin::LocalUnknown);
    }
}
