//! The cluster's drives as one owner reaches them.

use super::{ClusterNode, group_reports, groups};
use control::owners::GROUPS_DOCUMENT;
use control::topology::node_of_drive;
use data::{ChunkPeer, PeerFuture, RemoteDrive};
use drive::{DriveError, DriveReply, DriveRequest, Writer};
use env::SpawnOn;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use types::DriveId;

const LIVENESS_INTERVAL: Duration = Duration::from_millis(50);
/// In a large cluster, an owner that has not used a drive for so long disconnects, and takes the first owner's statistics.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// A drive of any node. Earlier owners are fenced on it before its first change, and it fails at once while its
/// node is down.
#[derive(Clone)]
pub(super) struct OwnerDrive(Arc<Inner>);

/// Writer ids with their epochs.
type Fences = Vec<(u64, u64)>;

struct Inner {
    node: Arc<ClusterNode>,
    id: DriveId,
    /// The connection to a drive of another node.
    remote: parking_lot::Mutex<Option<RemoteDrive>>,
    /// The last request other than for statistics.
    used: parking_lot::Mutex<Instant>,
    writer: Writer,
    /// The version of the group table whose fences the drive has, and those fences.
    fenced: Mutex<(Option<u64>, Fences)>,
}

impl OwnerDrive {
    pub(super) fn new(node: Arc<ClusterNode>, id: DriveId, writer: Writer) -> OwnerDrive {
        let (remote, used) = (parking_lot::Mutex::default(), parking_lot::Mutex::new(Instant::now()));
        OwnerDrive(Arc::new(Inner { node, id, remote, used, writer, fenced: Mutex::default() }))
    }
}

impl Inner {
    /// Fences the former owners of all groups. One of another group may have had these slots, or may take this
    /// owner's chunks for strays under its old map.
    async fn fence(&self) -> Result<(), DriveError> {
        let mut fenced = self.fenced.lock().await;
        let version = Some(groups::version_of(&self.node, GROUPS_DOCUMENT));
        if fenced.0 == version {
            return Ok(());
        }
        // The attempt that this one has waited for may have run into a timeout.
        if !self.node.is_up(node_of_drive(self.id)) {
            return Err(DriveError::Closed);
        }
        let mut sending = vec![self.send(DriveRequest::Fence { writer: self.writer })];
        let fences = self.node.group_table().map(|table| table.fences()).unwrap_or_default();
        for &(id, epoch) in &fences {
            if id != self.writer.id && !fenced.1.contains(&(id, epoch)) {
                sending.push(self.send(DriveRequest::Fence { writer: Writer { id, epoch } }));
            }
        }
        for (at, sent) in join_all(sending).await.into_iter().enumerate() {
            // Another group may have a later owner than this node knows of.
            if at == 0 || !matches!(sent, Err(DriveError::Fenced { .. })) {
                sent?;
            }
        }
        *fenced = (version, fences);
        Ok(())
    }

    /// Whether this owner leaves it to the first to keep in touch with all drives.
    fn is_one_of_many(&self) -> bool {
        self.writer.id > 1 && groups::is_large(&self.node.topology())
    }

    /// `None` if the node is unknown.
    fn call_remote(&self, request: DriveRequest) -> Option<PeerFuture> {
        let (host, mut remote) = (node_of_drive(self.id), self.remote.lock());
        if remote.is_none() {
            *remote = Some(RemoteDrive::new(self.node.address_of(host)?, &self.node.cluster(), self.id));
        }
        Some(remote.as_ref()?.call(request))
    }

    /// A new owner waits for all drives' statistics, and its silent predecessor still counts as up when it asks.
    async fn stat(&self) -> Result<DriveReply, DriveError> {
        let is_idle = self.used.lock().elapsed() >= IDLE_AFTER && self.is_one_of_many();
        if is_idle && let Some(stat) = group_reports::relayed_stat(&self.node, self.id) {
            *self.remote.lock() = None;
            return Ok(DriveReply::Stat(stat));
        }
        let mut asking = Box::pin(self.send(DriveRequest::Stat));
        while self.node.is_up(node_of_drive(self.id)) {
            if let Ok(reply) = tokio::time::timeout(LIVENESS_INTERVAL, &mut asking).await {
                return reply;
            }
        }
        Err(DriveError::Closed)
    }

    async fn send(&self, request: DriveRequest) -> Result<DriveReply, DriveError> {
        if node_of_drive(self.id) != self.node.id {
            return self.call_remote(request).ok_or(DriveError::Closed)?.await;
        }
        let peer = self.node.local.peer(self.id).ok_or(DriveError::Closed)?;
        // The chunk store outlives the tenure, whose runtime may end in the middle of a request.
        let call = self.node.runtime.spawn_boxed(async move { peer.call(request).await });
        call.await.unwrap_or(Err(DriveError::Closed))
    }
}

impl ChunkPeer for OwnerDrive {
    fn is_near(&self) -> bool {
        self.0.node.identity.neighbours().in_zone.contains(&node_of_drive(self.0.id))
    }

    fn call(&self, request: DriveRequest) -> PeerFuture {
        let inner = self.0.clone();
        Box::pin(async move {
            if !inner.node.is_up(node_of_drive(inner.id)) {
                return Err(DriveError::Closed);
            }
            if matches!(request, DriveRequest::Fence { writer } if writer == inner.writer) {
                if inner.is_one_of_many() {
                    // The other groups are fenced before the first change.
                    return inner.send(request).await;
                }
                return inner.fence().await.map(|()| DriveReply::Done);
            }
            if matches!(request, DriveRequest::Stat) {
                return inner.stat().await;
            }
            *inner.used.lock() = Instant::now();
            // The fence is a write, for which a hung drive must not hold up the others' statistics.
            if !matches!(request, DriveRequest::Write(_) | DriveRequest::Free { .. }) {
                return inner.send(request).await;
            }
            if matches!(request, DriveRequest::Free { .. }) && inner.node.has_unconfirmed_recovery() {
                return Err(DriveError::Invalid(
                    "nothing is freed until `plexus cluster recover --confirm`".into(),
                ));
            }
            inner.fence().await?;
            inner.send(request).await
        })
    }
}
