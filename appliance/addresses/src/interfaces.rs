//! The machine's network interfaces, and the choice of one for an address.

use super::AddressError;
use super::cidr::Cidr;
use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::{LinkAddr, SockaddrStorage};
use std::io;
use std::net::IpAddr;

/// `ARPHRD_ETHER`.
const ETHERNET: u16 = 1;

/// An interface at one moment.
#[derive(Clone, Debug)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
    /// Whether it is enabled and has a link.
    pub(super) is_up: bool,
    /// Whether it is enabled, with or without a link.
    pub(super) is_enabled: bool,
    pub(super) is_in_bond: bool,
    /// Its link-layer address, if it is an Ethernet interface.
    pub(super) ethernet: Option<LinkAddr>,
    /// Its addresses with their prefix lengths.
    addresses: Vec<(IpAddr, u8)>,
}

impl Interface {
    pub(super) fn has(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|(own, _)| *own == ip)
    }

    /// Its addresses with their subnets.
    pub(super) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.addresses.iter().filter_map(|(own, prefix)| IpNet::new(*own, *prefix).ok())
    }

    /// Whether it has `ip` with the prefix of a subnet, which a floating address never has.
    pub(super) fn has_as_own(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|(own, prefix)| *own == ip && *prefix < IpNet::from(ip).max_prefix_len())
    }

    /// Whether one of its subnets includes the whole subnet of `address`.
    pub(super) fn covers(&self, address: Cidr) -> bool {
        self.subnets().any(|subnet| subnet.prefix_len() <= address.prefix() && subnet.contains(&address.ip()))
    }

    /// The longest prefix among its subnets that contain `ip`.
    fn best_match(&self, ip: IpAddr) -> Option<u8> {
        self.subnets().filter(|subnet| subnet.contains(&ip)).map(|subnet| subnet.prefix_len()).max()
    }
}

fn ip_of(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// All interfaces of this network namespace.
pub(super) fn all() -> io::Result<Vec<Interface>> {
    let mut interfaces: Vec<Interface> = Vec::new();
    for entry in getifaddrs()? {
        // An IPv4 address with a label is listed as `eth0:label`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let at = match interfaces.iter().position(|interface| interface.name == name) {
            Some(at) => at,
            None => {
                // It may have been deleted since it was listed.
                let Ok(index) = if_nametoindex(name) else { continue };
                interfaces.push(Interface {
                    name: name.to_owned(),
                    index,
                    is_up: entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING),
                    is_enabled: entry.flags.contains(InterfaceFlags::IFF_UP),
                    is_in_bond: entry.flags.contains(InterfaceFlags::IFF_SLAVE),
                    ethernet: None,
                    addresses: Vec::new(),
                });
                interfaces.len() - 1
            }
        };
        if let Some((ip, mask)) = ip_of(entry.address).zip(ip_of(entry.netmask)) {
            // The kernel stores a prefix length, so every mask has one.
            interfaces[at].addresses.extend(ipnet::ip_mask_to_prefix(mask).map(|prefix| (ip, prefix)));
        } else if let Some(link) = entry.address.as_ref().and_then(SockaddrStorage::as_link_addr) {
            interfaces[at].ethernet = Some(*link).filter(|link| link.hatype() == ETHERNET);
        }
    }
    Ok(interfaces)
}

/// The interface `name`, or else the one with the narrowest subnet that contains `address`.
pub(super) fn choose<'a>(
    all: &'a [Interface],
    address: Cidr,
    name: Option<&str>,
) -> Result<&'a Interface, AddressError> {
    if let Some(holder) = all.iter().find(|interface| interface.has_as_own(address.ip())) {
        return Err(AddressError::Own(holder.name.clone()));
    }
    if let Some(holder) = all.iter().find(|interface| interface.has(address.ip())) {
        return Err(AddressError::InUse(holder.name.clone()));
    }
    let chosen = match name {
        Some(name) => {
            let named = all.iter().find(|interface| interface.name == name);
            named.ok_or_else(|| AddressError::NoSuchInterface(name.to_owned()))?
        }
        None => {
            let matching = all.iter().filter(|interface| interface.best_match(address.ip()).is_some());
            let best = matching.max_by_key(|interface| (interface.is_up, interface.best_match(address.ip())));
            best.ok_or(AddressError::NoSubnet(address))?
        }
    };
    if chosen.is_up { Ok(chosen) } else { Err(AddressError::Down(chosen.name.clone())) }
}
