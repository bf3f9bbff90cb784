//! The CREATE requests that return an open that exists: the reconnect of a durable handle (MS-SMB2 3.3.5.9.7,
//! 3.3.5.9.12) and the replay of a CREATE (3.3.5.9.10). Also the control that makes a handle resilient.

use super::opening::durability;
use crate::call::{Call, Created, Reply};
use crate::continuity::{Origin, Survival};
use crate::durable::{self, DEFAULT_TIMEOUT, TIMEOUT_MAX};
use crate::leases::{oplock_caching, oplock_level};
use crate::open::Open;
use crate::status::{is_repeated, status};
use crate::tree::Handle;
use crate::{path, persistent};
use smb_wire::continuity::{Granted, Reconnect, Wishes, level, resiliency_timeout, set_oplock_level};
use smb_wire::negotiate::Dialect;
use smb_wire::reply::{self, CreateAction, CreateContext};
use smb_wire::request::{Create, HandleId};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use std::time::Duration;
use vfs::{CacheKey, HandleOp};

pub(super) async fn reconnect(
    call: &Call<'_>,
    request: &Create,
    wishes: &Wishes,
    wanted: Reconnect,
) -> SmbResult<Reply> {
    const UNKNOWN: Status = Status::OBJECT_NAME_NOT_FOUND;
    persistent::restored(call).await?;
    let open =
        call.server.durables.table.lock().by_id.get(&wanted.handle.persistent).cloned().ok_or(UNKNOWN)?;
    let origin = open.continuity.origin().ok_or(UNKNOWN)?;
    if wanted.create_guid.is_some_and(|guid| origin.create_guid.unwrap_or(0) != guid)
        || origin.share != call.tree.disk()?.share.name
        || lease_key(origin) != asked_key(call, wishes)
    {
        return Err(UNKNOWN);
    }
    if !is_own(call, &open, origin) {
        return Err(Status::ACCESS_DENIED);
    }
    // A client that names no previous session may be back before its old connection is known to be dead.
    if matches!(open.continuity.survival(), Some(Survival::Persistent(_)))
        && origin.client_guid == call.connection.client_guid()
        && let Some(former) = open.continuity.session().filter(|former| former.id != call.session.id)
    {
        former.disconnect(call.server).await;
    }
    if open.continuity.state.lock().expires.is_none() {
        return Err(UNKNOWN);
    }
    if let Err(error) = open.apply(call.vfs, HandleOp::Query).await {
        return Err(Some(status(error)).filter(is_repeated).unwrap_or(UNKNOWN));
    }
    if wishes.lease.is_some()
        && !is_named(&open, &request.path)
        && !Box::pin(path::leads_to(call, request, open.of_file().entry())).await?
    {
        return Err(Status::INVALID_PARAMETER);
    }
    attach(call, &open, origin).await?;
    answer(call, &open, origin, None).await
}

/// Whether the request's user has made the open, and not an earlier user of that name.
fn is_own(call: &Call<'_>, open: &Open, origin: &Origin) -> bool {
    let uids = [open.ctx.cred.uid, call.ctx.cred.uid];
    // An administrator's request with backup intent runs as root.
    origin.user == call.session.user
        && (uids[0] == uids[1] || (uids.contains(&0) && crate::privileges::is_member(&call.ctx.cred)))
}

/// Whether a path, without its stream, is that of the open.
fn is_named(open: &Open, path: &str) -> bool {
    let own = open.of_file().entry().map(|entry| path::spelled(&entry)).unwrap_or_default();
    path::names_file(path, &own)
}

fn lease_key(origin: &Origin) -> Option<CacheKey> {
    origin.lease.as_ref().map(|lease| lease.key).filter(|key| !key.is_oplock())
}

fn asked_key(call: &Call<'_>, wishes: &Wishes) -> Option<CacheKey> {
    wishes.lease.map(|lease| CacheKey::Lease { client: call.connection.client_guid(), key: lease.key })
}

/// Gives an open that waits for its client to the tree of the request.
async fn attach(call: &Call<'_>, open: &Arc<Open>, origin: &Origin) -> SmbResult<()> {
    let disk = call.tree.disk()?;
    // The share may have been changed while the client was away.
    let is_inside = |entry: vfs::EntryPath| entry.dir == disk.root || entry.ancestors.contains(&disk.root);
    let may_write = !disk.share.read_only || open.access & !crate::attrs::READ_ONLY_ACCESS == 0;
    if !may_write
        || !open.of_file().entry().map_or(open.of_file().file == disk.root, is_inside)
        || !call.server.durables.claim(open)
    {
        return Err(Status::OBJECT_NAME_NOT_FOUND);
    }
    {
        let mut state = open.continuity.state.lock();
        (state.session, state.channel_sequence) =
            (Arc::downgrade(call.session), call.head.channel_sequence());
    }
    let added = call.tree.add(origin.id, Handle::File(open.clone()));
    if added.is_err() && !call.server.durables.preserve(open) {
        durable::close(call.server, open).await;
    }
    added.map(drop)
}

pub(super) async fn replay(call: &Call<'_>, wishes: &Wishes, open: &Arc<Open>) -> SmbResult<Reply> {
    let origin = open.continuity.origin().ok_or(Status::FILE_NOT_AVAILABLE)?;
    if !is_own(call, open, origin)
        || origin.share != call.tree.disk()?.share.name
        || wishes.lease.is_some() && lease_key(origin) != asked_key(call, wishes)
    {
        return Err(Status::ACCESS_DENIED);
    }
    if call.tree.handle(HandleId { persistent: origin.id, volatile: origin.id }).is_err() {
        attach(call, open, origin).await.map_err(|_| Status::DUPLICATE_OBJECTID)?;
    }
    answer(call, open, origin, Some(wishes)).await
}

/// `replayed` has the wishes of a replay.
async fn answer(
    call: &Call<'_>,
    open: &Open,
    origin: &Origin,
    replayed: Option<&Wishes>,
) -> SmbResult<Reply> {
    let info = open.current_info(call).await?;
    let (mut order, mut granted, mut contexts) = (None, level::NONE, Vec::new());
    let mut confirms = replayed;
    if let Some(lease) = &origin.lease {
        order = Some(lease.order.clone().read_owned().await);
        let state = lease.state();
        let (level, context) = lease.describe(state);
        contexts.extend(context.map(Granted::Lease));
        granted = level;
        // A replay is told no more than it asks for.
        if let Some(wishes) = replayed.filter(|_| lease.key.is_oplock()) {
            granted = oplock_level(oplock_caching(wishes.oplock_level).and(state.caching));
            confirms = confirms.filter(|_| granted == level);
        }
        // A break that found no connection is sent now.
        lease.changed.notify_waiters();
    }
    contexts.extend(confirms.and_then(|wishes| durability(open, wishes)));
    let contexts: Vec<CreateContext> = contexts.into_iter().map(CreateContext::Continuity).collect();
    let id = HandleId { persistent: origin.id, volatile: origin.id };
    let mut body =
        reply::create(replayed.map_or(CreateAction::Opened, |_| origin.action), &info, id, &contexts);
    set_oplock_level(&mut body, granted);
    Ok(Reply { order, ..Reply::ok(body).creating(Created::Handle(id)) })
}

/// FSCTL_LMR_REQUEST_RESILIENCY (MS-SMB2 3.3.5.15.9).
pub(super) fn make_resilient(call: &Call<'_>, id: HandleId, input: &[u8]) -> SmbResult<Vec<u8>> {
    let (Handle::File(open), true) = (call.tree.handle(id)?, call.connection.dialect() > Dialect::Smb202)
    else {
        return Err(Status::INVALID_DEVICE_REQUEST);
    };
    let timeout = match Duration::from_millis(resiliency_timeout(input)?.into()) {
        Duration::ZERO => DEFAULT_TIMEOUT,
        timeout if timeout > TIMEOUT_MAX => return Err(Status::INVALID_PARAMETER),
        timeout => timeout,
    };
    let mut table = call.server.durables.table.lock();
    let mut state = open.continuity.state.lock();
    if !state.has_ended && !matches!(state.survival, Some((Survival::Persistent(_), _))) {
        state.survival = Some((Survival::Resilient, timeout));
        table.by_id.insert(id.persistent, open.clone());
    }
    Ok(Vec::new())
}
