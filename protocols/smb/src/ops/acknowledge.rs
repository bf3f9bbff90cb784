//! OPLOCK_BREAK (MS-SMB2 3.3.5.22): a client acknowledges the break of an oplock or a lease.

use crate::breaks::lower;
use crate::call::Reply;
use crate::connection::Connection;
use crate::leases::{Lease, oplock_caching, oplock_level};
use crate::server::Server;
use crate::session::Session;
use crate::tree::Handle;
use smb_wire::continuity::{self, Acknowledgement, level};
use smb_wire::{Header, SmbResult, Status};
use std::sync::Arc;
use vfs::{CacheKey, Caching};

pub(super) async fn acknowledge(
    server: &Server,
    (connection, session): (&Connection, &Session),
    head: &Header,
    request: Acknowledgement,
) -> SmbResult<Reply> {
    match request {
        Acknowledgement::Oplock { handle, level } => {
            let Handle::File(open) = session.tree(head.tree_id)?.handle(handle)? else {
                return Err(Status::INVALID_OPLOCK_PROTOCOL);
            };
            if !matches!(level, level::NONE | level::II) {
                return Err(Status::INVALID_PARAMETER);
            }
            let lease = open.continuity.lease().filter(|lease| lease.key.is_oplock());
            let lease = lease.ok_or(Status::INVALID_OPLOCK_PROTOCOL)?;
            let kept = |to: Caching| Ok(oplock_caching(level).and(to));
            let body = |kept| continuity::oplock_break(handle, oplock_level(kept));
            finish(server, lease, kept, body).await?.ok_or(Status::INVALID_OPLOCK_PROTOCOL)
        }
        Acknowledgement::Lease { key, state } => {
            let lease = server.leases.find(CacheKey::Lease { client: connection.client_guid(), key });
            let lease = lease.ok_or(Status::OBJECT_NAME_NOT_FOUND)?;
            let kept = |to: Caching| {
                let kept = u8::try_from(state).ok().map(Caching).filter(|kept| kept.is_within(to));
                kept.ok_or(Status::REQUEST_NOT_ACCEPTED)
            };
            let body = |kept: Caching| continuity::lease_acknowledged(key, kept.0);
            finish(server, &lease, kept, body).await?.ok_or(Status::UNSUCCESSFUL)
        }
    }
}

/// Ends the break, with what `kept` makes of its target. `None` if there is no break.
async fn finish(
    server: &Server,
    lease: &Arc<Lease>,
    kept: impl FnOnce(Caching) -> SmbResult<Caching>,
    body: impl FnOnce(Caching) -> Vec<u8>,
) -> SmbResult<Option<Reply>> {
    // If Linux may keep its read cache, it acknowledges without waiting for the replies to its writes.
    drop(lease.writes.write().await);
    // The next step of the break follows the reply.
    let order = lease.order.clone().read_owned().await;
    let kept = {
        let mut view = lease.view.lock();
        view.expire();
        let Some(breaking) = view.breaking else { return Ok(None) };
        (view.caching, view.breaking) = (kept(breaking.to)?, None);
        view.caching
    };
    lease.changed.notify_waiters();
    lower(server, lease, kept).await;
    Ok(Some(Reply { order: Some(order), ..Reply::ok(body(kept)) }))
}
