//! Resets a TCP connection that a client still has to the former holder of an address.

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::SocketAddr;

/// Sends one SYN from `local` to `peer`. A peer that has this connection answers with an acknowledgement (RFC 5961
/// section 4.2), to which this machine's kernel replies with a valid reset. A connection that this machine has
/// itself is left alone. A listener at `local` must allow its port to be shared.
///
/// # Errors
/// When this machine does not have the address, or has no route to `peer`.
pub fn reset_connection(local: SocketAddr, peer: SocketAddr) -> io::Result<()> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    rustix::net::bind(&socket, &local)?;
    match rustix::net::connect(&socket, &peer) {
        Ok(()) | Err(Errno::INPROGRESS | Errno::ADDRNOTAVAIL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
