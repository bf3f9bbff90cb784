//! One owner's stripe store over the drives of all nodes.

use crate::cluster_node::owner_drives::OwnerDrive;
use crate::cluster_node::owner_links::until_leased;
use crate::cluster_node::{ClusterNode, NodeError};
use data::{ChunkPeer, PeerFuture, StripeStore, StripeStoreConfig};
use drive::{DriveRequest, Writer};
use metadata::Tenure;
use parking_lot::Mutex;
use placement::ClusterMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use types::DriveId;

type Peers = BTreeMap<DriveId, Arc<dyn ChunkPeer>>;

pub(super) struct Storage {
    node: Arc<ClusterNode>,
    tenure: Tenure,
    pub(super) writer: Writer,
    pub(super) store: StripeStore,
    pub(super) peers: Mutex<Peers>,
    pub(super) map_changed: Notify,
}

impl Storage {
    pub(super) fn open(node: Arc<ClusterNode>, tenure: Tenure, writer: Writer) -> Result<Storage, NodeError> {
        let (store, peers) = match node.drive_manager() {
            Ok(drives) => (drives.store().clone(), Peers::new()),
            Err(_) => open_store(&node, &tenure, writer)?,
        };
        Ok(Storage { node, tenure, writer, store, peers: Mutex::new(peers), map_changed: Notify::new() })
    }

    pub(super) fn adopt(&self, map: &ClusterMap) -> Result<(), NodeError> {
        if self.store.epoch() < map.epoch {
            let mut peers = self.peers.lock();
            *peers = peers_of(&self.node, &self.tenure, map, self.writer, &peers);
            fence(map, &peers, self.writer);
            self.store.update(map.clone(), peers.clone()).map_err(NodeError::failed)?;
            self.map_changed.notify_one();
        }
        Ok(())
    }

    /// Adopts each new cluster map. Ends the tenure if one is unusable.
    pub(super) async fn follow_map(self: Arc<Self>) {
        let mut topology = self.node.watch_topology();
        loop {
            let now = topology.borrow_and_update().clone();
            if let Err(error) = super::layout_of(&now).and_then(|layout| self.adopt(&layout.map)) {
                tracing::error!(%error, "cannot adopt the new cluster map");
                return self.tenure.end();
            }
            // The sender is a part of the node.
            let _ = topology.changed().await;
        }
    }
}

fn open_store(
    node: &Arc<ClusterNode>,
    tenure: &Tenure,
    writer: Writer,
) -> Result<(StripeStore, Peers), NodeError> {
    let map = super::layout_of(&node.topology())?.map.clone();
    let peers = peers_of(node, tenure, &map, writer, &Peers::new());
    fence(&map, &peers, writer);
    let random = node.settings.random.clone();
    let store = StripeStore::open(StripeStoreConfig { map, peers: peers.clone(), writer, random });
    Ok((store.map_err(NodeError::failed)?, peers))
}

/// Does not wait: a drive that misses this is fenced before its first change.
fn fence(map: &ClusterMap, peers: &Peers, writer: Writer) {
    let in_service = map.drives.iter().filter(|drive| drive.state.is_in_service());
    in_service
        .filter_map(|drive| peers.get(&drive.id))
        .for_each(|peer| drop(env::spawn(peer.call(DriveRequest::Fence { writer }))));
}

fn peers_of(
    node: &Arc<ClusterNode>,
    tenure: &Tenure,
    map: &ClusterMap,
    writer: Writer,
    known: &Peers,
) -> Peers {
    let peer = |id: DriveId| -> Arc<dyn ChunkPeer> {
        let new = || LeasedDrive(OwnerDrive::new(node.clone(), id, writer), tenure.clone());
        known.get(&id).cloned().unwrap_or_else(|| Arc::new(new()))
    };
    let in_service = map.drives.iter().filter(|drive| drive.state.is_in_service()).map(|drive| drive.id);
    // Failed drives and spares may have chunks that the others lack.
    let topology = node.topology();
    let in_bays = topology.members().flat_map(|node| topology.drives_of(node.id).unwrap_or_default());
    in_service.chain(in_bays).map(|id| (id, peer(id))).collect()
}

/// Frees chunks only under the lease. A drive that has only had clients' direct writes may not know of a successor.
struct LeasedDrive(OwnerDrive, Tenure);

impl ChunkPeer for LeasedDrive {
    fn is_near(&self) -> bool {
        self.0.is_near()
    }

    fn call(&self, request: DriveRequest) -> PeerFuture {
        if !matches!(request, DriveRequest::Free { .. }) {
            return self.0.call(request);
        }
        let (drive, tenure) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            until_leased(&tenure).await;
            drive.call(request).await
        })
    }
}
