//! Named streams (MS-FSA 2.1.5.1). An open of a stream has two handles in the core: one on the stream's hidden file,
//! for data, locks and share modes, and one on its file, which keeps that from being deleted meanwhile. Only the
//! superuser can open a hidden file, so access is decided here, by the permissions of the stream's file.

use super::create::{self, Opened};
use crate::attrs::{getattr, maximal_access};
use crate::call::Call;
use crate::open::{Open, OpenState};
use crate::path::{self, Prefetched};
use crate::status::{handle_status, status};
use parking_lot::Mutex;
use smb_wire::chain::Chain;
use smb_wire::flags::{access, option, sharing};
use smb_wire::reply::CreateAction;
use smb_wire::request::{Create, Disposition};
use smb_wire::set_info::Target;
use smb_wire::{SmbResult, Status};
use std::borrow::Cow;
use std::sync::Arc;
use types::{Attr, Cred, FileId, FileKind, Flags, FsError, Name};
use vfs::{
    CreateStream, EntryPath, Handle, HandleMode, HandleTarget, ListStreams, NameHandle, NamedStream,
    OpenHandle, RemoveIf, Rights,
};

/// Separates the stream from a request's path. The default stream of a file or directory leaves no name.
pub(super) fn split(request: &Create) -> SmbResult<(Cow<'_, Create>, Option<Name>)> {
    let Some((path, suffix)) = request.path.split_once(':') else {
        return Ok((Cow::Borrowed(request), None));
    };
    let mut request = Create { path: path.to_owned(), ..request.clone() };
    if [":$INDEX_ALLOCATION", "$I30:$INDEX_ALLOCATION"].iter().any(|index| suffix.eq_ignore_ascii_case(index))
    {
        request.options |= option::DIRECTORY;
        return Ok((Cow::Owned(request), None));
    }
    if suffix.split_once(':').is_some_and(|(_, kind)| kind.eq_ignore_ascii_case("$INDEX_ALLOCATION")) {
        return Err(Status::INVALID_PARAMETER);
    }
    let name = parse(suffix)?;
    if request.options & option::DIRECTORY != 0 {
        return Err(Status::NOT_A_DIRECTORY);
    }
    request.options |= option::NON_DIRECTORY;
    Ok((Cow::Owned(request), name))
}

/// Reads `name`, `name:$DATA` or `:$DATA`.
fn parse(suffix: &str) -> SmbResult<Option<Name>> {
    let name = match suffix.split_once(':') {
        Some(("", kind)) if kind.eq_ignore_ascii_case("$DATA") => return Ok(None),
        Some((name, kind)) if kind.eq_ignore_ascii_case("$DATA") => name,
        Some(_) => return Err(Status::OBJECT_NAME_INVALID),
        None => suffix,
    };
    Name::new(name.to_owned())
        .ok()
        .filter(|_| !name.contains('\\'))
        .map(Some)
        .ok_or(Status::OBJECT_NAME_INVALID)
}

/// Opens the stream `name` of the file at `entry`, and creates either if the disposition allows it. Also returns the
/// open of the file, which the caller must close.
pub(super) async fn open(
    call: &Call<'_>,
    request: &Create,
    entry: Option<EntryPath>,
    known: Option<&Prefetched>,
    name: &Name,
) -> SmbResult<(Opened, Arc<Open>)> {
    let (base, maximal) = open_file(call, request, entry, known).await?;
    match open_stream(call, request, &base, maximal, name).await {
        Ok(opened) => Ok((opened, Arc::new(base))),
        Err(refusal) => base.close(call.server).await.and(Err(refusal)),
    }
}

/// Also returns the most that the user may do with the file's streams.
async fn open_file(
    call: &Call<'_>,
    request: &Create,
    entry: Option<EntryPath>,
    known: Option<&Prefetched>,
) -> SmbResult<(Open, u32)> {
    let permit =
        call.connection.opens.clone().try_acquire_owned().map_err(|_| Status::INSUFFICIENT_RESOURCES)?;
    let (entry, attr) = match entry {
        None => (None, getattr(call, call.tree.disk()?.root).await?),
        Some(entry) => match path::find_with(call, &entry, known).await? {
            Some((stored, attr)) => (Some(stored), attr),
            None if request.disposition.creates() => {
                let attr = Box::pin(create_file(call, request, &entry)).await?;
                (Some(entry), attr)
            }
            None => return Err(Status::OBJECT_NAME_NOT_FOUND),
        },
    };
    match attr.kind {
        FileKind::File | FileKind::Directory => {}
        FileKind::Symlink if request.options & option::OPEN_REPARSE_POINT == 0 => {
            return Err(Status::STOPPED_ON_SYMLINK);
        }
        _ if request.disposition.creates() => return Err(Status::ACCESS_DENIED),
        _ => return Err(Status::OBJECT_NAME_NOT_FOUND),
    }
    let mut maximal = maximal_access(call, &attr, entry.as_ref().map(|entry| entry.dir)).await?;
    // Deleting a stream changes its file, not the directory.
    let may_write = maximal & access::WRITE_DATA != 0;
    maximal = if may_write { maximal | access::DELETE } else { maximal & !access::DELETE };
    if maximal & access::ANY_WRITE != 0 && is_protected(call, &attr).await? {
        maximal &= !(access::ANY_WRITE | access::DELETE);
    }
    let access = create::grant(&crate::privileges::moderate(request, &attr, maximal), maximal)?;
    let has_data_access = access & (access::ANY_READ | access::ANY_WRITE | access::DELETE) != 0;
    let deny =
        Rights { delete: has_data_access && request.share_access & sharing::DELETE == 0, ..Rights::NONE };
    let target = HandleTarget::Existing { file: attr.file, entry: entry.clone(), for_execution: false };
    let core = match open_without_access(call, deny, target).await {
        // Another client has removed or replaced the file since it was looked up.
        Err(Status::FILE_DELETED) if entry.is_some() => return Err(Status::RETRY),
        core => core?,
    };
    let open = Open {
        file: attr.file,
        kind: attr.kind,
        core: core.open,
        access,
        ctx: call.ctx.clone(),
        state: Mutex::new(OpenState { entry, ..OpenState::default() }),
        locks: Vec::new().into(),
        released: call.server.released(attr.file),
        scan: None.into(),
        extra: Default::default(),
        continuity: Default::default(),
        _permit: permit,
    };
    Ok((open, maximal))
}

/// Whether object lock or `chattr` protects a file. The core does not see that when a hidden file is written.
async fn is_protected(call: &Call<'_>, attr: &Attr) -> SmbResult<bool> {
    let stored = call.vfs.getsystem(call.ctx, vfs::GetSystem { file: attr.file }).await.map_err(status)?;
    Ok(attr.flags.has(Flags::PROTECTING) || stored.retention.holds(call.server.clock.earliest()))
}

/// Creates the empty file that a new stream needs.
async fn create_file(call: &Call<'_>, request: &Create, entry: &EntryPath) -> SmbResult<Attr> {
    if call.tree.disk()?.share.read_only {
        return Err(Status::ACCESS_DENIED);
    }
    create::grant(request, access::FILE_ALL)?;
    let set = types::SetAttr { mode_before_umask: Some(types::Mode(0o777)), ..Default::default() };
    let mode = call.tree.disk()?.creation_mode(false, create::FILE_MODE);
    let target = HandleTarget::New { entry: entry.clone(), directory: false, mode, set };
    let created = match open_without_access(call, Rights::NONE, target).await {
        Err(Status::OBJECT_NAME_COLLISION) => return Err(Status::RETRY),
        created => created?,
    };
    let close = vfs::UseHandle { file: created.attr.file, open: created.open, op: vfs::HandleOp::Forget };
    call.vfs.use_handle(call.ctx, close).await.map_err(status)?;
    Ok(created.attr)
}

async fn open_without_access(
    call: &Call<'_>,
    deny: Rights,
    target: HandleTarget,
) -> SmbResult<vfs::OpenHandleReply> {
    let mode = HandleMode { access: Rights::NONE, deny };
    let handle = Handle { id: call.server.next_id(), mode, delete_on_close: None };
    let cache = vfs::CacheRequest { intent: vfs::OpenIntent::Attributes, ..Default::default() };
    crate::privileges::open_handle(call, call.ctx, OpenHandle { handle, target, cache }).await
}

async fn open_stream(
    call: &Call<'_>,
    request: &Create,
    base: &Open,
    maximal: u32,
    name: &Name,
) -> SmbResult<Opened> {
    let (file, may_write) = (base.file, maximal & access::WRITE_DATA != 0);
    let (stream, action) = match (list(call, file, Some(name)).await?.pop(), request.disposition) {
        (Some(_), Disposition::Create) => return Err(Status::OBJECT_NAME_COLLISION),
        (Some(stream), Disposition::Open | Disposition::OpenIf) => (stream, CreateAction::Opened),
        (None, Disposition::Open | Disposition::Overwrite) => return Err(Status::OBJECT_NAME_NOT_FOUND),
        _ if !may_write => return Err(Status::ACCESS_DENIED),
        (Some(stream), Disposition::Supersede) => (stream, CreateAction::Superseded),
        (Some(stream), _) => (stream, CreateAction::Overwritten),
        (None, _) => {
            match call.vfs.create_stream(call.ctx, CreateStream { file, name: name.clone() }).await {
                Ok(stream) => (stream, CreateAction::Created),
                Err(FsError::Exists) => return Err(Status::RETRY),
                Err(error) => return Err(status(error)),
            }
        }
    };
    let truncates = matches!(action, CreateAction::Superseded | CreateAction::Overwritten);
    let opening = if truncates { base.access | access::WRITE_DATA } else { base.access };
    let entry = Some(entry_of(file, stream.name));
    let target =
        HandleTarget::Existing { file: stream.attr.file, entry: entry.clone(), for_execution: false };
    let root = vfs::Ctx { cred: Cred::root(), ..call.ctx.clone() };
    match create::open_handle(&Call { ctx: &root, ..*call }, request, opening, target, FileKind::File).await {
        Ok(core) => Ok(Opened { core, entry, access: base.access, action }),
        // Another client has deleted the stream since it was listed.
        Err(Status::FILE_DELETED) => Err(Status::RETRY),
        Err(refusal) => Err(refusal),
    }
}

fn entry_of(file: FileId, name: Name) -> EntryPath {
    EntryPath { ancestors: Vec::new(), prefix: String::new(), dir: file, name }
}

/// The streams of a file, or the one of a name. Before cluster version 2 there are none.
pub(crate) async fn list(call: &Call<'_>, file: FileId, only: Option<&Name>) -> SmbResult<Vec<NamedStream>> {
    match call.vfs.list_streams(call.ctx, ListStreams { file, only: only.cloned() }).await {
        Err(FsError::NotSupported) => Ok(Vec::new()),
        // A file cannot have two streams such as `kır` and `kir`, and neither must replace the other.
        Ok(found) if only.zip(found.first()).is_some_and(|(name, it)| !name.eq_ignore_case(&it.name)) => {
            Err(Status::OBJECT_NAME_COLLISION)
        }
        listed => listed.map_err(status),
    }
}

/// Whether the cluster's version has streams and the sparse attribute.
pub(super) async fn are_supported(call: &Call<'_>, file: FileId) -> bool {
    call.vfs.list_streams(call.ctx, ListStreams { file, only: None }).await != Err(FsError::NotSupported)
}

/// FileStreamInformation.
pub(super) async fn information(call: &Call<'_>, file: &Open) -> SmbResult<Chain> {
    let (mut chain, own) = (Chain::default(), file.current_info(call).await?);
    if file.kind != FileKind::Directory {
        chain.push_stream("", own.end_of_file, own.allocation);
    }
    for NamedStream { name, attr } in list(call, file.shown(), None).await? {
        let info = file.info(&attr, call.tree.disk()?.root);
        chain.push_stream(&String::from_utf8_lossy(name.as_bytes()), info.end_of_file, info.allocation);
    }
    Ok(chain)
}

/// Overwriting a file removes its streams.
pub(super) async fn remove_all(call: &Call<'_>, file: FileId) -> SmbResult<()> {
    for NamedStream { name, attr } in list(call, file, None).await? {
        match call.vfs.remove_if(call.ctx, RemoveIf { dir: file, name, file: attr.file }).await {
            Ok(_) | Err(FsError::NotFound | FsError::NotDirectory | FsError::Stale) => {}
            Err(error) => return Err(status(error)),
        }
    }
    Ok(())
}

/// Reads the new name of a stream, which has stricter rules and other errors than a path (MS-FSA 2.1.5.15.11.1).
fn parse_target(path: &str) -> SmbResult<Option<Name>> {
    let suffix = path.strip_prefix(':').ok_or(Status::INVALID_PARAMETER)?;
    let (name, kind) = suffix.split_once(':').unwrap_or((suffix, "$DATA"));
    let is_forbidden = |letter: char| "\\/:*?<>\"\0".contains(letter);
    if path.ends_with(':') || name.contains(is_forbidden) || kind.contains(is_forbidden) {
        return Err(Status::INVALID_PARAMETER);
    }
    if !kind.eq_ignore_ascii_case("$DATA") {
        return Err(Status::OBJECT_TYPE_MISMATCH);
    }
    parse(suffix).map_err(|_| Status::INVALID_PARAMETER)
}

/// Renames a stream within its file. It cannot become the file's own data, nor the reverse.
pub(super) async fn rename(call: &Call<'_>, open: &Open, target: &Target) -> SmbResult<()> {
    let (Some(base), Some(name)) = (&open.extra.base, parse_target(&target.path)?) else {
        return Err(Status::NOT_SUPPORTED);
    };
    open.apply(call.vfs, vfs::HandleOp::Query).await.map_err(status)?;
    let request = NameHandle {
        file: open.file,
        open: open.core,
        from: open.entry().map(|entry| (entry.dir, entry.name)),
        to: entry_of(base.file, name),
        replace: target.replace,
        despite_opens: false,
    };
    call.vfs.name_handle(call.ctx, request).await.map(|now| open.follow(&now)).map_err(handle_status)
}
