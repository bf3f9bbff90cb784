//! The receiving end on the first owner. A sender's key alone decides the filesystem.

use super::tables::ReplicaRow;
use super::transport::{self, Call, OWNER_SERVICE, REVOKED, Reply, Request};
use super::{Site, carried, history};
use admin::ControlError;
use admin::errors::conflict;
use bytes::Bytes;
use fabric::{Access, Handler, Peer, Registration};
use std::sync::Arc;

/// Serves the requests that the nodes pass on.
pub(super) fn serve(site: &Arc<Site>) -> Registration {
    site.local.node.port().register::<Call, Reply, Site>(
        OWNER_SERVICE,
        Access::Nodes,
        site.clone(),
        transport::limits(64),
    )
}

impl Handler<Call, Reply> for Site {
    async fn handle(&self, _: &Peer, call: Call, payload: Bytes) -> (Reply, Bytes) {
        transport::reply(Box::pin(answer(self, call, payload)).await.map_err(|error| error.message))
    }
}

async fn answer(site: &Site, call: Call, payload: Bytes) -> Result<Bytes, ControlError> {
    let _receiving = site.receiving.read().await;
    let found = site.local.replicas.rows().into_iter().find(|row| row.key.is_some() && row.key == call.key);
    let row = found.filter(|row| site.is_read_only(row.fs())).ok_or_else(|| conflict(REVOKED))?;
    match call.request {
        Request::Hello { is_encrypted } => {
            if is_encrypted && !site.is_encrypted(row.fs()).await? {
                return Err(conflict("the source is encrypted, so the replica must be encrypted too"));
            }
        }
        Request::Settings => {
            carried::decode(&payload)?;
            site.local.put_carried(row.fs(), Bytes::copy_from_slice(&payload)).await?;
        }
        Request::Transfer => {
            let now = site.now();
            let locked_until =
                (row.lock_seconds > 0).then_some(now.saturating_add_unsigned(row.lock_seconds));
            let keep = archive::Keep { schedule: Some(history::arrival_mark(now)), locked_until };
            return Ok(site.engine.receive(row.fs(), payload, &keep).await);
        }
    }
    Ok(Bytes::new())
}

/// Stores a replica's row. On return, no request of an earlier token is running.
pub(super) async fn store(site: &Site, row: ReplicaRow) -> Result<(), ControlError> {
    site.local.put_replica(row.fs(), Some(row)).await?;
    drop(site.receiving.write().await);
    Ok(())
}
