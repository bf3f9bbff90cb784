//! Opening handles.

use super::caching::{Attempt, after_breaks, subscribe};
use super::close::{close_open, release_inode};
use super::may_use::rights;
use super::name_handle::{find_folded, leads_to, lock_names};
use super::refusal::Checked;
use crate::Frontend;
use crate::inode::opens::{Opened, Role};
use crate::metadata_read::answer;
use crate::owners::holds::{Step, after_effect};
use locking::{Client, Holds, Locks, OpenKey};
use namespace::queries::inode;
use namespace::records::Inode;
use serde::{Deserialize, Serialize};
use types::{AccessMask, Cred, FileId, FileKind, FsError, Mode, SetAttr};
use vfs::{
    CacheRequest, Caching, Ctx, EntryPath, Handle, HandleLock, HandleMode, HandleTarget, Mkdir, Mknod,
    NodeKind, OpenAccess, OpenHandle, OpenHandleReply, OpenId, OpenName, Rights, StatHandle, StatHandleReply,
};

pub(crate) async fn open_handle(
    fe: &Frontend,
    ctx: &Ctx,
    request: OpenHandle,
) -> Result<OpenHandleReply, FsError> {
    fe.snapshots().check_handle(&request)?;
    let OpenHandle { handle, target, mut cache } = request;
    if cache.key.is_some() {
        subscribe(fe, ctx.client);
    }
    cache.wanted = super::directory_leases::grantable(fe, cache.wanted).await;
    // Clients of other protocols may yet reclaim opens that exclude caching.
    if fe.reclaim().clients.in_grace() {
        cache.wanted = Caching::NONE;
    }
    // Snapshots come and go without a break.
    if matches!(&target, HandleTarget::Existing { file, .. } if !file.fs.is_live()) {
        cache.wanted = Caching::NONE;
    }
    let again = |has_waited: bool| CacheRequest { has_waited: has_waited || cache.has_waited, ..cache };
    let (file, open) = match target {
        HandleTarget::Existing { file, entry, for_execution } => {
            let attempt = |has_waited| {
                existing(fe, ctx, (handle.clone(), again(has_waited)), file, entry.clone(), for_execution)
            };
            (file, after_breaks(fe, ctx, attempt).await?)
        }
        HandleTarget::New { entry, directory, mode, set } => {
            return Box::pin(create(fe, ctx, (handle, cache), entry, directory, (mode, set))).await;
        }
        HandleTarget::Reclaim { file, name, locks } => {
            (file, Box::pin(reclaim(fe, ctx, (handle, cache), file, name, &locks)).await?)
        }
        HandleTarget::Resume { file, name, locks } => {
            let attempt =
                |has_waited| resume(fe, ctx, (handle.clone(), again(has_waited)), file, name.clone(), &locks);
            (file, Box::pin(after_breaks(fe, ctx, attempt)).await?)
        }
    };
    reply(fe, file, open).await
}

pub(crate) async fn stat_handle(
    fe: &Frontend,
    ctx: &Ctx,
    request: StatHandle,
) -> Result<StatHandleReply, FsError> {
    request.run(fe, ctx).await
}

/// Describes a handle that has been registered, or closes it.
async fn reply(fe: &Frontend, file: FileId, open: OpenId) -> Result<OpenHandleReply, FsError> {
    // Either the filesystem's removal has seen this open, or this check sees the removal.
    let attr = match fe.removals().present(file.fs).await {
        Ok(()) => fe.attr(file).await,
        Err(error) => Err(error),
    };
    match attr {
        Ok(mut attr) => {
            let state = fe.locks.handle_state(file, open);
            if attr.kind == FileKind::Directory && state.cache.is_some_and(|it| it.caching != Caching::NONE) {
                fe.locks.breaks(|breaks| breaks.directories.insert(file));
                // A change that ended before now has broken nothing.
                attr = Box::pin(fe.attr(file)).await.unwrap_or(attr);
            }
            Ok(OpenHandleReply { open, attr, name: state.name, cache: state.cache })
        }
        Err(error) => Box::pin(close_open(fe, open)).await.and(Err(error)),
    }
}

async fn existing(
    fe: &Frontend,
    ctx: &Ctx,
    (handle, cache): (Handle, CacheRequest),
    file: FileId,
    entry: Option<EntryPath>,
    for_execution: bool,
) -> Result<Attempt<OpenId>, FsError> {
    let role = role(fe.inode(file).await?.kind, handle.mode);
    admit(fe, ctx, Some(file), role, handle.mode).await?;
    // No handle creates or renames this name meanwhile.
    let names = lock_names(fe, entry.iter().map(|entry| (entry.dir, &entry.name))).await?;
    if let Some(open) = fe.locks.read(file, |locks| locks.find_handle(Client(ctx.client.0), handle.id)) {
        return Ok(Attempt::Done(OpenId(open.0)));
    }
    let active = fe.inodes.get(file);
    // While the gate is held, no link of a file can be removed.
    let _pass = active.gate.read().await;
    if let Some(entry) = &entry
        && !leads_to(fe, ctx, (entry.dir, &entry.name), file).await?
    {
        return Err(FsError::Stale);
    }
    if role == Role::Handle {
        let inode = fe.inode(file).await?;
        may_open(&ctx.cred, &inode, handle.mode.access, for_execution)?;
        if handle.mode.access.write {
            answer(inode::refuse_retained(&inode, fe.clock.earliest()))?;
        }
        // Streams count among the extended attributes.
        if cache.intent == vfs::OpenIntent::Overwrite
            && inode.xattrs > 0
            && let Some(deadline) = Box::pin(super::stream::check_overwrite(fe, file)).await?
        {
            return Ok(Attempt::Breaking(deadline));
        }
    }
    names.check()?;
    let name = entry.map(|entry| first_name(&handle, entry));
    register(fe, ctx, Grant { file, role, handle, cache, name, origin: Origin::Existing })
}

async fn create(
    fe: &Frontend,
    ctx: &Ctx,
    (handle, cache): (Handle, CacheRequest),
    entry: EntryPath,
    directory: bool,
    (mode, set): (Mode, SetAttr),
) -> Result<OpenHandleReply, FsError> {
    let role = role(if directory { FileKind::Directory } else { FileKind::File }, handle.mode);
    admit(fe, ctx, None, role, handle.mode).await?;
    let (dir, name) = (entry.dir, entry.name.clone());
    let _names = lock_names(fe, [(dir, &name)]).await?;
    let check = match find_folded(fe, ctx, dir, &name).await? {
        Some(_) => Err(FsError::Exists),
        None if fe.locks.read(dir, Locks::is_delete_pending) => Err(FsError::Busy),
        None => Ok(()),
    };
    let checked = Checked::new(ctx, check)?;
    let _making = fe.pending_creates.begin(dir, &name);
    let made = if directory {
        super::mkdir(fe, &checked.ctx, Mkdir { dir, name, mode, set }).await
    } else {
        super::mknod(fe, &checked.ctx, Mknod { dir, name, kind: NodeKind::File, mode, set }).await
    };
    let file = checked.result(made)?.attr.file;
    let new = NewHandle { file, role, handle, cache, entry };
    match fe.holds.foreign(file) {
        Some(owner) => {
            fe.holds.forward(owner, ctx, Step::OpenHandle(Box::new(new))).await.map_err(after_effect)
        }
        None => open_new_handle(fe, ctx, new).await,
    }
}

/// The first handle of an inode that has just been created.
#[derive(Serialize, Deserialize)]
pub(crate) struct NewHandle {
    file: FileId,
    role: Role,
    handle: Handle,
    cache: CacheRequest,
    entry: EntryPath,
}

/// Runs at the owner of the new inode, which may not be that of its directory.
pub(crate) async fn open_new_handle(
    fe: &Frontend,
    ctx: &Ctx,
    new: NewHandle,
) -> Result<OpenHandleReply, FsError> {
    let NewHandle { file, role, handle, mut cache, entry } = new;
    fe.reclaim().clients.note_new(file);
    if !fe.owners().owns(entry.dir) {
        if cache.key.is_some() {
            subscribe(fe, ctx.client);
        }
        // The lease is this owner's, so its own subscription and grace period count.
        let is_unreported = role == Role::MetadataHandle
            && cache.wanted != Caching::NONE
            && fe.inode(file).await?.kind == FileKind::Directory
            && !super::directory_leases::subscribe(fe).await;
        if is_unreported || fe.reclaim().clients.in_grace() {
            cache.wanted = Caching::NONE;
        }
        let deny = if role == Role::Handle { handle.mode.deny } else { Rights::NONE };
        fe.reclaim().note_holds(ctx.client, Holds::open(deny.data())).await?;
    }
    let open = {
        let active = fe.inodes.get(file);
        let _pass = active.gate.read().await;
        let name = Some(first_name(&handle, entry));
        at_once(register(fe, ctx, Grant { file, role, handle, cache, name, origin: Origin::Created })?)?
    };
    reply(fe, file, open).await
}

async fn reclaim(
    fe: &Frontend,
    ctx: &Ctx,
    (handle, cache): (Handle, CacheRequest),
    file: FileId,
    name: Option<OpenName>,
    locks: &[HandleLock],
) -> Result<OpenId, FsError> {
    let role = role(fe.inode(file).await?.kind, handle.mode);
    let deny = if role == Role::Handle { handle.mode.deny } else { Rights::NONE };
    let claim = Holds { locks: !locks.is_empty(), ..Holds::open(deny.data()) };
    fe.reclaim().admit(ctx.client, file, claim).await?;
    let active = fe.inodes.get(file);
    let _pass = active.gate.read().await;
    let is_orphan = fe.inode(file).await?.links == 0;
    let open = at_once(register(
        fe,
        ctx,
        Grant { file, role, handle, cache, name, origin: Origin::Reclaimed(locks) },
    )?)?;
    // The scan for unclaimed orphans may reach it only after its last close.
    active.state.lock().orphan |= is_orphan && role == Role::Handle;
    Ok(open)
}

async fn resume(
    fe: &Frontend,
    ctx: &Ctx,
    (handle, cache): (Handle, CacheRequest),
    file: FileId,
    name: Option<OpenName>,
    locks: &[HandleLock],
) -> Result<Attempt<OpenId>, FsError> {
    let role = role(fe.inode(file).await?.kind, handle.mode);
    admit(fe, ctx, Some(file), role, handle.mode).await?;
    if !locks.is_empty() {
        fe.reclaim().clients.may_lock()?;
        fe.reclaim().note_holds(ctx.client, Holds::LOCK).await?;
    }
    let (active, mut replaced) = (fe.inodes.get(file), None);
    let registered = {
        let _pass = active.gate.read().await;
        let is_orphan = fe.inode(file).await?.links == 0;
        // It was deleted or replaced while no server had the handle. Writes through the handle would be in no file.
        if is_orphan && handle.mode.deny.delete {
            return Err(FsError::Stale);
        }
        let origin = Origin::Resumed(locks, &mut replaced);
        let registered = register(fe, ctx, Grant { file, role, handle, cache, name, origin });
        active.state.lock().orphan |= is_orphan && role == Role::Handle;
        registered
    };
    let replaced = replaced.and_then(|open| fe.opens.remove(open).ok());
    if replaced.is_some_and(|replaced| replaced.role == Role::Handle) {
        release_inode(fe, file).await;
    }
    registered
}

fn at_once(attempt: Attempt<OpenId>) -> Result<OpenId, FsError> {
    match attempt {
        Attempt::Done(open) => Ok(open),
        Attempt::Breaking(_) => Err(FsError::Delay),
    }
}

fn role(kind: FileKind, mode: HandleMode) -> Role {
    if kind == FileKind::File && mode.access != Rights::NONE { Role::Handle } else { Role::MetadataHandle }
}

/// Waits out reclaims that could conflict, and records the client. `file` is `None` if it is yet to be created.
async fn admit(
    fe: &Frontend,
    ctx: &Ctx,
    file: Option<FileId>,
    role: Role,
    mode: HandleMode,
) -> Result<(), FsError> {
    // A metadata handle conflicts only with handles, and all requests wait for the heads to reclaim those.
    if role == Role::MetadataHandle {
        return fe.reclaim().note_holds(ctx.client, Holds::open(Rights::NONE.data())).await;
    }
    if file.is_some_and(|file| fe.reclaim().clients.is_reclaimable(file)) {
        fe.reclaim().clients.may_open(mode.deny.data())?;
    }
    fe.reclaim().note_holds(ctx.client, Holds::open(mode.deny.data())).await
}

fn may_open(cred: &Cred, inode: &Inode, access: Rights, for_execution: bool) -> Result<(), FsError> {
    let executes = for_execution && inode::access(cred, inode, AccessMask::EXECUTE) == AccessMask::EXECUTE;
    // The head keeps a handle that may only append from overwriting.
    let appends = inode::rights(cred, inode) & types::right::APPEND_DATA != 0;
    let needs = rights(OpenAccess { read: access.read && !executes, write: access.write && !appends });
    answer(inode::require(cred, inode, needs))
}

fn first_name(handle: &Handle, entry: EntryPath) -> OpenName {
    OpenName { id: handle.id, version: 0, entry, deleter: None }
}

/// A handle whose permissions have been checked.
struct Grant<'a> {
    file: FileId,
    role: Role,
    handle: Handle,
    cache: CacheRequest,
    name: Option<OpenName>,
    origin: Origin<'a>,
}

enum Origin<'a> {
    Existing,
    Created,
    /// With its locks.
    Reclaimed(&'a [HandleLock]),
    /// With its locks, and a place for the open that it replaces.
    Resumed(&'a [HandleLock], &'a mut Option<OpenId>),
}

/// Decides on delete-pending, breaks, share modes and the lease, and enters the handle in all tables. Needs the
/// inode's gate.
fn register(fe: &Frontend, ctx: &Ctx, grant: Grant<'_>) -> Result<Attempt<OpenId>, FsError> {
    let Grant { file, role, handle, mut cache, mut name, origin } = grant;
    let (client, new, rights) = (Client(ctx.client.0), fe.opens.next(), handle.mode.access);
    let now = fe.locks.breaks(|breaks| breaks.now());
    let attempt = fe.locks.edit(file, |locks| -> Result<Attempt<OpenId>, FsError> {
        if let Some(open) = locks.find_handle(client, handle.id) {
            return Ok(Attempt::Done(OpenId(open.0)));
        }
        if let (Some(OpenName { entry, .. }), Origin::Existing | Origin::Created) = (&name, &origin) {
            locks.check_name(entry.dir, &entry.name)?;
        }
        let (held, may_wait) = match origin {
            Origin::Existing => (&[][..], true),
            Origin::Created => (&[][..], false),
            Origin::Reclaimed(held) => {
                locks.open_handle(OpenKey(new.0), client, handle, name, held)?;
                locks.restore_caching(OpenKey(new.0), cache, now);
                return Ok(Attempt::Done(new));
            }
            Origin::Resumed(held, replaced) => {
                if let Some((open, current)) = locks.take_over_handle(client, handle.id) {
                    (*replaced, name) = (Some(OpenId(open.0)), current);
                }
                (held, replaced.is_none())
            }
        };
        if let Some(deadline) = locks.break_for_handle(client, &handle, &cache, now) {
            if may_wait {
                return Ok(Attempt::Breaking(deadline));
            }
            cache.wanted = Caching::NONE;
        }
        locks.open_handle(OpenKey(new.0), client, handle, name, held)?;
        locks.grant_caching(OpenKey(new.0), cache);
        Ok(Attempt::Done(new))
    })?;
    let Attempt::Done(open) = attempt else { return Ok(attempt) };
    if open == new {
        let mut access = OpenAccess::default();
        if role == Role::Handle {
            access = OpenAccess { read: rights.read, write: rights.write };
            fe.inodes.get(file).state.lock().opens += 1;
        }
        fe.opens.add(open, Opened { file, client: ctx.client, access, role });
    }
    Ok(Attempt::Done(open))
}
