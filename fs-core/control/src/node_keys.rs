//! The document `node-keys`: the public keys with which nodes may connect, and the secret of I/O grants.
//!
//! The authority's key and a node's own key are on its drives, so that the node survives the loss of its system
//! disk. This list makes the first insufficient, and lets the second be revoked.
//! Format: docs/formats/cluster.md.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::DriveId;

/// The document's name. It exists from cluster version 6 on.
pub const DOCUMENT: &str = "node-keys";

/// The document.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct NodeKeys {
    /// The nodes up to this id are older than the list. Each is admitted with any key until it has an entry.
    pub older_nodes: u32,
    /// The entries by node id.
    pub nodes: BTreeMap<u32, NodeKey>,
    /// Signs the grants of direct I/O. It is replaced whenever a key is revoked.
    pub grant_secret: [u8; 32],
}

/// The entry of one node.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeKey {
    /// The SHA-256 of its public key; of two while it changes the key.
    pub fingerprints: BTreeSet<[u8; 32]>,
    /// The drives that may hold the private key.
    pub drives: BTreeSet<DriveId>,
}

impl NodeKeys {
    /// Whether `node` may connect with this key.
    pub fn accepts(&self, node: u32, fingerprint: &[u8; 32]) -> bool {
        match self.nodes.get(&node) {
            Some(entry) => entry.fingerprints.contains(fingerprint),
            None => (1..=self.older_nodes).contains(&node),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen_and_only_older_nodes_need_no_entry() {
        let entry = NodeKey { fingerprints: [[7; 32]].into(), drives: [DriveId(100)].into() };
        let keys = NodeKeys { older_nodes: 2, nodes: [(1, entry)].into(), grant_secret: [8; 32] };
        assert_eq!(
            crate::snapshot::encode(&keys),
            [&[1, 2, 1, 1, 1][..], &[7; 32], &[1, 100], &[8; 32]].concat()
        );
        assert!(keys.accepts(1, &[7; 32]));
        assert_eq!([0, 1, 2, 3].map(|node| keys.accepts(node, &[9; 32])), [false, false, true, false]);
    }
}
