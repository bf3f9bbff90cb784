//! The cluster's drives as one owner reaches them.

use super::ClusterNode;
use control::topology::node_of_drive;
use data::{ChunkPeer, PeerFuture, RemoteDrive};
use drive::{DriveError, DriveReply, DriveRequest, Writer};
use env::SpawnOn;
use std::sync::Arc;
use tokio::sync::OnceCell;
use types::DriveId;

/// A drive of any node. Earlier owners are fenced on it before its first change, and it fails at once while its
/// node is down.
#[derive(Clone)]
pub(super) struct OwnerDrive(Arc<Inner>);

struct Inner {
    node: Arc<ClusterNode>,
    id: DriveId,
    /// `None` for a drive of this node.
    remote: Option<RemoteDrive>,
    writer: Writer,
    fenced: OnceCell<()>,
}

impl OwnerDrive {
    pub(super) fn new(node: Arc<ClusterNode>, id: DriveId, writer: Writer) -> OwnerDrive {
        let address = node.address_of(node_of_drive(id)).filter(|_| node_of_drive(id) != node.id);
        let remote = address.map(|address| RemoteDrive::new(address, &node.cluster(), id));
        OwnerDrive(Arc::new(Inner { node, id, remote, writer, fenced: OnceCell::new() }))
    }
}

impl Inner {
    async fn send(&self, request: DriveRequest) -> Result<DriveReply, DriveError> {
        if let Some(remote) = &self.remote {
            return remote.call(request).await;
        }
        let peer = self.node.local.peer(self.id).ok_or(DriveError::Closed)?;
        // The chunk store outlives the tenure, whose runtime may end in the middle of a request.
        let call = self.node.runtime.spawn_boxed(async move { peer.call(request).await });
        call.await.unwrap_or(Err(DriveError::Closed))
    }
}

impl ChunkPeer for OwnerDrive {
    fn call(&self, request: DriveRequest) -> PeerFuture {
        let inner = self.0.clone();
        Box::pin(async move {
            if !inner.node.is_up(node_of_drive(inner.id)) {
                return Err(DriveError::Closed);
            }
            // The fence is a write, for which a hung drive must not hold up the others' statistics.
            if !matches!(request, DriveRequest::Write(_) | DriveRequest::Free { .. }) {
                return inner.send(request).await;
            }
            if matches!(request, DriveRequest::Free { .. }) && inner.node.has_unconfirmed_recovery() {
                return Err(DriveError::Invalid(
                    "nothing is freed until `plexus cluster recover --confirm`".into(),
                ));
            }
            let fence = || async { inner.send(DriveRequest::Fence { writer: inner.writer }).await.map(drop) };
            inner.fenced.get_or_try_init(fence).await?;
            inner.send(request).await
        })
    }
}
