//! The part of CREATE that concerns oplocks, leases and durable handles (MS-SMB2 3.3.5.9.6 to 3.3.5.9.13). It runs
//! `create` again for as long as breaks hold the open up; `create` calls back at its two decisive steps.

use super::{RETRY_TIMEOUT, reconnect};
use crate::call::{Call, Reply};
use crate::continuity::{Origin, Survival};
use crate::durable::{self, CreateId, DEFAULT_TIMEOUT, Durables, TIMEOUT_MAX};
use crate::leases::{Lease, oplock_caching};
use crate::open::Open;
use crate::status::handle_status;
use crate::{persistent, privileges};
use parking_lot::Mutex;
use smb_wire::continuity::{Granted, LeaseContext, Wishes, level, set_oplock_level};
use smb_wire::flags::{access, capability, header, option};
use smb_wire::negotiate::Dialect;
use smb_wire::reply::{CreateAction, CreateContext};
use smb_wire::request::{Create, Disposition, HandleId};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::Instant;
use types::{FileKind, FsError};
use vfs::{
    CacheKey, CacheRequest, CacheState, Caching, Ctx, HandleTarget, OpenHandle, OpenHandleReply, OpenIntent,
    StatHandle,
};

/// The pause between attempts. Each attempt also waits for a while in the core, and ends as soon as it can go on.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const ATTRIBUTE_ACCESS: u32 = access::READ_ATTRIBUTES | access::WRITE_ATTRIBUTES | access::SYNCHRONIZE;

/// One attempt at a CREATE.
pub(crate) struct Opening {
    wishes: Wishes,
    has_waited: bool,
    /// Nothing needs the handle after the open, so the core may close it at once.
    is_brief: bool,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    handle: Option<vfs::Handle>,
    lease: Option<(Arc<Lease>, CacheState)>,
    order: Option<OwnedRwLockReadGuard<()>>,
    oplock_level: u8,
    is_released: bool,
}

/// Marks a create GUID as in progress.
struct Reservation<'a>(&'a Durables, CreateId);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let by_create = &mut self.0.table.lock().by_create;
        if matches!(by_create.get(&self.1), Some(None)) {
            by_create.remove(&self.1);
        }
    }
}

pub(super) async fn create(call: &Call<'_>, request: &Create) -> SmbResult<Reply> {
    let wishes = supported(call.connection.dialect(), request.contexts.wishes);
    if let Some(wanted) = wishes.reconnect {
        return reconnect::reconnect(call, request, &wishes, wanted).await;
    }
    privileges::check_desired_access(&call.ctx.cred, request)?;
    let mut _reservation = None;
    if let Some(durable) = wishes.durable_v2.filter(|durable| durable.create_guid != 0) {
        let id = (call.connection.client_guid(), durable.create_guid);
        if call.head.has(header::REPLAY) {
            persistent::restored(call).await?;
        }
        match reserve(call, id)? {
            Some(open) => return reconnect::replay(call, &wishes, &open).await,
            None => _reservation = Some(Reservation(&call.server.durables, id)),
        }
        // The client replays the request on another channel if this one is lost.
        call.waiter.outlive_connection();
    }
    let is_brief = call.related.closes
        && wishes == Wishes::default()
        && request.disposition == Disposition::Open
        && request.options & option::DELETE_ON_CLOSE == 0
        && !request.path.contains(':');
    let (deadline, mut has_waited) = (Instant::now() + RETRY_TIMEOUT, false);
    loop {
        let opening = Opening { wishes, has_waited, is_brief, progress: Mutex::default() };
        let attempt = Call { opening: Some(&opening), ..*call };
        match Box::pin(super::create::create(&attempt, request)).await {
            Err(Status::RETRY) if Instant::now() > deadline => return Err(Status::IO_TIMEOUT),
            Err(Status::RETRY) => drop(opening),
            Err(status) => return Err(status),
            Ok(mut reply) => {
                let progress = opening.progress.into_inner();
                set_oplock_level(&mut reply.body, progress.oplock_level);
                return Ok(Reply { order: progress.order, ..reply });
            }
        }
        call.waiter.wait(std::future::pending(), RETRY_INTERVAL).await?;
        call.session.tree(call.head.tree_id)?;
        has_waited = true;
    }
}

/// Drops what the dialect does not have.
fn supported(dialect: Dialect, mut wishes: Wishes) -> Wishes {
    if dialect == Dialect::Smb202 || wishes.reconnect.is_none() && wishes.oplock_level != level::LEASE {
        wishes.lease = None;
    }
    if dialect < Dialect::Smb300 {
        wishes.lease = wishes.lease.map(|lease| LeaseContext { epoch: None, parent: None, ..lease });
        (wishes.durable_v2, wishes.app_instance) = (None, None);
    }
    wishes
}

/// Reserves a create GUID, or returns the open of the request that this one replays.
fn reserve(call: &Call<'_>, id: CreateId) -> SmbResult<Option<Arc<Open>>> {
    let by_create = &mut call.server.durables.table.lock().by_create;
    match (by_create.get(&id), call.head.has(header::REPLAY)) {
        (Some(None), _) => return Err(Status::FILE_NOT_AVAILABLE),
        (Some(Some(open)), is_replay) if !open.continuity.state.lock().is_used => {
            return if is_replay { Ok(Some(open.clone())) } else { Err(Status::DUPLICATE_OBJECTID) };
        }
        (Some(Some(_)), false) => return Err(Status::DUPLICATE_OBJECTID),
        _ => {}
    }
    by_create.insert(id, None);
    Ok(None)
}

fn intent(request: &Create, granted: u32) -> OpenIntent {
    match granted & !ATTRIBUTE_ACCESS {
        _ if request.disposition.truncates() => OpenIntent::Overwrite,
        0 => OpenIntent::Attributes,
        access::READ_CONTROL => OpenIntent::Security,
        _ => OpenIntent::Data,
    }
}

/// Opens the handle in the core, with the lease that the client wants. `granted` is the open's access.
pub(super) async fn open_handle(
    call: &Call<'_>,
    request: &Create,
    granted: u32,
    (handle, target): (vfs::Handle, HandleTarget),
    kind: FileKind,
) -> SmbResult<OpenHandleReply> {
    let mut cache = CacheRequest { intent: intent(request, granted), ..CacheRequest::default() };
    let existing = if let HandleTarget::Existing { file, .. } = &target { Some(*file) } else { None };
    let ctx = Ctx { impatient: existing.is_some(), ..call.ctx.clone() };
    let Some(Opening { wishes, has_waited, is_brief, progress }) = call.opening else {
        return privileges::open_handle(call, &ctx, OpenHandle { handle, target, cache }).await;
    };
    let client = call.connection.client_guid();
    if let Some(file) = existing {
        crate::instances::take_over(call, file, wishes).await?;
    }
    cache.has_waited = *has_waited;
    if let Some(lease) = wishes.lease {
        (cache.key, cache.wanted) = (Some(CacheKey::Lease { client, key: lease.key }), Caching(lease.state));
        cache.epoch = lease.epoch.unwrap_or(0);
        cache.parent = lease.parent.map(|key| CacheKey::Lease { client, key });
    } else if existing.is_none() || cache.intent != OpenIntent::Attributes {
        cache.wanted = oplock_caching(wishes.oplock_level);
        cache.key = (cache.wanted != Caching::NONE).then_some(CacheKey::Oplock(handle.id));
    }
    if let Some(known) = cache.key.and_then(|key| call.server.leases.find(key))
        && known.is_of_other_file(existing)
    {
        // A key belongs to a name (MS-SMB2 3.3.5.9.8), and another client may have replaced or removed the file of
        // that name. The lease stays with the old file, so this open gets none.
        let entry = match &target {
            HandleTarget::Existing { entry, .. } => entry.as_ref(),
            HandleTarget::New { entry, .. } => Some(entry),
            _ => None,
        };
        if !known.admits(&request.path, entry.map(|entry| &entry.name)) {
            return Err(Status::INVALID_PARAMETER);
        }
        (cache.key, cache.wanted) = (None, Caching::NONE);
    }
    // Writes that a client holds back could not be vouched for after the loss of the server.
    if persistent::is_available(call) {
        cache.wanted = cache.wanted.without(Caching::WRITE);
    }
    if cache.key.is_some() {
        let is_v2 = wishes.lease.is_some_and(|lease| lease.epoch.is_some());
        match kind {
            // This includes links and special files.
            _ if request.options & option::NON_DIRECTORY != 0 => {}
            FileKind::File => {}
            FileKind::Directory if is_v2 && leases_directories(call) => {
                cache.wanted = cache.wanted.for_directory();
            }
            _ => cache.key = None,
        }
    }
    let lease = cache.key.map(|key| call.server.leases.find_or_add(key));
    let mut order = None;
    if let Some(lease) = &lease {
        order = Some(lease.order.clone().read_owned().await);
    }
    let opening = OpenHandle { handle: handle.clone(), target, cache };
    if *is_brief {
        match call.vfs.stat_handle(&ctx, StatHandle(opening.clone())).await {
            Err(FsError::NotSupported) => {}
            reply => {
                let reply = reply.map_err(handle_status)?;
                *progress.lock() =
                    Progress { handle: Some(handle), is_released: reply.is_closed, ..Progress::default() };
                return Ok(reply.opened);
            }
        }
    }
    let reply = privileges::open_handle(call, &ctx, opening).await?;
    *progress.lock() =
        Progress { handle: Some(handle), lease: lease.zip(reply.cache), order, ..Progress::default() };
    Ok(reply)
}

fn leases_directories(call: &Call<'_>) -> bool {
    let negotiated = call.connection.negotiated.get();
    negotiated.is_some_and(|it| it.terms.capabilities & capability::DIRECTORY_LEASING != 0)
}

/// Whether the core has already closed the handle of this CREATE.
pub(super) fn is_released(call: &Call<'_>) -> bool {
    call.opening.is_some_and(|opening| opening.progress.lock().is_released)
}

/// Completes an open that its tree has got, and returns the contexts for the reply. Closes it on failure.
pub(super) async fn complete(
    call: &Call<'_>,
    open: &Arc<Open>,
    id: HandleId,
    action: CreateAction,
) -> SmbResult<Vec<CreateContext>> {
    let Some(opening) = call.opening else { return Ok(Vec::new()) };
    let completed = register(call, opening, open, (id.persistent, action)).await;
    if completed.is_err() && call.tree.remove(id).is_ok() {
        open.forget(call.vfs).await;
        call.server.durables.end(open);
        if let Some(base) = &open.extra.base {
            durable::close(call.server, base).await;
        }
    }
    completed
}

async fn register(
    call: &Call<'_>,
    opening: &Opening,
    open: &Arc<Open>,
    (id, action): (u64, CreateAction),
) -> SmbResult<Vec<CreateContext>> {
    let wishes = &opening.wishes;
    let (handle, granted) = {
        let mut progress = opening.progress.lock();
        (progress.handle.take().ok_or(Status::INTERNAL_ERROR)?, progress.lease.take())
    };
    let origin = open.continuity.begin(Origin {
        id,
        since: Instant::now(),
        user: call.session.user.clone(),
        share: call.tree.disk()?.share.name.clone(),
        client_guid: call.connection.client_guid(),
        create_guid: wishes.durable_v2.map(|durable| durable.create_guid),
        app_instance: wishes.app_instance,
        action,
        lease: granted.as_ref().map(|(lease, _)| lease.clone()),
        handle,
    });
    let mut contexts = Vec::new();
    if let Some((lease, state)) = &granted {
        lease.join(open, wishes.lease, *state)?;
        // Older Linux clients cache a directory under any lease, even one that allows nothing.
        if open.kind != FileKind::Directory || state.caching != Caching::NONE {
            let (level, context) = lease.describe(*state);
            opening.progress.lock().oplock_level = level;
            contexts.extend(context.map(Granted::Lease));
        }
    }
    let is_persistent = wishes.durable_v2.is_some_and(|durable| durable.persistent)
        && persistent::is_available(call)
        && open.extra.base.is_none()
        && open.file.fs.is_live()
        && persistent::can_record(call.server, open.file.fs).await?;
    let survival = if is_persistent {
        Some(Survival::Persistent(persistent::directory(call.server, open.file.fs).await?))
    } else {
        let caches_handle = granted.is_some_and(|(_, state)| state.caching.has(Caching::HANDLE));
        (caches_handle && (wishes.durable_v1 || wishes.durable_v2.is_some())).then_some(Survival::Durable)
    };
    let asked = wishes.durable_v2.map(|durable| durable.timeout_ms).filter(|timeout_ms| *timeout_ms != 0);
    let timeout = asked.map_or(DEFAULT_TIMEOUT, |asked| Duration::from_millis(asked.into()).min(TIMEOUT_MAX));
    {
        let mut table = call.server.durables.table.lock();
        let mut state = open.continuity.state.lock();
        // The session may have ended meanwhile.
        if state.has_ended {
            origin.lease.iter().for_each(|lease| lease.leave(open));
            return Err(Status::NETWORK_NAME_DELETED);
        }
        (state.session, state.channel_sequence) =
            (Arc::downgrade(call.session), call.head.channel_sequence());
        state.survival = survival.map(|survival| (survival, timeout));
        table.instances.add(open, wishes.app_version);
        table.by_id.extend(survival.map(|_| (id, open.clone())));
        let create_id = origin.create_guid.filter(|guid| *guid != 0).map(|guid| (origin.client_guid, guid));
        table.by_create.extend(create_id.map(|create_id| (create_id, Some(open.clone()))));
    }
    persistent::record(call.server, open).await?;
    contexts.extend(durability(open, wishes));
    Ok(contexts.into_iter().map(CreateContext::Continuity).collect())
}

/// The context that confirms a durable handle.
pub(super) fn durability(open: &Open, wishes: &Wishes) -> Option<Granted> {
    let (survival, timeout) = open.continuity.state.lock().survival?;
    let (timeout_ms, persistent) = (timeout.as_millis() as u32, matches!(survival, Survival::Persistent(_)));
    Some(wishes.durable_v2.map_or(Granted::DurableV1, |_| Granted::DurableV2 { timeout_ms, persistent }))
}
