//! Named streams. Handles name a stream as an entry of its file, so removing and renaming come here from there.

use super::create::change;
use super::remove::{Victim, is_through_handle};
use crate::Frontend;
use crate::propose::unexpected;
use locking::{Locks, OpenKey};
use namespace::queries::inode::attr_of;
use namespace::queries::stream;
use namespace::{Action, Reply};
use types::{FileId, FsError, Name};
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
    fe.require_version(namespace::VERSION_2)?;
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
