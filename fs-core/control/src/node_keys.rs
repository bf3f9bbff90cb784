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

/// The name of the document with the [`TrustAnchors`].
pub const ANCHORS_DOCUMENT: &str = "trust-anchors";
/// As many as fit into a document, with a margin. A client that has missed more revocations needs a new token.
const ANCHORS_MAX: usize = 6000;

/// The private keys of the cluster's [`fabric::Anchor`]s.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TrustAnchors {
    /// The SHA-256 of the secret of I/O grants when the newest key was made. Each revocation replaces that secret.
    pub made_after: [u8; 32],
    /// The Ed25519 seeds by generation.
    pub seeds: BTreeMap<u32, [u8; 32]>,
}

impl TrustAnchors {
    /// Those of a cluster that has revoked no key, and so needs none.
    pub fn initial(keys: &NodeKeys) -> TrustAnchors {
        TrustAnchors { made_after: crate::tokens::hash(&keys.grant_secret), seeds: BTreeMap::new() }
    }

    /// Adds a key if one of `keys` has been revoked since the newest was made. Returns whether it has.
    pub fn renew(&mut self, keys: &NodeKeys, seed: impl FnOnce() -> [u8; 32]) -> bool {
        let current = crate::tokens::hash(&keys.grant_secret);
        if self.made_after == current {
            return false;
        }
        self.push(seed());
        self.made_after = current;
        true
    }

    /// Adds a key as the newest.
    pub fn push(&mut self, seed: [u8; 32]) {
        let generation = self.seeds.keys().next_back().map_or(1, |newest| newest.saturating_add(1));
        self.seeds.insert(generation, seed);
        if self.seeds.len() > ANCHORS_MAX {
            self.seeds.pop_first();
        }
    }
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
    fn each_revocation_adds_one_anchor() {
        let mut keys = NodeKeys::default();
        let mut anchors = TrustAnchors::initial(&keys);
        assert!(!anchors.renew(&keys, || [6; 32]));
        keys.grant_secret = [8; 32];
        assert!(anchors.renew(&keys, || [7; 32]) && !anchors.renew(&keys, || [6; 32]));
        let frozen = [&[1][..], &crate::tokens::hash(&[8; 32]), &[1, 1], &[7; 32]].concat();
        assert_eq!(crate::snapshot::encode(&anchors), frozen);

        anchors.seeds = (1_000_000..).take(ANCHORS_MAX).map(|generation| (generation, [7; 32])).collect();
        assert!(anchors.renew(&NodeKeys::default(), || [6; 32]));
        assert_eq!(anchors.seeds.len(), ANCHORS_MAX);
        assert!(crate::snapshot::check_size(&crate::snapshot::encode(&anchors)).is_ok());
    }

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
