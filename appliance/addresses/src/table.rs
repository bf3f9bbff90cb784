//! The document `addresses`: the cluster's floating addresses, and their assignment to nodes.
//!
//! Each node records whether it could hold each address. The owner assigns an address to a node that can, and
//! that node claims it. Both steps raise the generation, and the owner serves only the session of the latest
//! one. Everything here is pure. Format: docs/formats/floating-addresses.md.

use super::Cidr;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The document's name.
pub const DOCUMENT: &str = "addresses";
/// The most floating addresses of a cluster.
pub const ADDRESSES_MAX: usize = 128;
/// The NFS server id of the first address; above every node id.
const FIRST_SERVER_ID: u32 = 1 << 16;
/// The kernel's limit, `IFNAMSIZ` less one.
const INTERFACE_BYTES_MAX: usize = 15;

/// All floating addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AddressTable {
    /// The number of addresses ever added. Server ids are never reused.
    added: u32,
    /// The addresses, oldest first.
    pub entries: Vec<Entry>,
}

/// One floating address.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The address.
    pub address: Cidr,
    /// The interface; `None` lets each node choose by subnet.
    pub interface: Option<String>,
    /// The id of its NFS server.
    pub server_id: u32,
    /// The node that it is assigned to.
    pub node: Option<u32>,
    /// Zero until it is first assigned.
    pub generation: u64,
    /// Whether that node has begun to serve it in this generation.
    pub is_served: bool,
    /// It is being removed: its node ends its NFS clients, and then deletes the entry.
    pub is_removed: bool,
    /// For each node that has checked, why it cannot hold the address, or `None` if it can.
    pub checks: BTreeMap<u32, Option<Problem>>,
}

/// Why a node cannot hold an address. Variants are stored by position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Problem {
    /// No interface fits.
    #[error("it has no interface of that name, or none in that subnet")]
    NoInterface,
    /// The interface has no link.
    #[error("the interface is down")]
    Down,
    /// The machine has the address for another purpose.
    #[error("the address is already configured on that machine")]
    InUse,
    /// The daemon lacks a capability.
    #[error("the daemon needs CAP_NET_ADMIN and CAP_NET_RAW")]
    NotPermitted,
    /// No protocol is open to other machines.
    #[error(
        "NFS, SMB and S3 listen only on loopback; set nfs.listen, smb.listen or s3.listen, and keep the role frontend"
    )]
    OnlyLoopback,
    /// The daemon is stopping, or has stopped.
    #[error("its daemon was stopped")]
    Stopped,
    /// Serving the address failed otherwise.
    #[error("serving the address failed; see that node's log")]
    Failed,
    /// With `Feature::RelayedHeartbeats`: other nodes reach an owner that this one does not.
    #[error("it does not reach the owner of a shard group; see `plexus status`")]
    CutOff,
}

/// Why the table cannot be changed so.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TableError {
    /// The address is in the table.
    #[error("{0} is already a floating address")]
    Exists(IpAddr),
    /// The address is not in the table.
    #[error("{0} is not a floating address")]
    NotFound(IpAddr),
    /// The kernel would accept no such interface name.
    #[error("an interface name has 1 to {INTERFACE_BYTES_MAX} bytes, and no space, '/' or ':'")]
    InterfaceName,
    /// The table is full.
    #[error("a cluster has at most {ADDRESSES_MAX} floating addresses")]
    Full,
}

/// The nodes as the owner sees them.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// The nodes that have not been removed.
    pub members: BTreeSet<u32>,
    /// Those that answer.
    pub up: BTreeSet<u32>,
    /// Those that have answered for long enough to be given addresses that are being served elsewhere.
    pub settled: BTreeSet<u32>,
    /// Pairs of a server id and a node that reaches less of that address's network than another node does.
    pub isolated: BTreeSet<(u32, u32)>,
    /// Such pairs whose network has failed lately. The node gets the address only if no other node can take it.
    pub held_down: BTreeSet<(u32, u32)>,
}

impl NodeView {
    /// Whether `node` is isolated from the address's network, and whether it is held down.
    fn faults(&self, entry: &Entry, node: u32) -> (bool, bool) {
        let pair = (entry.server_id, node);
        (self.isolated.contains(&pair), self.held_down.contains(&pair))
    }
}

impl Entry {
    /// The nodes that cannot hold the address.
    pub fn problems(&self) -> impl Iterator<Item = (u32, Problem)> {
        self.checks.iter().filter_map(|(node, check)| Some((*node, (*check)?)))
    }

    /// Whether `node` can be given the address. Ending its clients needs no interface.
    pub fn fits(&self, node: u32) -> bool {
        match self.checks.get(&node) {
            None | Some(Some(Problem::Stopped)) => false,
            Some(check) => check.is_none() || self.is_removed,
        }
    }

    /// Whether all nodes in `up` have checked the address.
    pub fn is_checked(&self, up: &BTreeSet<u32>) -> bool {
        up.iter().all(|node| self.checks.contains_key(node))
    }

    /// Whether a new address must not be assigned: it may be a node's own.
    fn is_held_back(&self, up: &BTreeSet<u32>) -> bool {
        let is_in_use = || self.problems().any(|(_, problem)| problem == Problem::InUse);
        self.generation == 0 && (!self.is_checked(up) || is_in_use())
    }

    fn give_to(&mut self, node: Option<u32>) {
        self.node = node;
        self.generation += 1;
        self.is_served = false;
    }
}

impl AddressTable {
    /// The entry of this NFS server.
    pub fn entry(&self, server_id: u32) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.server_id == server_id)
    }

    /// The entry of this NFS server, for a change.
    pub fn entry_mut(&mut self, server_id: u32) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.server_id == server_id)
    }

    /// The entry of this address.
    pub fn find(&self, ip: IpAddr) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.address.ip() == ip)
    }

    /// Adds an unassigned address, and returns its server id.
    pub fn add(&mut self, address: Cidr, interface: Option<String>) -> Result<u32, TableError> {
        let is_valid = |name: &String| {
            let is_reserved = |c: char| c.is_whitespace() || c.is_control() || "/:".contains(c);
            (1..=INTERFACE_BYTES_MAX).contains(&name.len()) && !name.contains(is_reserved)
        };
        if !interface.as_ref().is_none_or(is_valid) {
            return Err(TableError::InterfaceName);
        }
        if self.find(address.ip()).is_some() {
            return Err(TableError::Exists(address.ip()));
        }
        let server_id =
            FIRST_SERVER_ID.checked_add(self.added).filter(|_| self.entries.len() < ADDRESSES_MAX);
        let server_id = server_id.ok_or(TableError::Full)?;
        self.added += 1;
        self.entries.push(Entry {
            address,
            interface,
            server_id,
            node: None,
            generation: 0,
            is_served: false,
            is_removed: false,
            checks: BTreeMap::new(),
        });
        Ok(server_id)
    }

    /// Begins to remove an address, and returns its server id. One that was never assigned has no clients, and
    /// is deleted at once.
    pub fn remove(&mut self, ip: IpAddr) -> Result<u32, TableError> {
        let entry = self.entries.iter_mut().find(|entry| entry.address.ip() == ip);
        let entry = entry.ok_or(TableError::NotFound(ip))?;
        let server_id = entry.server_id;
        if entry.generation == 0 {
            self.delete(server_id);
        } else if !entry.is_removed {
            entry.is_removed = true;
            entry.give_to(entry.node);
        }
        Ok(server_id)
    }

    /// Deletes the entry of this NFS server.
    pub fn delete(&mut self, server_id: u32) {
        self.entries.retain(|entry| entry.server_id != server_id);
    }

    /// Begins a new generation for `node`, if the address is assigned to it.
    pub fn claim(&mut self, server_id: u32, node: u32) -> Option<Entry> {
        let entry = self.entry_mut(server_id).filter(|entry| entry.node == Some(node))?;
        entry.give_to(Some(node));
        Some(entry.clone())
    }

    /// Moves addresses off nodes that are down, cannot hold them or are isolated, each to the node with the fewest.
    /// Once all are served, moves one address to even out the load.
    pub fn assign(&mut self, nodes: &NodeView) {
        for at in 0..self.entries.len() {
            self.entries[at].checks.retain(|node, _| nodes.members.contains(node));
            let entry = &self.entries[at];
            let can_stay = entry.node.is_some_and(|node| nodes.up.contains(&node) && entry.fits(node));
            let is_isolated = |node: Option<u32>| {
                node.is_some_and(|node| nodes.isolated.contains(&(entry.server_id, node)))
            };
            if (can_stay && !is_isolated(entry.node)) || entry.is_held_back(&nodes.up) {
                continue;
            }
            let target = self.best_node(entry, &nodes.up, nodes);
            if target != entry.node && !(can_stay && is_isolated(target)) {
                self.entries[at].give_to(target);
            }
        }
        if self.entries.iter().any(|entry| entry.node.is_some() && !entry.is_served) {
            return;
        }
        let gain = |(at, entry): (usize, &Entry)| {
            let target = self.best_node(entry, &nodes.settled, nodes);
            let target = target.filter(|node| nodes.faults(entry, *node) == (false, false))?;
            Some((self.load(entry.node?).saturating_sub(self.load(target)), at, target))
        };
        if let Some((2.., at, target)) = self.entries.iter().enumerate().filter_map(gain).max() {
            self.entries[at].give_to(Some(target));
        }
    }

    /// The least loaded of the nodes with the best network.
    fn best_node(&self, entry: &Entry, among: &BTreeSet<u32>, nodes: &NodeView) -> Option<u32> {
        let fitting = among.iter().copied().filter(|node| entry.fits(*node));
        fitting.min_by_key(|node| (nodes.faults(entry, *node), self.load(*node)))
    }

    fn load(&self, node: u32) -> usize {
        self.entries.iter().filter(|entry| entry.node == Some(node)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control::snapshot;

    /// `count` addresses that nodes 1 to 3 can hold.
    fn table(count: usize) -> AddressTable {
        let mut table = AddressTable::default();
        for host in 1..=count {
            let id = table.add(format!("192.0.2.{host}/24").parse().unwrap(), None).unwrap();
            table.entry_mut(id).unwrap().checks = (1..=3).map(|node| (node, None)).collect();
        }
        table
    }

    /// Assigns and serves until nothing moves, and returns each address's node, or 0.
    fn settle(table: &mut AddressTable, up: &[u32], settled: &[u32]) -> Vec<u32> {
        let (up, settled) = (up.iter().copied().collect(), settled.iter().copied().collect());
        settle_with(table, &NodeView { members: (1..=3).collect(), up, settled, ..NodeView::default() })
    }

    fn settle_with(table: &mut AddressTable, nodes: &NodeView) -> Vec<u32> {
        for _ in 0..=2 * table.entries.len() {
            table.assign(nodes);
            table.entries.iter_mut().for_each(|entry| entry.is_served = entry.node.is_some());
        }
        let before = table.clone();
        table.assign(nodes);
        assert_eq!(*table, before, "the assignment is stable");
        table.entries.iter().map(|entry| entry.node.unwrap_or(0)).collect()
    }

    #[test]
    fn addresses_are_spread_and_only_as_many_move_as_must() {
        let mut table = table(6);
        assert_eq!(settle(&mut table, &[1, 2, 3], &[]), [1, 2, 3, 1, 2, 3]);
        assert_eq!(settle(&mut table, &[2, 3], &[2, 3]), [2, 2, 3, 3, 2, 3]);
        assert_eq!(
            table.entries.iter().map(|entry| entry.generation).collect::<Vec<_>>(),
            [2, 1, 1, 2, 1, 1]
        );
        assert_eq!(
            settle(&mut table, &[1, 2, 3], &[2, 3]),
            [2, 2, 3, 3, 2, 3],
            "node 1 has only just returned"
        );
        assert_eq!(settle(&mut table, &[1, 2, 3], &[1, 2, 3]), [2, 2, 3, 3, 1, 1]);
    }

    #[test]
    fn an_address_leaves_a_node_that_cannot_hold_it() {
        let mut table = table(1);
        for (node, next) in [(1, 2), (2, 3), (3, 0)] {
            assert_eq!(settle(&mut table, &[1, 2, 3], &[1, 2, 3]), [node]);
            table.entries[0].checks.insert(node, Some(Problem::Down));
            assert_eq!(settle(&mut table, &[1, 2, 3], &[1, 2, 3]), [next]);
            assert_eq!(table.claim(FIRST_SERVER_ID, node), None);
        }
        table.remove("192.0.2.1".parse().unwrap()).unwrap();
        assert_eq!(settle(&mut table, &[1, 2, 3], &[]), [1], "its clients are still to be ended");
    }

    #[test]
    fn an_address_leaves_an_isolated_node_only_for_a_better_one() {
        let mut table = table(3);
        let mut place = |isolated: &[u32], held_down: &[u32]| {
            let pairs = |nodes: &[u32]| -> BTreeSet<(u32, u32)> {
                nodes.iter().flat_map(|&node| (0..3).map(move |at| (FIRST_SERVER_ID + at, node))).collect()
            };
            let all: BTreeSet<u32> = (1..=3).collect();
            let (members, up, settled) = (all.clone(), all.clone(), all);
            let (isolated, held_down) = (pairs(isolated), pairs(held_down));
            settle_with(&mut table, &NodeView { members, up, settled, isolated, held_down })
        };
        assert_eq!(place(&[], &[]), [1, 2, 3]);
        assert_eq!(place(&[1], &[1]), [2, 2, 3]);
        assert_eq!(place(&[], &[1]), [2, 2, 3], "node 1 has only just recovered");
        assert_eq!(place(&[1, 2, 3], &[1, 2, 3]), [2, 2, 3]);
        assert_eq!(place(&[], &[]), [2, 1, 3]);
    }

    #[test]
    fn a_new_address_is_not_assigned_while_it_may_be_a_nodes_own() {
        let mut table = table(1);
        table.entries[0].checks.remove(&3);
        assert_eq!(settle(&mut table, &[1, 2, 3], &[1, 2, 3]), [0]);
        table.entries[0].checks.insert(3, Some(Problem::InUse));
        assert_eq!(settle(&mut table, &[1, 2, 3], &[1, 2, 3]), [0]);
    }

    #[test]
    fn bad_additions_are_refused_and_server_ids_are_not_reused() {
        let mut table = table(ADDRESSES_MAX);
        let (first, other): (Cidr, Cidr) =
            ("192.0.2.1/25".parse().unwrap(), "2001:db8::1/64".parse().unwrap());
        assert_eq!(table.add(first, None), Err(TableError::Exists(first.ip())));
        assert_eq!(table.add(other, None), Err(TableError::Full));
        assert_eq!(table.remove(other.ip()), Err(TableError::NotFound(other.ip())));
        table.remove(first.ip()).unwrap();
        for name in ["", "a b", "eth0:1", "sixteen-bytes-xx"] {
            assert_eq!(table.add(first, Some(name.to_owned())), Err(TableError::InterfaceName));
        }
        assert_eq!(table.add(first, None), Ok(FIRST_SERVER_ID + ADDRESSES_MAX as u32));
    }

    #[test]
    fn the_stored_bytes_are_frozen() {
        let mut table = table(1);
        settle(&mut table, &[2, 3], &[]);
        table.entries[0].interface = Some("eth0".to_owned());
        assert_eq!(snapshot::encode(&Problem::CutOff)[..], [1, 7]);
        table.entries[0].checks.insert(3, Some(Problem::Failed));
        let bytes = b"\x01\x01\x01\0\xc0\0\x02\x01\x18\x01\x04eth0\x80\x80\x04\x01\x02\x01\x01\0\x03\x01\0\x02\0\x03\x01\x06";
        assert_eq!(snapshot::encode(&table), &bytes[..]);
        assert_eq!(snapshot::decode(bytes), Ok(table));
    }
}
