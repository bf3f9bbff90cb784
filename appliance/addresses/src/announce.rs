//! Announces to the neighbours that an address is now on this interface, so that they update their caches.

use super::interfaces::Interface;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, sendto};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;

type Mac = [u8; 6];

const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: Mac = [0x33, 0x33, 0, 0, 0, 1];
const ICMPV6: u8 = 58;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// The flag that makes a neighbour replace a cached link-layer address.
const OVERRIDE: u8 = 0x20;
const TARGET_LINK_LAYER_ADDRESS: u8 = 2;

/// Sends one announcement. Only Ethernet interfaces send any.
pub(super) fn send(interface: &Interface, ip: IpAddr) -> io::Result<()> {
    let Some((link, mac)) = interface.ethernet.and_then(|link| Some((link, link.addr()?))) else {
        return Ok(());
    };
    let frame = match ip {
        IpAddr::V4(ip) => gratuitous_arp(mac, ip),
        IpAddr::V6(ip) => neighbour_advertisement(mac, ip),
    };
    // With protocol 0 the socket receives nothing.
    let socket =
        rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    match sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::MSG_DONTWAIT) {
        // A full queue drops this announcement, and others follow.
        Ok(_) | Err(Errno::ENOBUFS | Errno::EAGAIN) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// A broadcast ARP request for the sender's own address (RFC 5227 section 2.3).
fn gratuitous_arp(mac: Mac, ip: Ipv4Addr) -> Vec<u8> {
    // Ethernet, IPv4, the lengths of their addresses, and the operation.
    let request = [0, 1, 0x08, 0, 6, 4, 0, 1];
    [&[0xff; 6][..], &mac, &ETHERTYPE_ARP, &request, &mac, &ip.octets(), &[0; 6], &ip.octets()].concat()
}

/// An unsolicited neighbour advertisement to all nodes (RFC 4861 section 7.2.6).
fn neighbour_advertisement(mac: Mac, ip: Ipv6Addr) -> Vec<u8> {
    let (source, destination) = (ip.octets(), ALL_NODES.octets());
    let head = [NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let mut icmp = [&head[..], &source, &[TARGET_LINK_LAYER_ADDRESS, 1], &mac].concat();
    let length = icmp.len() as u8;
    let pseudo_header = [&source[..], &destination, &[0, 0, 0, length, 0, 0, 0, ICMPV6]].concat();
    let sum = checksum(&[&pseudo_header[..], &icmp[..]].concat());
    icmp[2..4].copy_from_slice(&sum.to_be_bytes());
    // Version 6, the payload's length and protocol, and the hop limit that receivers require.
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    [&ALL_NODES_MAC[..], &mac, &ETHERTYPE_IPV6, &header, &source, &destination, &icmp].concat()
}

/// The Internet checksum of an even number of bytes (RFC 1071).
pub(super) fn checksum(bytes: &[u8]) -> u16 {
    let mut sum: u32 = bytes.as_chunks::<2>().0.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}
