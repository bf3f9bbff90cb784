//! Opening files.

use super::create::change;
use super::may_use::{must_be_file, rights};
use crate::inode::creating::CreateGuard;
use crate::inode::locks::share;
use crate::inode::opens::{Opened, Role};
use crate::metadata_read::answer;
use crate::owners::holds::{Delegated, ExclusiveOpen, Step, after_effect};
use crate::propose::{TRIES, unexpected};
use crate::{Frontend, Room};
use locking::{Holds, ShareAccess};
use map::OrderedMap;
use namespace::queries::{directory, inode};
use namespace::records::Inode;
use namespace::{Action, Exists, NodeSpec, Reply};
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;
use std::time::Duration;
use types::{AccessMask, Attr, Cred, FileId, FileKind, FsError, Leased};
use vfs::{CreateHow, Ctx, DirChange, Open, OpenAccess, OpenReply, OpenTarget, Reopen};

pub(crate) async fn open(fe: &Frontend, ctx: &Ctx, request: Open) -> Result<OpenReply, FsError> {
    Ok(find_and_open(fe, ctx, request, OpenKind::Any).await?.0)
}

/// See [`crate::open_new`].
pub(crate) async fn open_new(
    fe: &Frontend,
    ctx: &Ctx,
    request: Open,
    delegates: bool,
) -> Result<(OpenReply, Option<Delegated>), FsError> {
    find_and_open(fe, ctx, request, OpenKind::OnlyNew { delegates }).await
}

#[derive(Clone, Copy)]
enum OpenKind {
    Any,
    /// Opens only a file that this attempt creates.
    OnlyNew {
        delegates: bool,
    },
}

async fn find_and_open(
    fe: &Frontend,
    ctx: &Ctx,
    request: Open,
    kind: OpenKind,
) -> Result<(OpenReply, Option<Delegated>), FsError> {
    if matches!(request.target, OpenTarget::File(_)) && request.create.is_some() {
        return Err(FsError::Invalid);
    }
    fe.snapshots().check_snapshot_open(ctx, &request).await?;
    fe.recycle_bins().check_open(ctx, &request).await?;
    let mut ctx = ctx.clone();
    admit(fe, &ctx, &request, false).await?;
    let mut making = match &request.target {
        OpenTarget::Entry { dir, name } if request.create.is_some() => {
            Some(fe.pending_creates.begin(*dir, name))
        }
        _ => None,
    };
    for _ in 0..TRIES {
        let exclusive = match kind {
            OpenKind::OnlyNew { delegates } => {
                Some(ExclusiveOpen { ctx: &ctx, request: &request, delegates, opened: OnceLock::new() })
            }
            OpenKind::Any => None,
        };
        let found = find(fe, &ctx, &request, exclusive.as_ref()).await?;
        if let Some((reply, delegated)) = exclusive.and_then(|open| open.opened.into_inner()) {
            return Ok((OpenReply { dir: found.dir, ..reply }, delegated));
        }
        must_be_file(found.kind)?;
        let (created, dir_change) = (found.created, found.dir);
        let opened = match fe.holds.foreign(found.file) {
            Some(owner) => {
                let step = Step::Open(Box::new(request.clone()), found);
                let opened = Box::pin(fe.holds.forward::<OpenReply>(owner, &ctx, step)).await;
                if created { opened.map_err(after_effect) } else { opened }
            }
            None => open_found(fe, &ctx, &request, found, &mut making).await,
        };
        match opened {
            Err(FsError::Stale) if ctx.again => return Err(FsError::NotDone),
            Err(FsError::Stale) if created => {
                let reply = Box::pin(open_for_deleted(fe, &ctx, &request)).await?;
                return Ok((OpenReply { dir: dir_change, ..reply }, None));
            }
            // The file at that name has been removed meanwhile: look the name up again. The request's cached
            // reply is of no more use.
            Err(FsError::Stale) if matches!(request.target, OpenTarget::Entry { .. }) => ctx.request = None,
            result => return Ok((result?, None)),
        }
    }
    Err(FsError::Delay)
}

/// Answers a create whose file another client has deleted before it was opened, as during a fail-over. A second create
/// could fail with EEXIST or bring the name back. So the caller gets an unlinked file, which is what it would have by now.
async fn open_for_deleted(fe: &Frontend, ctx: &Ctx, request: &Open) -> Result<OpenReply, FsError> {
    let (OpenTarget::Entry { dir, .. }, Some(create)) = (&request.target, &request.create) else {
        return Err(FsError::Stale);
    };
    super::stage::open_orphan(fe, ctx, *dir, create.mode, request.access).await.map_err(after_effect)
}

/// Waits out reclaims that could conflict, which none can with a file that `is_new`, and records the client.
async fn admit(fe: &Frontend, ctx: &Ctx, request: &Open, is_new: bool) -> Result<(), FsError> {
    if ctx.again {
        return Ok(());
    }
    let deny = share(request.deny);
    if request.reclaim {
        // A name may lead to another file by now.
        let OpenTarget::File(file) = request.target else { return Err(FsError::NoGrace) };
        return Box::pin(fe.reclaim().admit(ctx.client, file, Holds::open(deny))).await;
    }
    if !is_new {
        fe.reclaim().clients.may_open(deny)?;
    }
    fe.reclaim().note_holds(ctx.client, Holds::open(deny)).await
}

/// Opens a file of this owner that the owner of its directory has found or created. If the reply is lost on its
/// way through that owner, the resent request gets the same open.
pub(crate) async fn open_forwarded(
    fe: &Frontend,
    ctx: &Ctx,
    request: &Open,
    found: Found,
) -> Result<OpenReply, FsError> {
    admit(fe, ctx, request, found.created).await?;
    let Some(id) = ctx.request.filter(|_| !ctx.again) else {
        return Box::pin(open_found(fe, ctx, request, found, &mut None)).await;
    };
    let Found { file, dir, created, .. } = found;
    // The first attempt may still be running. A regular file has no names that this lock could collide with.
    let _one = fe.folded_names.hold(vec![Leased::Missing(file, id.sequence)]).await;
    if let Some(open) = fe.opens.forwarded(id, file, ctx.client) {
        // A mount with a token gets a proof of the access that a successful request names.
        if fe.opens.find(open).is_ok_and(|opened| opened.access == request.access) {
            return Ok(OpenReply { open, attr: fe.attr(file).await?, created, dir, trust: Duration::ZERO });
        }
        return Err(FsError::Invalid);
    }
    let reply = Box::pin(open_found(fe, ctx, request, found, &mut None)).await?;
    fe.opens.note_forwarded(id, reply.open);
    Ok(reply)
}

/// Like [`open_forwarded`], for a file that this owner has just created for the owner of its directory.
pub(crate) async fn open_created(
    fe: &Frontend,
    ctx: &Ctx,
    request: &Open,
    attr: &Attr,
) -> Result<OpenReply, FsError> {
    open_forwarded(fe, ctx, request, Found { file: attr.file, kind: attr.kind, dir: None, created: true })
        .await
}

async fn open_found(
    fe: &Frontend,
    ctx: &Ctx,
    request: &Open,
    found: Found,
    making: &mut Option<CreateGuard<'_>>,
) -> Result<OpenReply, FsError> {
    let Found { file, dir, created, .. } = found;
    let size = request.size().filter(|_| !created);
    let active = fe.inodes.get(file);
    let open = fe.opens.next();
    {
        // While the gate is held, the last link cannot be removed, nor an orphan deleted by its last close.
        let _pass = active.gate.read().await;
        let inode = fe.inode(file).await?;
        if !created {
            may_open(&ctx.cred, &inode, request, size.is_some())?;
            if request.access.write || size.is_some() {
                answer(inode::refuse_retained(&inode, fe.clock.earliest()))?;
            }
        }
        // A truncation is a write, also with `O_RDONLY`.
        let access = vfs::OpenAccess { write: request.access.write || size.is_some(), ..request.access };
        fe.locks.open(file, open, ctx.client, access, request.deny)?;
        active.state.lock().opens += 1;
        fe.opens.add(open, Opened { file, client: ctx.client, access: request.access, role: Role::Posix });
        // A reclaimed orphan: the scan for unclaimed orphans may reach it only after its last close.
        active.state.lock().orphan |= inode.links == 0;
        // From here on, a request that removes the name sees the open.
        *making = None;
    }
    // Either the filesystem's removal has seen this open, or this check sees the removal.
    if let Err(error) = fe.removals().present(file.fs).await {
        Box::pin(super::close::close_open(fe, open)).await?;
        return Err(error);
    }
    let opened = match size {
        Some(size) => Box::pin(super::setattr::resize(fe, ctx, &active, size)).await.and_then(|()| {
            match request.access.write {
                true => Ok(()),
                false => fe.locks.open(file, open, ctx.client, request.access, request.deny),
            }
        }),
        None => Ok(()),
    };
    let opened = match opened {
        Ok(()) => fe.attr(file).await,
        Err(error) => Err(error),
    };
    match opened {
        Ok(attr) => Ok(OpenReply { open, attr, created, dir, trust: Duration::ZERO }),
        Err(error) => {
            Box::pin(super::close::close_open(fe, open)).await?;
            Err(error)
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Found {
    file: FileId,
    kind: FileKind,
    dir: Option<DirChange>,
    created: bool,
}

async fn find(
    fe: &Frontend,
    ctx: &Ctx,
    request: &Open,
    exclusive: Option<&ExclusiveOpen<'_>>,
) -> Result<Found, FsError> {
    if ctx.again && request.create.is_none() && !request.truncate {
        return Err(FsError::NotDone);
    }
    let (dir, name) = match &request.target {
        OpenTarget::File(file) => {
            return Ok(Found { file: *file, kind: fe.inode(*file).await?.kind, dir: None, created: false });
        }
        OpenTarget::Entry { dir, name } => (*dir, name),
    };
    let there_is = async || {
        let look = |map: &dyn OrderedMap| {
            let found = directory::lookup(map, &ctx.cred, dir, name)?;
            Ok((found, inode::inode(map, dir)?.change))
        };
        let ((ino, found), now) = fe.unlocked(|| fe.query_across(look)).await?;
        let dir_change = Some(DirChange { before: now, after: now, atomic: true });
        Ok(Found { file: FileId { ino, ..dir }, kind: found.kind, dir: dir_change, created: false })
    };
    let Some(create) = &request.create else {
        return there_is().await;
    };
    // When metadata space is low a create is refused, but truncating an existing file on open must work.
    if fe.stripes.metadata_room() != Room::Ample
        && !ctx.again
        && create.how == CreateHow::Unchecked
        && let Ok(found) = there_is().await
    {
        return Ok(found);
    }
    let (exists, verifier) = match create.how {
        CreateHow::Unchecked => (Exists::Accept, None),
        CreateHow::Guarded => (Exists::Fail, None),
        CreateHow::Exclusive(verifier) => (Exists::Fail, Some(verifier)),
    };
    let action = namespace::Create {
        dir: dir.ino,
        name: name.clone(),
        node: NodeSpec::File,
        mode: create.mode,
        set: create.set.clone(),
        exists,
        verifier,
    };
    let outcome = fe.propose_and_open(ctx, dir.fs, || Ok(Action::Create(action.clone())), exclusive).await;
    // If space was low, the first attempt skipped the create, and only the truncate has a cached reply.
    if matches!(outcome, Err(FsError::NotDone)) && request.truncate && create.how == CreateHow::Unchecked {
        return there_is().await.map_err(|_| FsError::NotDone);
    }
    match outcome? {
        Reply::Created { dir, .. } if exclusive.is_some() && dir.is_replayed => Err(FsError::NotDone),
        Reply::Created { attr, dir, created } => {
            Ok(Found { file: attr.file, kind: attr.kind, dir: Some(change(dir)), created })
        }
        reply => Err(unexpected(&reply)),
    }
}

fn may_open(cred: &Cred, inode: &Inode, request: &Open, cuts: bool) -> Result<(), FsError> {
    if request.reclaim && inode::owns(cred, inode) {
        return Ok(());
    }
    let OpenAccess { read, write } = request.access;
    let executes =
        request.for_execution && inode::access(cred, inode, AccessMask::EXECUTE) == AccessMask::EXECUTE;
    let needs = rights(OpenAccess { read: read && !executes, write: write || cuts });
    answer(inode::require(cred, inode, needs))
}

pub(crate) async fn reopen(fe: &Frontend, ctx: &Ctx, request: Reopen) -> Result<(), FsError> {
    let opened = fe.opens.find(request.open)?;
    fe.snapshots().writable_if(opened.file.fs, request.access.write)?;
    let OpenAccess { read, write } = request.access;
    let more = OpenAccess { read: read && !opened.access.read, write: write && !opened.access.write };
    if more.read || more.write {
        answer(inode::require(&ctx.cred, &fe.inode(opened.file).await?, rights(more)))?;
    }
    if more.write || request.deny != OpenAccess::default() {
        super::caching::clear(fe, ctx, opened.file, locking::CacheConflict::Change).await?;
    }
    let (deny, denied) = (share(request.deny), fe.locks.denied_by(opened.file, request.open));
    let more = ShareAccess { read: deny.read && !denied.read, write: deny.write && !denied.write };
    if more != ShareAccess::NONE {
        fe.reclaim().clients.may_open(more)?;
        fe.reclaim().note_holds(opened.client, Holds::open(more)).await?;
    }
    fe.locks.open(opened.file, request.open, opened.client, request.access, request.deny)?;
    fe.opens.change(request.open, request.access);
    Ok(())
}
