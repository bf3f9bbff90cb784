//! Named streams. Handles name a stream as an entry of its file, so removing and renaming come here from there.

use super::create::change;
use super::remove::{Victim, is_through_handle};
use crate::Frontend;
use crate::metadata_read::answer;
use crate::propose::unexpected;
use locking::{CacheConflict, Locks, OpenKey};
use namespace::queries::inode::{attr_of, refuse_retained};
use namespace::queries::stream;
use namespace::{Action, Reply};
use types::{Feature, FileId, FsError, Name};
use vfs::{
    CreateStream, Ctx, HandleState, ListStreams, NameHandle, NamedStream, OpenId, RemoveIf, RemoveReply,
};

pub(crate) async fn create_stream(
    fe: &Frontend,
    ctx: &Ctx,
    request: CreateStream,
) -> Result<NamedStream, FsError> {
    let CreateStream { file, name } = request;
    match fe.propose(ctx, file.fs, || Ok(Action::CreateStream { ino: file.ino, name: name.clone() })).await? {
        Reply::Created { attr, dir, .. } => {
            fe.note_change(file, dir.after);
            fe.reclaim().clients.note_new(attr.file);
            Ok(NamedStream { name, attr })
        }
        reply => Err(unexpected(&reply)),
    }
}

pub(crate) async fn list_streams(
    fe: &Frontend,
    _: &Ctx,
    request: ListStreams,
) -> Result<Vec<NamedStream>, FsError> {
    fe.require(Feature::Streams)?;
    let look = || async {
        let streams = fe.query(|map| stream::list(map, request.file, request.only.as_ref())).await?;
        let named =
            |(name, file, inode)| NamedStream { name, attr: fe.with_dirty_data(attr_of(file, &inode)) };
        Ok(streams.into_iter().map(named).collect())
    };
    fe.read_stable(look).await
}

/// Whether `hidden` holds the stream `name` of `file`.
pub(super) async fn is_stream(
    fe: &Frontend,
    (file, name): (FileId, &Name),
    hidden: FileId,
) -> Result<bool, FsError> {
    if file.ino.slot() != hidden.ino.slot() {
        return Ok(false);
    }
    fe.unlocked(|| fe.query(|map| stream::leads_to(map, file, name, hidden))).await
}

/// The file and the name of the stream that `open` is a handle of, if `hidden` holds one.
pub(crate) async fn opened_stream(
    fe: &Frontend,
    hidden: FileId,
    open: Option<OpenId>,
) -> Option<(FileId, Name)> {
    let entry = fe.locks.handle_name(hidden, open?)?.entry;
    let is_named =
        entry.ancestors.is_empty() && Box::pin(is_stream(fe, (entry.dir, &entry.name), hidden)).await.ok()?;
    is_named.then_some((entry.dir, entry.name))
}

/// Fails if `open` is a handle of a stream whose file has become retained or immutable.
pub(super) async fn check_write(
    fe: &Frontend,
    ctx: &Ctx,
    hidden: FileId,
    open: Option<OpenId>,
) -> Result<(), FsError> {
    // A replayed write was acknowledged before the file was protected.
    let Some(open) = open.filter(|_| !ctx.restores) else { return Ok(()) };
    let entry = fe.locks.read(hidden, |locks| {
        let entry = &locks.handle_name(OpenKey(open.0))?.entry;
        entry.ancestors.is_empty().then(|| (entry.dir, entry.name.clone()))
    });
    let Some((file, name)) = entry else { return Ok(()) };
    let check = async {
        if is_stream(fe, (file, &name), hidden).await? {
            let inode = fe.inode(file).await?;
            answer(refuse_retained(&inode, fe.clock.earliest()))?;
        }
        Ok::<(), FsError>(())
    };
    match Box::pin(check).await {
        // An open stream outlives its file.
        Err(FsError::Stale) => Ok(()),
        checked => checked,
    }
}

/// Overwriting a file removes its streams, so it fails if a handle denies that. Returns the deadline of a break if
/// the handle may only be cached.
pub(super) async fn check_overwrite(fe: &Frontend, file: FileId) -> Result<Option<u64>, FsError> {
    let streams = fe.unlocked(|| fe.query(|map| stream::list(map, file, None))).await?;
    let now = fe.locks.breaks(|breaks| breaks.now());
    for (name, hidden, _) in streams {
        if fe.locks.check_removal(Some(hidden), file, &name).is_err()
            && let Some(deadline) =
                fe.locks.edit(hidden, |locks| locks.break_caching(CacheConflict::Change, now))
        {
            return Ok(Some(deadline));
        }
        fe.locks.check_removal(Some(hidden), file, &name)?;
    }
    Ok(None)
}

/// Removes a stream. Its data stay for as long as it is open.
pub(super) async fn remove(fe: &Frontend, ctx: &Ctx, request: &RemoveIf) -> Result<RemoveReply, FsError> {
    let RemoveIf { dir: file, name, file: hidden } = request;
    let victim = Victim::hold(fe, (*file, name), Some(&fe.attr(*hidden).await?)).await?;
    if !is_through_handle(ctx) {
        victim.check_removal(fe, *file, name)?;
    }
    let keep = victim.keeps(fe);
    let action = Action::RemoveStream { ino: file.ino, name: name.clone(), seen: hidden.ino, keep };
    match fe.propose(ctx, file.fs, || Ok(action.clone())).await? {
        Reply::Removed { dir, removed } => {
            fe.note_change(*file, dir.after);
            victim.gone(fe, &removed).await;
            Ok(RemoveReply { dir: change(dir), gone: None })
        }
        reply => Err(unexpected(&reply)),
    }
}

/// Renames the stream `from` within its file. As on Windows, it replaces only a stream that is empty and not open.
pub(super) async fn rename(
    fe: &Frontend,
    ctx: &Ctx,
    request: &NameHandle,
    (file, from): (FileId, &Name),
) -> Result<HandleState, FsError> {
    let NameHandle { file: hidden, open, to, replace, .. } = request;
    if to.dir != file {
        return Err(FsError::Invalid);
    }
    let taken = list_streams(fe, ctx, ListStreams { file, only: Some(to.name.clone()) }).await?;
    if let Some(NamedStream { name, attr }) = taken.into_iter().find(|other| other.attr.file != *hidden) {
        if !replace {
            return Err(FsError::Exists);
        }
        if attr.size > 0 || fe.locks.read(attr.file, Locks::has_handles) {
            return Err(FsError::Invalid);
        }
        let replaced = RemoveIf { dir: file, name, file: attr.file };
        Box::pin(remove(fe, &Ctx { request: None, ..ctx.clone() }, &replaced)).await?;
    }
    let action =
        Action::RenameStream { ino: file.ino, from: from.clone(), to: to.name.clone(), seen: hidden.ino };
    fe.propose(ctx, file.fs, || Ok(action.clone())).await?;
    fe.note_some_change(file);
    fe.locks.edit(*hidden, |locks| locks.rename_handle(OpenKey(open.0), to.clone()));
    Ok(HandleState { name: fe.locks.handle_name(*hidden, *open), ..HandleState::default() })
}

/// Whether any stream of `file` is open.
pub(super) async fn has_open_streams(fe: &Frontend, file: FileId) -> Result<bool, FsError> {
    let streams = fe.unlocked(|| fe.query(|map| stream::list(map, file, None))).await?;
    Ok(streams.iter().any(|(_, hidden, _)| fe.locks.read(*hidden, Locks::has_handles)))
}
