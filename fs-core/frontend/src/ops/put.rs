//! Linking a complete file under a name.

use super::close::close_open;
use super::refusal::Checked;
use super::remove::{Victim, unless_deferred};
use super::stage;
use crate::Frontend;
use crate::inode::active::Held;
use crate::owners::holds::{Step, under};
use crate::propose::{TRIES, unexpected};
use bytes::Bytes;
use namespace::queries::inode::attr_of;
use namespace::queries::{directory, route};
use namespace::{Action, Failure, Reply};
use types::limits::{INLINE_FILE_BYTES_MAX, IO_BYTES_MAX};
use types::{FileId, FsError, Mode};
use vfs::{Ctx, Durability, OpenReply, OwnerId, Put, PutIf, PutReply, PutSource, Stage, Write, WriteOffset};

pub(crate) async fn put(fe: &Frontend, ctx: &Ctx, request: Put) -> Result<PutReply, FsError> {
    fe.snapshots().writable(request.dir.fs)?;
    if request.keep.as_ref().is_some_and(|(keep, _)| keep.fs != request.dir.fs) {
        return Err(FsError::CrossFilesystem);
    }
    let inline_max =
        if fe.encodings().is_encrypted(request.dir.fs).await? { 0 } else { INLINE_FILE_BYTES_MAX };
    match request.source.clone() {
        PutSource::Staged(file) => put_staged(fe, ctx, request, file).await,
        PutSource::Content { data, mode } if data.len() <= inline_max => {
            let source = namespace::PutSource::Content { data, mode };
            put_source(fe, ctx, request, source, None).await
        }
        PutSource::Content { data, mode } => put_content(fe, ctx, request, data, mode).await,
    }
}

async fn put_staged(fe: &Frontend, ctx: &Ctx, request: Put, file: FileId) -> Result<PutReply, FsError> {
    if file.fs != request.dir.fs {
        return Err(FsError::CrossFilesystem);
    }
    if let Some(owner) = fe.holds.foreign(file) {
        return forward(fe, owner, ctx, Put { source: PutSource::Staged(file), ..request }, None).await;
    }
    let active = fe.inodes.get(file);
    // All its data is flushed, and cannot change, by the time it gets its name.
    let _gate = active.gate.write().await;
    let _flushing = active.flushing.lock().await;
    fe.write_back().flush_held(&active).await?;
    put_source(fe, ctx, request, namespace::PutSource::Staged(file.ino), Some(&active)).await
}

/// Makes content that is too large to inline durable, and then puts it in one command.
async fn put_content(
    fe: &Frontend,
    ctx: &Ctx,
    request: Put,
    data: Bytes,
    mode: Mode,
) -> Result<PutReply, FsError> {
    if data.len() > IO_BYTES_MAX {
        return Err(FsError::Invalid);
    }
    // If this read fails, the command reports the same error.
    let near = unless_deferred(
        fe.query_stale(|map| {
            route::near(&namespace::clones::CloneView::new(map), request.dir, &request.name)
        })
        .await,
    )?
    .unwrap_or(request.dir);
    match fe.holds.foreign(near) {
        Some(owner) => forward(fe, owner, ctx, request, Some(near)).await,
        None => put_near(fe, ctx, request, near, (data, mode)).await,
    }
}

async fn forward(
    fe: &Frontend,
    owner: OwnerId,
    ctx: &Ctx,
    request: Put,
    near: Option<FileId>,
) -> Result<PutReply, FsError> {
    Box::pin(fe.holds.forward(owner, ctx, Step::Put { request: Box::new(request), near })).await
}

/// Continues another owner's put whose data belong to this one.
pub(crate) async fn put_forwarded(
    fe: &Frontend,
    ctx: &Ctx,
    request: Put,
    near: Option<FileId>,
) -> Result<PutReply, FsError> {
    match (request.source.clone(), near) {
        (PutSource::Staged(file), _) => put_staged(fe, ctx, request, file).await,
        (PutSource::Content { data, mode }, Some(near)) => {
            put_near(fe, ctx, request, near, (data, mode)).await
        }
        (PutSource::Content { data, mode }, None) => put_in_steps(fe, ctx, request, data, mode).await,
    }
}

/// Writes the content to stripes of the slot of `near`, which this owner has.
async fn put_near(
    fe: &Frontend,
    ctx: &Ctx,
    request: Put,
    near: FileId,
    (data, mode): (Bytes, Mode),
) -> Result<PutReply, FsError> {
    let Some(whole) = fe.write_back().write_whole_file(near, data.clone()).await? else {
        return put_in_steps(fe, ctx, request, data, mode).await;
    };
    let put = put_source(fe, ctx, request, whole.source(mode), None).await;
    match &put {
        Ok(_) => fe.write_back().whole_file_committed(&whole),
        Err(_) => fe.write_back().free_whole_file(&whole).await,
    }
    put
}

/// Like [`put_content`], for when free space is too fragmented for one command to carry all the extents.
async fn put_in_steps(
    fe: &Frontend,
    ctx: &Ctx,
    request: Put,
    data: Bytes,
    mode: Mode,
) -> Result<PutReply, FsError> {
    if let Some(owner) = fe.holds.foreign(request.dir) {
        return forward(fe, owner, ctx, request, None).await;
    }
    let OpenReply { open, attr, .. } = stage(fe, ctx, Stage { near: request.dir, mode }).await?;
    let (file, offset) = (attr.file, WriteOffset::At(0));
    let write = Write { file, open: Some(open), offset, data, durability: Durability::Unstable };
    let put = match super::write(fe, ctx, write).await {
        Ok(_) => put_staged(fe, ctx, request, file).await,
        Err(error) => Err(error),
    };
    close_open(fe, open).await?;
    put
}

async fn put_source(
    fe: &Frontend,
    ctx: &Ctx,
    request: Put,
    source: namespace::PutSource,
    staged: Option<&Held>,
) -> Result<PutReply, FsError> {
    let Put { dir, name, values, only, keep, retention, .. } = request;
    let aside = keep.map(|(dir, name)| (dir.ino, name));
    let (condition, of) = match only {
        PutIf::Any => (namespace::PutIf::Any, None),
        PutIf::Absent => (namespace::PutIf::Absent, None),
        PutIf::Is { file, content } => (namespace::PutIf::Is { ino: file.ino, content }, Some(file)),
    };
    for _ in 0..TRIES {
        // If this lookup fails, the command reports the same error.
        let look = || fe.query_across(|map| directory::lookup(map, &ctx.cred, dir, &name));
        let seen = unless_deferred(fe.unlocked(look).await)?;
        let seen = seen.map(|(ino, inode)| attr_of(FileId { ino, ..dir }, &inode));
        // Dirty data counts as content of the file that the condition names.
        if let Some(file) = of {
            fe.peers().flush_at_owner(file).await?;
        }
        let victim = Victim::hold(fe, (dir, &name), seen.as_ref()).await?;
        let action = Action::Put(namespace::Put {
            dir: dir.ino,
            name: name.clone(),
            source: source.clone(),
            values: values.clone(),
            only: condition,
            seen: seen.as_ref().map(|attr| attr.file.ino),
            keep: victim.keeps(fe),
            aside: aside.clone(),
            retention,
        });
        // To the caller a put is a write, and to the old file a removal. A share mode may deny either.
        let check = if only == PutIf::Absent {
            Ok(())
        } else if victim.denies_writing(fe, ctx).await? {
            Err(FsError::ShareConflict)
        } else {
            victim.check_removal(fe, dir, &name)
        };
        let checked = Checked::new(ctx, check)?;
        match checked.result(under(victim.claims(), fe.outcome(&checked.ctx, dir.fs, action)).await)? {
            Ok(Reply::Put { attr, removed }) => {
                if let Some(active) = staged {
                    let mut state = active.state.lock();
                    state.orphan = false;
                    state.note_change(attr.change);
                }
                match (removed, seen) {
                    (Some(removed), _) => victim.gone(fe, &removed).await,
                    (None, Some(seen)) => victim.moved(fe, seen.file).await,
                    (None, None) => {}
                }
                return Ok(PutReply { attr: fe.with_dirty_data(attr) });
            }
            Ok(reply) => return Err(unexpected(&reply)),
            Err(Failure::Moved) => {}
            Err(Failure::Fs(error)) => return Err(error),
            Err(_) => return Err(FsError::Delay),
        }
    }
    Err(FsError::Delay)
}
