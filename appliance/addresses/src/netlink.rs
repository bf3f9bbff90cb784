//! Adds, renews and removes an interface's addresses (rtnetlink(7)).
//!
//! An address is added as a host address (/32 or /128), with a separate route to its subnet. With the subnet's prefix
//! it could become the primary IPv4 address of that subnet, and the kernel removes the secondary addresses, such as
//! the node's own, together with the primary one.

use super::Cidr;
use ipnet::IpNet;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

const NLMSG_ERROR: u16 = 2;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_NEWROUTE: u16 = 24;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_REPLACE: u16 = 0x100;
const NLM_F_EXCL: u16 = 0x200;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
/// Skips IPv6 duplicate address detection, which a former holder that still has the address would fail.
const IFA_F_NODAD: u8 = 2;
const RT_SCOPE_UNIVERSE: u8 = 0;
const RT_SCOPE_LINK: u8 = 253;
const RT_SCOPE_HOST: u8 = 254;
const RT_TABLE_MAIN: u8 = 254;
const RTPROT_STATIC: u8 = 4;
const RTN_UNICAST: u8 = 1;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_PRIORITY: u16 = 6;
const RTA_PREFSRC: u16 = 7;
const RTA_EXPIRES: u16 = 23;
/// Far above the metrics of network managers, so that the route of the node's own address is preferred.
const ROUTE_METRIC: u32 = 1 << 20;
/// `struct nlmsghdr`.
pub(super) const HEADER_BYTES: usize = 16;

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

/// Adds or renews a route to the subnet of `address`, for a node that has no address of its own there. An IPv4 route
/// ends with its source address, and an IPv6 route expires.
pub(super) fn route_subnet(interface: u32, address: Cidr, lifetime: Duration) -> io::Result<()> {
    let subnet = IpNet::new(address.ip(), address.prefix()).map_err(io::Error::other)?;
    if address.ip().is_loopback() || subnet.prefix_len() == subnet.max_prefix_len() {
        return Ok(());
    }
    let (family, destination) = family_and_octets(subnet.network());
    let scope = if address.ip().is_ipv4() { RT_SCOPE_LINK } else { RT_SCOPE_UNIVERSE };
    // `struct rtmsg`.
    let mut body =
        vec![family, address.prefix(), 0, 0, RT_TABLE_MAIN, RTPROT_STATIC, scope, RTN_UNICAST, 0, 0, 0, 0];
    push_attribute(&mut body, RTA_DST, &destination);
    push_attribute(&mut body, RTA_OIF, &interface.to_ne_bytes());
    push_attribute(&mut body, RTA_PRIORITY, &ROUTE_METRIC.to_ne_bytes());
    match address.ip() {
        IpAddr::V4(ip) => push_attribute(&mut body, RTA_PREFSRC, &ip.octets()),
        IpAddr::V6(_) => push_attribute(&mut body, RTA_EXPIRES, &(lifetime.as_secs() as u32).to_ne_bytes()),
    }
    match execute(&request(RTM_NEWROUTE, NLM_F_ACK | NLM_F_CREATE | NLM_F_APPEND, &body)) {
        // The kernel has renewed the expiry nevertheless.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn family_and_octets(ip: IpAddr) -> (u8, Vec<u8>) {
    match ip {
        IpAddr::V4(ip) => (AddressFamily::INET.as_raw() as u8, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AddressFamily::INET6.as_raw() as u8, ip.octets().to_vec()),
    }
}

/// The length of `value` must be a multiple of four, because it is not padded.
fn push_attribute(body: &mut Vec<u8>, kind: u16, value: &[u8]) {
    body.extend((4 + value.len() as u16).to_ne_bytes());
    body.extend(kind.to_ne_bytes());
    body.extend(value);
}

fn message(kind: u16, flags: u16, interface: u32, address: Cidr, lifetime: Option<Duration>) -> Vec<u8> {
    let (family, octets) = family_and_octets(address.ip());
    let address_flags = if address.ip().is_ipv6() { IFA_F_NODAD } else { 0 };
    let scope = if address.ip().is_loopback() { RT_SCOPE_HOST } else { RT_SCOPE_UNIVERSE };
    // `struct ifaddrmsg`.
    let mut body = vec![family, IpNet::from(address.ip()).max_prefix_len(), address_flags, scope];
    body.extend(interface.to_ne_bytes());
    push_attribute(&mut body, IFA_LOCAL, &octets);
    push_attribute(&mut body, IFA_ADDRESS, &octets);
    if let Some(lifetime) = lifetime {
        // `struct ifa_cacheinfo`. The preferred lifetime is zero, so that IPv6 does not choose the address as
        // the source of the node's own connections.
        let lifetimes = [0, lifetime.as_secs() as u32, 0, 0].map(u32::to_ne_bytes);
        push_attribute(&mut body, IFA_CACHEINFO, lifetimes.as_flattened());
    }
    request(kind, NLM_F_ACK | flags, &body)
}

/// Puts the header of a netlink request before `body`.
pub(super) fn request(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let mut message = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes().to_vec();
    message.extend(kind.to_ne_bytes());
    message.extend((NLM_F_REQUEST | flags).to_ne_bytes());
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
