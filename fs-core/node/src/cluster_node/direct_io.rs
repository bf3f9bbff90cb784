//! This node's part in direct I/O: its drives, its clock and the cluster's key for grants.

use super::ClusterNode;
use control::documents::Documents;
use control::node_keys::{self, NodeKeys};
use control::topology::node_of_drive;
use data::PeerFuture;
use direct::{GrantKey, Host, Target};
use drive::DriveRequest;
use env::Clock;
use parking_lot::Mutex;
use std::sync::Arc;
use types::{DriveId, Feature};

/// Without [`Feature::NodeKeyRotation`], the key for grants is derived from the authority's with this label.
const KEY_LABEL: &str = "plexus direct I/O grants 1";

struct NodeHost {
    node: Arc<ClusterNode>,
    is_enabled: Option<bool>,
    /// With the version of the document that it is from.
    key: Mutex<Option<(u64, Arc<GrantKey>)>>,
}

impl ClusterNode {
    /// This node as direct I/O sees it. `is_enabled` is the administrator's choice, if there is one. A node that grants
    /// nothing still honours other nodes' grants.
    pub fn direct_host(self: &Arc<Self>, is_enabled: Option<bool>) -> Arc<dyn Host> {
        Arc::new(NodeHost { node: self.clone(), is_enabled, key: Mutex::default() })
    }
}

impl Host for NodeHost {
    fn is_offered(&self) -> bool {
        let by_default = || {
            self.node.supports(Feature::DirectIoByDefault) && self.node.topology().members().nth(1).is_some()
        };
        self.node.supports(Feature::DirectIo)
            && !self.node.is_standalone()
            && self.is_enabled.unwrap_or_else(by_default)
    }

    fn key(&self) -> Option<Arc<GrantKey>> {
        let version = self.node.get(node_keys::DOCUMENT).map_or(0, |document| document.version);
        let mut cached = self.key.lock();
        if cached.as_ref().is_none_or(|(known, _)| *known != version) {
            let secret = match version {
                0 => self.node.authority().ok()?.derive_secret(KEY_LABEL),
                _ => self.node.read::<NodeKeys>(node_keys::DOCUMENT).ok()?.1.grant_secret,
            };
            *cached = Some((version, Arc::new(GrantKey::new(&secret))));
        }
        cached.as_ref().map(|(_, key)| key.clone())
    }

    fn now(&self) -> i64 {
        self.node.clock().now().seconds
    }

    fn locate(&self, drive: DriveId) -> Option<Target> {
        let node = Some(node_of_drive(drive)).filter(|node| self.node.is_up(*node))?;
        Some(Target { drive, node, address: self.node.topology().node(node)?.address })
    }

    fn call(&self, drive: DriveId, request: DriveRequest) -> Option<PeerFuture> {
        Some(self.node.local.drive(drive)?.peer.call(request))
    }
}
