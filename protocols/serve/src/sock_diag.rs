//! Asks the kernel which user owns a TCP socket of this network namespace (sock_diag(7)).

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use std::io;
use std::net::{IpAddr, SocketAddr};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
/// The loopback device in every network namespace. Naming it also finds sockets that are bound to it.
const LOOPBACK_INDEX: u32 = 1;

/// `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The header and `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = HEADER_BYTES + 56;
/// Offsets of `idiag_state`, `idiag_uid` and `idiag_inode` in a reply (`struct inet_diag_msg`).
const STATE_AT: usize = HEADER_BYTES + 1;
const UID_AT: usize = HEADER_BYTES + 64;
const INODE_AT: usize = HEADER_BYTES + 68;

/// The owner of the socket that is bound to `source` and connected to `destination`. Does not block.
pub(crate) fn owner(source: SocketAddr, destination: SocketAddr) -> io::Result<u32> {
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    // The kernel queues its reply before `send` returns. Only CAP_NET_ADMIN can send to this socket.
    rustix::net::send(&socket, &request(source, destination), SendFlags::DONTWAIT)?;
    let mut reply = [0; 1024];
    let (length, _) = rustix::net::recv(&socket, &mut reply[..], RecvFlags::DONTWAIT)?;
    parse(&reply[..length])
}

fn request(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    // An IPv6 socket with IPv4-mapped addresses is found as an IPv4 socket.
    let addresses = [source, destination].map(|address| address.ip().to_canonical());
    let family = if addresses[0].is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut message = Vec::with_capacity(REQUEST_BYTES);
    message.extend((REQUEST_BYTES as u32).to_ne_bytes());
    message.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    message.extend(NLM_F_REQUEST.to_ne_bytes());
    message.extend([0; 8]); // Sequence number and port id.
    message.extend([family.as_raw() as u8, IPPROTO_TCP, 0, 0]);
    message.extend(u32::MAX.to_ne_bytes()); // All states.
    message.extend(source.port().to_be_bytes());
    message.extend(destination.port().to_be_bytes());
    for address in addresses {
        match address {
            IpAddr::V4(address) => message.extend(address.octets().into_iter().chain([0; 12])),
            IpAddr::V6(address) => message.extend(address.octets()),
        }
    }
    message.extend(LOOPBACK_INDEX.to_ne_bytes());
    message.extend([0xff; 8]); // INET_DIAG_NOCOOKIE.
    debug_assert_eq!(message.len(), REQUEST_BYTES);
    message
}

fn parse(reply: &[u8]) -> io::Result<u32> {
    fn field<const N: usize>(reply: &[u8], at: usize) -> io::Result<[u8; N]> {
        let bytes = reply.get(at..).and_then(<[u8]>::first_chunk);
        bytes.copied().ok_or_else(|| io::Error::other("short sock_diag reply"))
    }
    match u16::from_ne_bytes(field(reply, 4)?) {
        SOCK_DIAG_BY_FAMILY => {}
        NLMSG_ERROR => {
            let errno = i32::from_ne_bytes(field(reply, HEADER_BYTES)?).wrapping_neg();
            return Err(io::Error::from_raw_os_error(errno));
        }
        _ => return Err(io::Error::other("unexpected sock_diag reply")),
    }
    // Without such a connection the kernel reports a listener on the same port. A socket that its process
    // has closed has no inode, and may be reported as root's.
    if field(reply, STATE_AT)? == [TCP_LISTEN] || field(reply, INODE_AT)? == [0; 4] {
        return Err(io::Error::other("the socket is closed"));
    }
    Ok(u32::from_ne_bytes(field(reply, UID_AT)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_owner_is_found_in_every_address_family() {
        let own = rustix::process::geteuid().as_raw();
        for (listen, connect) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("127.0.0.1:0", "::ffff:127.0.0.1"),
            ("[::ffff:127.0.0.1]:0", "127.0.0.1"),
            ("[::1]:0", "::1"),
        ] {
            let listener = TcpListener::bind(listen).unwrap();
            let _client = TcpStream::connect((connect, listener.local_addr().unwrap().port())).unwrap();
            let (accepted, peer) = listener.accept().unwrap();
            assert_eq!(owner(peer, accepted.local_addr().unwrap()).unwrap(), own, "{connect} to {listen}");
        }
    }

    #[test]
    fn a_closed_socket_and_a_listener_have_no_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        drop(TcpStream::connect(server).unwrap());
        let (_accepted, peer) = listener.accept().unwrap();
        assert!(owner(peer, server).is_err());
        assert!(owner(server, server).is_err());
    }
}
