//! Node IDs for files in snapshots. A node ID has 64 bits, and such a file's ID has 96.
//!
//! The node ID is a hash, and this table maps it back for as long as the kernel knows the node. File IDs mean the
//! same in all mounts of a process, so these share the table.
//!
//! `a/.snapshots/NAME/b` and `a/b/.snapshots/NAME` are one directory. The kernel keeps a directory in one place, and
//! would move it away under a program that walks the other path. So a directory has a node for each parent node.

use crate::wire::NodeId;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use types::FileId;

/// A file and, for a directory, the node of its parent.
pub(crate) type Place = (FileId, Option<NodeId>);

struct Nodes {
    /// The place and the kernel's lookup count, by node ID.
    places: BTreeMap<u64, (Place, u64)>,
    by_file: BTreeSet<(FileId, u64)>,
}

static NODES: RwLock<Nodes> = RwLock::new(Nodes { places: BTreeMap::new(), by_file: BTreeSet::new() });

impl Nodes {
    /// The hash or, after a collision, the next free number. Bit 47 stays set, as in [`FileId::number`].
    fn probe(&self, place: Place) -> u64 {
        let of_parent = place.1.map_or(0, |parent| parent.0.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut node = place.0.number() ^ (of_parent & !(1 << 47));
        while self.places.get(&node).is_some_and(|(other, _)| *other != place) {
            node = node.wrapping_add(1 << 48);
        }
        node
    }
}

pub(crate) fn node(place: Place) -> NodeId {
    NodeId(NODES.read().probe(place))
}

/// All nodes under which the kernel knows `file`.
pub(crate) fn nodes(file: FileId) -> Vec<NodeId> {
    let nodes = NODES.read();
    nodes.by_file.range((file, 0)..=(file, u64::MAX)).map(|(_, node)| NodeId(*node)).collect()
}

/// `None` for a node of the mounted filesystem itself.
pub(crate) fn place(node: NodeId) -> Option<Place> {
    NODES.read().places.get(&node.0).map(|(place, _)| *place)
}

/// The node in which a directory of a snapshot was found.
pub(crate) fn parent(node: NodeId) -> Option<NodeId> {
    place(node)?.1
}

/// Records a reply that raises the kernel's lookup count.
pub(crate) fn looked_up(place: Place) {
    let mut nodes = NODES.write();
    let node = nodes.probe(place);
    nodes.places.entry(node).or_insert((place, 0)).1 += 1;
    nodes.by_file.insert((place.0, node));
}

pub(crate) fn forget(node: NodeId, lookups: u64) {
    let Nodes { places, by_file } = &mut *NODES.write();
    if let Some(((file, _), count)) = places.get_mut(&node.0) {
        *count = count.saturating_sub(lookups);
        if *count == 0 {
            by_file.remove(&(*file, node.0));
            places.remove(&node.0);
        }
    }
}
