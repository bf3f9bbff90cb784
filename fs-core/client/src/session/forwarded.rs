//! Opens that the owner of a directory has forwarded to the owner of the file.
//!
//! That owner may have been replaced before the reply arrived, and the session may have recovered at its successor
//! without the open. So the session asks the file's owner before it records the open, and opens the file again if
//! necessary. The caller has not used the first open, so nothing is lost with it.
//!
//! A mount asks once for each connection: an owner that still has one open also has the later opens of that tenure.

use super::{Backoff, Shared};
use crate::connection::Address;
use crate::links::{RecoveryGuard, To};
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::{Answer, Call};
use tokio::time::Instant;
use types::{Cred, FileId, FsError};
use vfs::*;

/// Sends an open. The guard is for the owner that has it.
pub(super) async fn open(shared: &Shared, ctx: &Ctx, request: Open) -> FsResult<(OpenReply, RecoveryGuard)> {
    let Open { access, deny, reclaim, for_execution, .. } = request;
    let (Reply::Open(reply), guard) = shared.change(ctx, request.into()).await? else {
        return Err(FsError::Io);
    };
    let (delegated, replied) = (guard.delegated, Instant::now());
    if let Some(mut guard) = confirm(shared, ctx.client, (reply.attr.file, reply.open), guard).await? {
        // The tenure that has the open has also granted the delegation.
        guard.delegated = delegated;
        // The lease ran on while the file's owner was out of reach. Once it has ended, the delegation is returned too.
        let trust = reply.trust.saturating_sub(replied.elapsed());
        return Ok((OpenReply { trust, ..reply }, guard));
    }
    let target = OpenTarget::File(reply.attr.file);
    let again = Open { target, access, deny, create: None, truncate: false, reclaim, for_execution };
    match Box::pin(shared.ask(&reopening(shared, ctx), again.into())).await? {
        (Reply::Open(again), guard) => {
            Ok((OpenReply { created: reply.created, dir: reply.dir, ..again }, guard))
        }
        _ => Err(FsError::Io),
    }
}

/// Like [`open`], for a handle.
pub(crate) async fn open_handle(
    shared: &Shared,
    ctx: &Ctx,
    request: OpenHandle,
) -> FsResult<(OpenHandleReply, RecoveryGuard)> {
    let (Reply::OpenHandle(reply), guard) = shared.change(ctx, request.clone().into()).await? else {
        return Err(FsError::Io);
    };
    let HandleTarget::New { entry, .. } = request.target else { return Ok((reply, guard)) };
    if let Some(guard) = confirm(shared, ctx.client, (reply.attr.file, reply.open), guard).await? {
        return Ok((reply, guard));
    }
    let target = HandleTarget::Existing { file: reply.attr.file, entry: Some(entry), for_execution: false };
    match Box::pin(shared.change(&reopening(shared, ctx), OpenHandle { target, ..request }.into())).await? {
        (Reply::OpenHandle(again), guard) => Ok((again, guard)),
        _ => Err(FsError::Io),
    }
}

/// Access was checked at the first open. A mount with a token is exempt from the check only while it restores.
fn reopening(shared: &Shared, ctx: &Ctx) -> Ctx {
    Ctx {
        client: ctx.client,
        restores: matches!(shared.address, Address::Token(_)),
        ..Ctx::new(Cred::root())
    }
}

/// Exchanges the guard of a reply for one of the file's owner. Returns `None` if that owner does not have the open.
async fn confirm(
    shared: &Shared,
    client: ClientId,
    (file, open): (FileId, OpenId),
    guard: RecoveryGuard,
) -> FsResult<Option<RecoveryGuard>> {
    if shared.links.owner_of(To::File(file)) == Some(guard.owner) {
        return Ok(Some(guard));
    }
    drop(guard);
    // The call also ties a head's client to its session, and a mount with a token sees encrypted IDs.
    let asks_once = shared.head.is_none()
        && client == shared.options.client()
        && !matches!(shared.address, Address::Token(_));
    let mut pauses = Backoff::new();
    loop {
        let (owner, guard) = shared.links.enter(To::File(file)).await?;
        let confirmed = *owner.link.confirmed_open.lock();
        if asks_once && confirmed.is_some_and(|earlier| open.follows(earlier)) {
            return Ok(Some(guard));
        }
        match owner.member.call(Call::HasOpen { client, file, open }, Bytes::new(), None).await {
            Ok((Answer::IsOurs(has_it), _)) => {
                *owner.link.confirmed_open.lock() = (asks_once && has_it).then_some(open);
                return Ok(has_it.then_some(guard));
            }
            Err(FabricError::Closed | FabricError::TimedOut | FabricError::Busy) => drop(guard),
            _ => return Err(FsError::Io),
        }
        pauses.pause().await;
    }
}
