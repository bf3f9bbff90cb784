//! Node IDs for files in snapshots. A node ID has 64 bits, and such a file's ID has 96.
//!
//! The node ID is [`FileId::number`], a hash, and this table maps it back for as long as the kernel knows the
//! node. File IDs mean the same in all mounts of a process, so these share the table.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};
use types::FileId;

/// The file and the kernel's lookup count, by node ID.
type Nodes = BTreeMap<u64, (FileId, u64)>;

static NODES: RwLock<Nodes> = RwLock::new(BTreeMap::new());

/// The file's hash or, after a collision, the next free number.
fn probe(nodes: &Nodes, file: FileId) -> u64 {
    let mut node = file.number();
    while nodes.get(&node).is_some_and(|(other, _)| *other != file) {
        node = node.wrapping_add(1 << 48);
    }
    node
}

pub(crate) fn node(file: FileId) -> u64 {
    probe(&NODES.read().unwrap_or_else(PoisonError::into_inner), file)
}

/// `None` for the node of a live file.
pub(crate) fn file(node: u64) -> Option<FileId> {
    NODES.read().unwrap_or_else(PoisonError::into_inner).get(&node).map(|(file, _)| *file)
}

/// Records a reply that raises the kernel's lookup count.
pub(crate) fn looked_up(file: FileId) {
    let mut nodes = NODES.write().unwrap_or_else(PoisonError::into_inner);
    let node = probe(&nodes, file);
    nodes.entry(node).or_insert((file, 0)).1 += 1;
}

pub(crate) fn forget(file: FileId, lookups: u64) {
    let mut nodes = NODES.write().unwrap_or_else(PoisonError::into_inner);
    let node = probe(&nodes, file);
    if let Some((_, count)) = nodes.get_mut(&node) {
        *count = count.saturating_sub(lookups);
        if *count == 0 {
            nodes.remove(&node);
        }
    }
}
