//! Tests one network with ICMP echo requests to its gateway and to other nodes.

use crate::announce::checksum;
use ipnet::IpNet;
use nix::sys::socket::{setsockopt, sockopt};
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

const STOPPED_AFTER_ROUNDS: u32 = 5;
/// Longer than the nodes take to notice the same event, so that a gateway's failure or return favours no node.
const STEADY_AFTER_ROUNDS: u32 = 10;
/// The most nodes that one node probes on a network.
pub(super) const PEERS_MAX: usize = 8;
/// The most packets that a round reads.
const PACKETS_MAX: usize = 1024;
const ECHO_REQUEST_V4: u8 = 8;
const ECHO_REPLY_V4: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;

/// How a gateway, or any of the peers, has answered. Variants are sent by position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Answers {
    /// Too few rounds in a row had the same result.
    Unsteady,
    Steady,
    /// It did answer, and has stopped.
    Stopped,
    /// It has never answered, or there is no gateway.
    Never,
}

/// What a node reaches on one network.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Reach {
    pub(super) interface: String,
    /// The node's own address there.
    pub(super) own: IpAddr,
    pub(super) gateway: Answers,
    pub(super) peers: Answers,
    /// The peers that have ever answered, of those that are probed.
    pub(super) heard: BTreeSet<IpAddr>,
}

impl Reach {
    /// Whether `other` shows that this node misses something which still answers on the network.
    pub(super) fn is_worse_than(&self, other: &Reach) -> bool {
        use Answers::{Never, Steady, Stopped};
        match (self.gateway, self.peers) {
            (Stopped, _) if other.gateway == Steady => true,
            (Stopped | Never, Stopped) => other.gateway == Steady || other.peers == Steady,
            // This node may be the only one whose firewall admits echo requests.
            (Stopped | Never, Never) => other.peers == Steady && !other.heard.contains(&self.own),
            _ => false,
        }
    }
}

/// The latest rounds with the same result.
#[derive(Default)]
struct Streak {
    has_answered: bool,
    is_answering: bool,
    rounds: u32,
}

impl Streak {
    fn record(&mut self, is_answering: bool) {
        self.rounds = if is_answering == self.is_answering { self.rounds.saturating_add(1) } else { 1 };
        self.is_answering = is_answering;
        self.has_answered |= is_answering;
    }

    fn answers(&self) -> Answers {
        match (self.is_answering, self.rounds) {
            (true, STEADY_AFTER_ROUNDS..) => Answers::Steady,
            (false, STOPPED_AFTER_ROUNDS..) if self.has_answered => Answers::Stopped,
            (false, STOPPED_AFTER_ROUNDS..) => Answers::Never,
            _ => Answers::Unsteady,
        }
    }
}

/// Probes from one own address, through one interface.
pub(super) struct Prober {
    /// A raw ICMP socket, for which the calls of a UDP socket work.
    socket: UdpSocket,
    interface: String,
    own: IpNet,
    sequence: u16,
    gateway: Option<IpAddr>,
    peers: BTreeSet<IpAddr>,
    heard: BTreeSet<IpAddr>,
    gateway_streak: Streak,
    peers_streak: Streak,
}

impl Prober {
    pub(super) fn open(interface: &str, own: IpNet) -> io::Result<Prober> {
        let (family, protocol) = match own {
            IpNet::V4(_) => (AddressFamily::INET, ipproto::ICMP),
            IpNet::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6),
        };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(family, SocketType::RAW, flags, Some(protocol))?;
        setsockopt(&socket, sockopt::BindToDevice, &OsString::from(interface))?;
        rustix::net::bind(&socket, &SocketAddr::new(own.addr(), 0))?;
        Ok(Prober {
            socket: socket.into(),
            interface: interface.to_owned(),
            own,
            sequence: 0,
            gateway: None,
            peers: BTreeSet::new(),
            heard: BTreeSet::new(),
            gateway_streak: Streak::default(),
            peers_streak: Streak::default(),
        })
    }

    pub(super) fn reach(&self) -> Reach {
        Reach {
            interface: self.interface.clone(),
            own: self.own.addr(),
            gateway: self.gateway_streak.answers(),
            peers: self.peers_streak.answers(),
            heard: self.heard.clone(),
        }
    }

    /// Counts the replies since the last round, and sends requests to `gateway` and to the `peers` in the subnet.
    pub(super) fn round(&mut self, gateway: Option<IpAddr>, peers: &[IpAddr]) {
        let replies = self.replies();
        self.gateway_streak.record(self.gateway.is_some_and(|ip| replies.contains(&ip)));
        if self.peers.is_empty() {
            // The first owner has yet to name peers, and silence without requests is no fault.
            self.peers_streak = Streak::default();
        } else {
            self.peers_streak.record(!self.peers.is_disjoint(&replies));
        }
        if gateway != self.gateway {
            (self.gateway, self.gateway_streak) = (gateway, Streak::default());
        }
        let own = self.own;
        let near = peers.iter().copied().filter(|ip| own.contains(ip) && *ip != own.addr());
        self.peers = near.take(PEERS_MAX).collect();
        self.heard = &(&self.heard | &replies) & &self.peers;

        self.sequence = self.sequence.wrapping_add(1);
        let [high, low] = self.sequence.to_be_bytes();
        // The type, the code, the checksum, an identifier and the sequence number.
        let mut request = [ECHO_REQUEST_V6, 0, 0, 0, b'p', b'x', high, low];
        // The kernel computes the checksum of ICMPv6.
        if own.addr().is_ipv4() {
            request[0] = ECHO_REQUEST_V4;
            let sum = checksum(&request);
            request[2..4].copy_from_slice(&sum.to_be_bytes());
        }
        for target in self.gateway.iter().chain(&self.peers) {
            // A request that cannot be sent counts as unanswered.
            drop(self.socket.send_to(&request, SocketAddr::new(*target, 0)));
        }
    }

    /// The senders of the echo replies that have arrived.
    fn replies(&self) -> BTreeSet<IpAddr> {
        let (mut senders, mut packet) = (BTreeSet::new(), [0_u8; 64]);
        for _ in 0..PACKETS_MAX {
            let Ok((length, sender)) = self.socket.recv_from(&mut packet) else { break };
            // An IPv4 packet comes with its header.
            let (at, reply) = match sender {
                SocketAddr::V4(_) => (usize::from(packet[0] & 0xf) * 4, ECHO_REPLY_V4),
                SocketAddr::V6(_) => (0, ECHO_REPLY_V6),
            };
            if packet[..length].get(at) == Some(&reply) {
                senders.insert(sender.ip());
            }
        }
        senders
    }
}

/// The gateway of the widest route through `interface`, in the family of `own`.
pub(super) fn gateway(interface: &str, own: IpAddr) -> Option<IpAddr> {
    let file = if own.is_ipv4() { "/proc/net/route" } else { "/proc/net/ipv6_route" };
    let text = std::fs::read_to_string(file).ok()?;
    let hex = |field: &str| u32::from_str_radix(field, 16).ok();
    let route = |line: &str| -> Option<(u32, IpAddr)> {
        match *line.split_whitespace().collect::<Vec<_>>() {
            [name, _, gateway, _, _, _, _, mask, _, _, _] if name == interface => {
                Some((hex(mask)?.count_ones(), Ipv4Addr::from(hex(gateway)?.to_ne_bytes()).into()))
            }
            [_, prefix, _, _, gateway, _, _, _, _, name] if name == interface => {
                Some((hex(prefix)?, Ipv6Addr::from_bits(u128::from_str_radix(gateway, 16).ok()?).into()))
            }
            _ => None,
        }
    };
    let widest = text.lines().filter_map(route).filter(|(_, gateway)| !gateway.is_unspecified()).min();
    widest.map(|(_, gateway)| gateway)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{eventually, in_namespace, ip};

    #[test]
    fn a_gateway_that_stops_answering_is_noticed() {
        if !in_namespace() {
            return;
        }
        // Replies from this machine arrive through loopback, so the prober uses that interface.
        ip("link set lo up");
        for (own, router, default) in [
            ("198.51.100.1/24", "198.51.100.9", "192.0.2.254"),
            ("2001:db8:1::1/64", "2001:db8:1::9", "fe80::9"),
        ] {
            let subnet: IpNet = own.parse().unwrap();
            assert_eq!(gateway("near", subnet.addr()), None);
            ip(&format!("route add default via {default} dev near"));
            assert_eq!(gateway("near", subnet.addr()), default.parse().ok());

            let router = IpNet::from(router.parse::<IpAddr>().unwrap());
            ip(&format!("address add {} dev lo", IpNet::from(subnet.addr())));
            ip(&format!("address add {router} dev lo"));
            eventually("the address can be bound", || Prober::open("lo", subnet).is_ok());
            let mut prober = Prober::open("lo", subnet).unwrap();
            let mut wait_for = |expected: Answers| {
                eventually("the gateway's state changes", || {
                    (0..3).for_each(|_| prober.round(Some(router.addr()), &[]));
                    prober.reach().gateway == expected
                });
            };
            wait_for(Answers::Steady);
            ip(&format!("address del {router} dev lo"));
            wait_for(Answers::Stopped);
            assert_eq!(prober.reach().peers, Answers::Unsteady, "no peer was probed");
        }
    }
}
