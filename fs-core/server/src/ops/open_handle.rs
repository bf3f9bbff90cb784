//! Opening handles.

use super::close::close_open;
use super::may_use::rights;
use super::name_handle::{find_folded, leads_to, lock_names};
use super::refusal::Checked;
use crate::inode::opens::{Opened, Role};
use crate::metadata_read::answer;
use crate::{Frontend, Shards, Stripes};
use locking::{Client, Holds, Locks, OpenKey};
use namespace::queries::inode;
use namespace::records::Inode;
use types::{AccessMask, Cred, FileId, FileKind, FsError, Mode, SetAttr};
use vfs::{
    Ctx, EntryPath, Handle, HandleLock, HandleMode, HandleTarget, Mkdir, Mknod, NodeKind, OpenAccess,
    OpenHandle, OpenHandleReply, OpenId, OpenName, Rights,
};

pub(crate) async fn open_handle<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    request: OpenHandle,
) -> Result<OpenHandleReply, FsError> {
    crate::snapshots::check_handle(&request)?;
    let OpenHandle { handle, target } = request;
    let (file, open) = match target {
        HandleTarget::Existing { file, entry, for_execution } => {
            (file, existing(fe, ctx, handle, file, entry, for_execution).await?)
        }
        HandleTarget::New { entry, directory, mode, set } => {
            Box::pin(create(fe, ctx, handle, entry, directory, (mode, set))).await?
        }
        HandleTarget::Reclaim { file, name, locks } => {
            (file, Box::pin(reclaim(fe, ctx, handle, file, name, &locks)).await?)
        }
    };
    // Either the filesystem's removal has seen this open, or this check sees the removal.
    let attr = match fe.0.removals.present(file.fs).await {
        Ok(()) => fe.attr(file).await,
        Err(error) => Err(error),
    };
    match attr {
        Ok(attr) => Ok(OpenHandleReply { open, attr, name: fe.0.locks.handle_name(file, open) }),
        Err(error) => Box::pin(close_open(fe, open)).await.and(Err(error)),
    }
}

async fn existing<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    handle: Handle,
    file: FileId,
    entry: Option<EntryPath>,
    for_execution: bool,
) -> Result<OpenId, FsError> {
    let role = role(fe.inode(file).await?.kind, handle.mode);
    admit(fe, ctx, role, handle.mode).await?;
    // No handle creates or renames this name meanwhile.
    let _names = lock_names(fe, entry.iter().map(|entry| (entry.dir, &entry.name))).await;
    if let Some(open) = fe.0.locks.read(file, |locks| locks.find_handle(Client(ctx.client.0), handle.id)) {
        return Ok(OpenId(open.0));
    }
    let node = fe.0.nodes.get(file);
    // While the gate is held, no link of a file can be removed.
    let _pass = node.gate.read().await;
    if let Some(entry) = &entry
        && !leads_to(fe, ctx, (entry.dir, &entry.name), file).await?
    {
        return Err(FsError::Stale);
    }
    if role == Role::Handle {
        let inode = fe.inode(file).await?;
        may_open(&ctx.cred, &inode, handle.mode.access, for_execution)?;
        if handle.mode.access.write {
            answer(inode::refuse_retained(&inode, fe.0.clock.now()))?;
        }
    }
    let name = entry.map(|entry| first_name(&handle, entry));
    register(fe, ctx, Grant { file, role, handle, name, reclaimed: None })
}

async fn create<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    handle: Handle,
    entry: EntryPath,
    directory: bool,
    (mode, set): (Mode, SetAttr),
) -> Result<(FileId, OpenId), FsError> {
    let role = role(if directory { FileKind::Directory } else { FileKind::File }, handle.mode);
    admit(fe, ctx, role, handle.mode).await?;
    let (dir, name) = (entry.dir, entry.name.clone());
    let _names = lock_names(fe, [(dir, &name)]).await;
    let check = match find_folded(fe, ctx, dir, &name).await? {
        Some(_) => Err(FsError::Exists),
        None if fe.0.locks.read(dir, Locks::is_delete_pending) => Err(FsError::Busy),
        None => Ok(()),
    };
    let checked = Checked::new(ctx, check)?;
    let _making = fe.0.making.begin(dir, &name);
    let made = if directory {
        super::mkdir(fe, &checked.ctx, Mkdir { dir, name, mode, set }).await
    } else {
        super::mknod(fe, &checked.ctx, Mknod { dir, name, kind: NodeKind::File, mode, set }).await
    };
    let file = checked.result(made)?.attr.file;
    let node = fe.0.nodes.get(file);
    let _pass = node.gate.read().await;
    let name = Some(first_name(&handle, entry));
    Ok((file, register(fe, ctx, Grant { file, role, handle, name, reclaimed: None })?))
}

async fn reclaim<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    handle: Handle,
    file: FileId,
    name: Option<OpenName>,
    locks: &[HandleLock],
) -> Result<OpenId, FsError> {
    let (role, deny) = (role(fe.inode(file).await?.kind, handle.mode), handle.mode.deny.data());
    fe.0.clients.may_open(ctx.client, true, deny)?;
    fe.note_holds(ctx.client, Holds { locks: !locks.is_empty(), ..Holds::open(deny) }).await?;
    let node = fe.0.nodes.get(file);
    let _pass = node.gate.read().await;
    let is_orphan = fe.inode(file).await?.links == 0;
    let open = register(fe, ctx, Grant { file, role, handle, name, reclaimed: Some(locks) })?;
    // The scan for unclaimed orphans may reach it only after its last close.
    node.state.lock().orphan |= is_orphan && role == Role::Handle;
    Ok(open)
}

fn role(kind: FileKind, mode: HandleMode) -> Role {
    if kind == FileKind::File && mode.access != Rights::NONE { Role::Handle } else { Role::MetadataHandle }
}

/// Waits out reclaims that could conflict, and records the client.
async fn admit<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    role: Role,
    mode: HandleMode,
) -> Result<(), FsError> {
    // A metadata handle conflicts only with handles, and all requests wait for the heads to reclaim those.
    if role == Role::MetadataHandle {
        return fe.note_holds(ctx.client, Holds::open(Rights::NONE.data())).await;
    }
    fe.0.clients.may_open(ctx.client, false, mode.deny.data())?;
    fe.note_holds(ctx.client, Holds::open(mode.deny.data())).await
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
    name: Option<OpenName>,
    /// The locks of a reclaimed handle.
    reclaimed: Option<&'a [HandleLock]>,
}

/// Decides on delete-pending and share modes, and enters the handle in all tables. Needs the inode's gate.
fn register<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    grant: Grant<'_>,
) -> Result<OpenId, FsError> {
    let Grant { file, role, handle, name, reclaimed } = grant;
    let (client, new, rights) = (Client(ctx.client.0), fe.0.opens.next(), handle.mode.access);
    let open = fe.0.locks.edit(file, |locks| {
        if let Some(open) = locks.find_handle(client, handle.id) {
            return Ok(OpenId(open.0));
        }
        if let (Some(OpenName { entry, .. }), None) = (&name, reclaimed) {
            locks.check_name(entry.dir, &entry.name)?;
        }
        locks.open_handle(OpenKey(new.0), client, handle, name, reclaimed.unwrap_or_default()).map(|()| new)
    })?;
    if open == new {
        let mut access = OpenAccess::default();
        if role == Role::Handle {
            access = OpenAccess { read: rights.read, write: rights.write };
            fe.0.nodes.get(file).state.lock().opens += 1;
        }
        fe.0.opens.add(open, Opened { file, client: ctx.client, access, role });
    }
    Ok(open)
}
