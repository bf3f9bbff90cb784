//! The machine's network interfaces, for reports and messages.

use admin::NetworkInterface;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

/// `ARPHRD_ETHER`.
const ETHERNET: u16 = 1;

/// The IP address in a socket address, if it has one.
pub fn ip_of(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let v4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
    v4.or(address.as_sockaddr_in6().map(|address| IpAddr::from(address.ip())))
}

fn without_loopback() -> io::Result<impl Iterator<Item = InterfaceAddress>> {
    Ok(getifaddrs()?.filter(|entry| !entry.flags.contains(InterfaceFlags::IFF_LOOPBACK)))
}

fn is_up(entry: &InterfaceAddress) -> bool {
    entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
}

fn describe(name: &str, up: bool) -> NetworkInterface {
    let sys = Path::new("/sys/class/net").join(name);
    let master = sys.join("master").read_link().ok();
    NetworkInterface {
        name: name.to_owned(),
        up,
        physical: sys.join("device").exists(),
        mac: None,
        speed_mbit: std::fs::read_to_string(sys.join("speed")).ok().and_then(|text| text.trim().parse().ok()),
        member_of: master.and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned())),
        addresses: Vec::new(),
    }
}

/// The interfaces by name, without loopback.
pub fn list() -> io::Result<Vec<NetworkInterface>> {
    let mut interfaces = BTreeMap::new();
    for entry in without_loopback()? {
        // An IPv4 address with a label is listed as `eth0:label`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let interface = interfaces.entry(name.to_owned()).or_insert_with(|| describe(name, is_up(&entry)));
        if let Some((ip, mask)) = ip_of(entry.address).zip(ip_of(entry.netmask)) {
            let prefix = match mask {
                IpAddr::V4(mask) => mask.to_bits().count_ones(),
                IpAddr::V6(mask) => mask.to_bits().count_ones(),
            };
            interface.addresses.push(format!("{ip}/{prefix}"));
        } else if let Some(link) = entry.address.as_ref().and_then(SockaddrStorage::as_link_addr) {
            interface.mac = (link.hatype() == ETHERNET).then(|| link.to_string());
        }
    }
    Ok(interfaces.into_values().collect())
}

/// An address at which a client reaches a listener. For one on all addresses, that is the machine's first.
pub fn reachable(listener: SocketAddr) -> SocketAddr {
    if !listener.ip().is_unspecified() {
        return listener;
    }
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => listener.is_ipv4() && !ip.is_link_local(),
        IpAddr::V6(ip) => listener.is_ipv6() && !ip.is_unicast_link_local(),
    };
    let entries = without_loopback().into_iter().flatten().filter(is_up);
    let first = entries.filter_map(|entry| ip_of(entry.address)).find(is_usable);
    let loopback = if listener.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    SocketAddr::new(first.unwrap_or(loopback), listener.port())
}
