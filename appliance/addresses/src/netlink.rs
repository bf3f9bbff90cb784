//! Adds, renews and removes an interface's addresses (rtnetlink(7)).

use super::Cidr;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

const NLMSG_ERROR: u16 = 2;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_REPLACE: u16 = 0x100;
const NLM_F_EXCL: u16 = 0x200;
const NLM_F_CREATE: u16 = 0x400;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
/// Skips IPv6 duplicate address detection, which a former holder that still has the address would fail.
const IFA_F_NODAD: u8 = 2;
const RT_SCOPE_UNIVERSE: u8 = 0;
const RT_SCOPE_HOST: u8 = 254;
/// `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;

/// Adds an address that the interface does not have.
pub(super) fn add(interface: u32, address: Cidr, lifetime: Duration) -> io::Result<()> {
    execute(&message(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, interface, address, Some(lifetime)))
}

/// Sets the remaining lifetime of an address, and adds the address if it is missing.
pub(super) fn renew(interface: u32, address: Cidr, lifetime: Duration) -> io::Result<()> {
    execute(&message(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, interface, address, Some(lifetime)))
}

/// Removes an address, unless it or its interface is gone already.
pub(super) fn remove(interface: u32, address: Cidr) -> io::Result<()> {
    match execute(&message(RTM_DELADDR, 0, interface, address, None)) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ADDRNOTAVAIL | Errno::NODEV)) => {
            Ok(())
        }
        result => result,
    }
}

fn message(kind: u16, flags: u16, interface: u32, address: Cidr, lifetime: Option<Duration>) -> Vec<u8> {
    let (family, octets, address_flags) = match address.ip() {
        IpAddr::V4(ip) => (AddressFamily::INET, ip.octets().to_vec(), 0),
        IpAddr::V6(ip) => (AddressFamily::INET6, ip.octets().to_vec(), IFA_F_NODAD),
    };
    let scope = if address.ip().is_loopback() { RT_SCOPE_HOST } else { RT_SCOPE_UNIVERSE };
    // `struct ifaddrmsg`, then attributes. All of their lengths are multiples of four, so none is padded.
    let mut body = vec![family.as_raw() as u8, address.prefix(), address_flags, scope];
    body.extend(interface.to_ne_bytes());
    let mut attribute = |kind: u16, value: &[u8]| {
        body.extend((4 + value.len() as u16).to_ne_bytes());
        body.extend(kind.to_ne_bytes());
        body.extend(value);
    };
    attribute(IFA_LOCAL, &octets);
    attribute(IFA_ADDRESS, &octets);
    if let Some(lifetime) = lifetime {
        // `struct ifa_cacheinfo`. The preferred lifetime is zero, so that IPv6 does not choose the address as
        // the source of the node's own connections.
        attribute(IFA_CACHEINFO, [0, lifetime.as_secs() as u32, 0, 0].map(u32::to_ne_bytes).as_flattened());
    }
    let mut message = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes().to_vec();
    message.extend(kind.to_ne_bytes());
    message.extend((NLM_F_REQUEST | NLM_F_ACK | flags).to_ne_bytes());
    message.extend([0; 8]); // Sequence number and port id.
    message.extend(body);
    message
}

fn execute(message: &[u8]) -> io::Result<()> {
    // Protocol 0 is NETLINK_ROUTE. The kernel queues its acknowledgement before `send` returns.
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    rustix::net::send(&socket, message, SendFlags::empty())?;
    let mut reply = [0; 1024];
    let (length, _) = rustix::net::recv(&socket, &mut reply[..], RecvFlags::DONTWAIT)?;
    let code = reply[..length].get(HEADER_BYTES..).and_then(<[u8]>::first_chunk::<4>);
    match code.filter(|_| reply[4..6] == NLMSG_ERROR.to_ne_bytes()).map(|code| i32::from_ne_bytes(*code)) {
        Some(0) => Ok(()),
        Some(code) => Err(io::Error::from_raw_os_error(code.wrapping_neg())),
        None => Err(io::Error::other("unexpected netlink reply")),
    }
}
