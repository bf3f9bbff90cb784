//! CREATE (MS-SMB2 3.3.5.9, MS-FSA 2.1.5.1): opens or creates a file or directory.

use crate::attrs;
use crate::call::{Call, Created, Reply};
use crate::open::{Open, OpenState, check_deletable};
use crate::path::Prefetched;
use crate::related::OpenedInfo;
use crate::status::{handle_status, status};
use crate::tree::Handle;
use crate::{dos, path, security};
use parking_lot::Mutex;
use smb_wire::flags::{access, attribute, option, sharing};
use smb_wire::reply::{self, CreateAction, CreateContext};
use smb_wire::request::{Create, Disposition};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use types::{Attr, FileId, FileKind, Mode, SetAttr};
use vfs::{CheckName, EntryPath, HandleMode, HandleOp, HandleTarget, OpenHandleReply, Rights, SetAttrOf};

pub(super) const FILE_MODE: Mode = Mode(0o644);
const DIRECTORY_MODE: Mode = Mode(0o755);
/// Attempts without a pause while other clients create or remove the name.
const TRIES: usize = 3;

/// A handle that the core has granted.
pub(super) struct Opened {
    pub(super) core: OpenHandleReply,
    pub(super) entry: Option<EntryPath>,
    pub(super) access: u32,
    pub(super) action: CreateAction,
}

pub(super) async fn create(call: &Call<'_>, request: &Create) -> SmbResult<Reply> {
    let previous = super::previous_versions::locate(call, request).await?;
    let (root, request) =
        previous.as_ref().map_or((call.tree.disk()?.root, request), |(root, it)| (*root, it));
    let (request, stream) = &super::stream::split(request)?;
    let request: &Create = request;
    validate(request)?;
    let permit =
        call.connection.opens.clone().try_acquire_owned().map_err(|_| Status::INSUFFICIENT_RESOURCES)?;
    let (request, entry, known) = path::resolve_create(call, root, request, stream.is_some()).await?;
    let (request, known) = (&*request, known.as_ref());
    if let (Some(entry), Some(name)) = (&entry, stream)
        && super::link_stream::is_discarded(request, name)
        && let Some((entry, attr)) = Box::pin(path::find_with(call, entry, known)).await?
        && attr.kind == FileKind::Symlink
    {
        return Box::pin(super::link_stream::create(call, &entry, &attr, permit)).await;
    }
    let parent = entry.as_ref().map(|entry| entry.dir);
    let mut extra = crate::extra::Extra::default();
    let Opened { core, entry, access, action } = match (entry, stream) {
        (None, Some(_)) if previous.is_some() => return Err(Status::OBJECT_NAME_NOT_FOUND),
        (entry, Some(name)) => {
            let (opened, base) = Box::pin(super::stream::open(call, request, entry, known, name)).await?;
            extra.base = Some(base);
            opened
        }
        (Some(entry), None) => open_entry(call, request, &entry, known).await?,
        (None, None) => open_existing(call, request, None, &attrs::getattr(call, root).await?, None).await?,
    };
    extra.is_released = super::opening::is_released(call);
    let delete_pending = core.name.is_some_and(|name| name.deleter.is_some());
    let mut attr = core.attr;
    let open = Arc::new(Open {
        file: attr.file,
        kind: attr.kind,
        core: core.open,
        access,
        ctx: call.ctx.clone(),
        state: Mutex::new(OpenState { entry, mode: request.options & option::MODE, ..OpenState::default() }),
        locks: Vec::new().into(),
        released: call.server.released(attr.file),
        scan: None.into(),
        extra,
        continuity: Default::default(),
        _permit: permit,
    });
    if matches!(action, CreateAction::Superseded | CreateAction::Overwritten) {
        match Box::pin(truncate(call, request, &open)).await {
            Ok(truncated) => attr = truncated,
            Err(status) => {
                open.forget(call.vfs).await;
                if let Some(base) = &open.extra.base {
                    base.close(call.server).await?;
                }
                return Err(status);
            }
        }
    }
    let info = Box::pin(super::created::finish(call, request, &open, action, &attr)).await?;
    let handle = match call.tree.add(call.server.next_id(), Handle::File(open.clone())) {
        Ok(handle) => handle,
        Err(status) => return open.close(call.server).await.and(Err(status)),
    };
    let mut contexts = super::opening::complete(call, &open, handle, action).await?;
    if request.contexts.maximal_access {
        if let Some(base) = &open.extra.base {
            attr = attrs::getattr(call, base.file).await.unwrap_or(attr);
        }
        contexts.extend(maximal_access(call, &attr, parent, known).await.map(CreateContext::MaximalAccess));
    }
    if request.contexts.on_disk_id {
        contexts.push(CreateContext::OnDiskId { file: info.id, volume: attr.file.fs.0.into() });
    }
    contexts.extend(request.contexts.apple.map(|query| crate::apple::negotiate(call, query)));
    if action == CreateAction::Opened && open.extra.base.is_none() {
        call.related.opened.get_or_init(|| OpenedInfo { info, delete_pending });
    }
    Ok(Reply::ok(reply::create(action, &info, handle, &contexts)).creating(Created::Handle(handle)))
}

async fn maximal_access(
    call: &Call<'_>,
    attr: &Attr,
    parent: Option<FileId>,
    known: Option<&Prefetched>,
) -> SmbResult<u32> {
    match parent.and_then(|parent| known?.directory(parent)) {
        Some(parent) => attrs::maximal_access_in(call, attr, Some(parent)),
        None => attrs::maximal_access(call, attr, parent).await,
    }
}

fn validate(request: &Create) -> SmbResult<()> {
    let has = |options| request.options & options != 0;
    let is_temporary = request.attributes & attribute::TEMPORARY != 0;
    let may_delete = wanted(request) & (access::DELETE | access::MAXIMUM_ALLOWED) != 0;
    if has(option::RESERVED)
        || request.options & option::SYNCHRONOUS == option::SYNCHRONOUS
        || (has(option::COMPLETE_IF_OPLOCKED) && has(option::RESERVE_OPFILTER))
        || (has(option::DELETE_ON_CLOSE) && !may_delete)
        || request.attributes & attribute::VOLUME != 0
        || request.share_access & !sharing::ALL != 0
        || (has(option::DIRECTORY)
            && (has(option::NON_DIRECTORY) || request.disposition.truncates() || is_temporary))
    {
        Err(Status::INVALID_PARAMETER)
    } else if has(option::OPEN_BY_FILE_ID | option::RESERVE_OPFILTER) {
        Err(Status::NOT_SUPPORTED)
    } else if request.desired_access & access::RESERVED != 0 || request.desired_access == 0 {
        Err(Status::ACCESS_DENIED)
    } else if let Err(refusal) = super::ea::validate(&request.contexts.extended_attributes) {
        Err(refusal)
    } else {
        Ok(())
    }
}

/// The desired access with its generic rights expanded.
fn wanted(request: &Create) -> u32 {
    access::expand_generic(request.desired_access)
}

pub(super) fn grant(request: &Create, maximal: u32) -> SmbResult<u32> {
    let wanted = wanted(request);
    let mut needed = wanted & !access::MAXIMUM_ALLOWED;
    if request.options & option::DELETE_ON_CLOSE != 0 {
        needed |= access::DELETE;
    }
    // `privileges::check_desired_access` has decided on the right to audit entries.
    if needed & !(maximal | access::SYSTEM_SECURITY) != 0 {
        return Err(Status::ACCESS_DENIED);
    }
    Ok(if wanted & access::MAXIMUM_ALLOWED == 0 { needed } else { needed | maximal })
}

/// Fails with `RETRY` if other clients keep creating or removing the name.
async fn open_entry(
    call: &Call<'_>,
    request: &Create,
    entry: &EntryPath,
    mut first: Option<&Prefetched>,
) -> SmbResult<Opened> {
    for _ in 0..TRIES {
        let known = first.take();
        match path::find_with(call, entry, known).await? {
            Some((stored, attr)) => {
                match Box::pin(open_existing(call, request, Some(stored), &attr, known)).await {
                    Err(Status::FILE_DELETED) => {}
                    result => return result,
                }
            }
            None if request.disposition.creates() => match Box::pin(create_new(call, request, entry)).await {
                Err(Status::OBJECT_NAME_COLLISION) if request.disposition != Disposition::Create => {}
                Err(Status::FILE_DELETED) => return Err(Status::OBJECT_PATH_NOT_FOUND),
                result => return result,
            },
            None => return Err(Status::OBJECT_NAME_NOT_FOUND),
        }
    }
    Err(Status::RETRY)
}

async fn create_new(call: &Call<'_>, request: &Create, entry: &EntryPath) -> SmbResult<Opened> {
    if call.tree.disk()?.share.read_only {
        return Err(Status::ACCESS_DENIED);
    }
    let access = grant(request, access::FILE_ALL)?;
    let directory = request.options & option::DIRECTORY != 0;
    let read_only = request.attributes & attribute::READONLY != 0;
    if read_only && request.options & option::DELETE_ON_CLOSE != 0 {
        return Err(Status::CANNOT_DELETE);
    }
    let (kind, mode) = match (directory, read_only) {
        (true, _) => (FileKind::Directory, DIRECTORY_MODE),
        (false, true) => (FileKind::File, Mode(FILE_MODE.0 & !0o222)),
        (false, false) => (FileKind::File, FILE_MODE),
    };
    let mode = call.tree.disk()?.creation_mode(directory, mode);
    let secured = match &request.contexts.security {
        Some(bytes) => Box::pin(security::first_attributes(call, bytes, kind)).await?,
        None => SetAttr::default(),
    };
    let flags = dos::first_flags(kind, request.attributes);
    let set = SetAttr { flags, mode_before_umask: Some(Mode(0o777)), ..secured };
    let target = |set| HandleTarget::New { entry: entry.clone(), directory, mode, set };
    let core = match open_handle(call, request, access, target(set), kind).await {
        // Cluster version 1 stores neither flags nor ACLs.
        Err(Status::NOT_SUPPORTED) => {
            Box::pin(open_handle(call, request, access, target(SetAttr::default()), kind)).await?
        }
        result => result?,
    };
    Ok(Opened { core, entry: Some(entry.clone()), access, action: CreateAction::Created })
}

async fn open_existing(
    call: &Call<'_>,
    request: &Create,
    entry: Option<EntryPath>,
    attr: &Attr,
    known: Option<&Prefetched>,
) -> SmbResult<Opened> {
    let access = match check_existing(call, request, entry.as_ref(), attr, known).await {
        Ok(access) => access,
        Err(refusal) => {
            // DELETE_PENDING comes before every other refusal.
            if let Some(EntryPath { dir, name, .. }) = entry {
                let check = CheckName { file: attr.file, dir, name };
                call.vfs.check_name(call.ctx, check).await.map_err(handle_status)?;
            }
            return Err(refusal);
        }
    };
    // Truncating is a write, whatever the open is for.
    let (opening, action) = match request.disposition {
        Disposition::Supersede => (access | access::WRITE_DATA, CreateAction::Superseded),
        other if other.truncates() => (access | access::WRITE_DATA, CreateAction::Overwritten),
        _ => (access, CreateAction::Opened),
    };
    let for_execution = access & access::ANY_READ == access::EXECUTE;
    let target = || HandleTarget::Existing { file: attr.file, entry: entry.clone(), for_execution };
    let (core, access) = match open_handle(call, request, opening, target(), attr.kind).await {
        // Only the core knows that the filesystem is a replica, where the most that is allowed is to read.
        Err(Status::MEDIA_WRITE_PROTECTED) if !request.disposition.truncates() => {
            let access = grant(request, access & attrs::READ_ONLY_ACCESS)
                .map_err(|_| Status::MEDIA_WRITE_PROTECTED)?;
            (Box::pin(open_handle(call, request, access, target(), attr.kind)).await?, access)
        }
        opened => (opened?, access),
    };
    Ok(Opened { core, entry, access, action })
}

/// The checks that involve no other open. Returns the access to grant.
async fn check_existing(
    call: &Call<'_>,
    request: &Create,
    entry: Option<&EntryPath>,
    attr: &Attr,
    known: Option<&Prefetched>,
) -> SmbResult<u32> {
    let (is_directory, truncate) = (attr.kind == FileKind::Directory, request.disposition.truncates());
    let is_link = attr.kind == FileKind::Symlink;
    if is_link && request.options & option::OPEN_REPARSE_POINT == 0 {
        return Err(Status::STOPPED_ON_SYMLINK);
    }
    if request.disposition == Disposition::Create {
        return Err(Status::OBJECT_NAME_COLLISION);
    }
    if is_directory && request.options & option::NON_DIRECTORY != 0 {
        return Err(Status::FILE_IS_A_DIRECTORY);
    }
    if !is_directory && request.options & option::DIRECTORY != 0 {
        return Err(Status::NOT_A_DIRECTORY);
    }
    if is_directory && truncate {
        return Err(Status::INVALID_PARAMETER);
    }
    let maximal = maximal_access(call, attr, entry.map(|entry| entry.dir), known).await?;
    // Clients ask to read a link in order to get its target, and to write it in order to set that.
    let no_data = match is_link {
        true if maximal & access::WRITE_ATTRIBUTES != 0 => {
            access::ANY_READ | access::ANY_WRITE | access::DELETE_CHILD
        }
        true => access::ANY_READ,
        false => 0,
    };
    let access = grant(&crate::privileges::moderate(request, attr, maximal), maximal | no_data)? & !no_data;
    if truncate && maximal & access::WRITE_DATA == 0 {
        return Err(Status::ACCESS_DENIED);
    }
    if truncate {
        dos::check_overwrite(attr, request.attributes)?;
    }
    // A directory need not be empty until it is closed.
    if !is_directory && request.options & option::DELETE_ON_CLOSE != 0 {
        check_deletable(call, attr).await?;
    }
    Ok(access)
}

pub(super) async fn open_handle(
    call: &Call<'_>,
    request: &Create,
    access: u32,
    target: HandleTarget,
    kind: FileKind,
) -> SmbResult<OpenHandleReply> {
    let handle = vfs::Handle {
        id: call.server.next_id(),
        mode: share_mode(access, request.share_access),
        delete_on_close: (request.options & option::DELETE_ON_CLOSE != 0).then(|| call.ctx.cred.clone()),
    };
    super::opening::open_handle(call, request, access, (handle, target), kind).await
}

/// Empties the file, and gives up the write access if the open had it only for that.
async fn truncate(call: &Call<'_>, request: &Create, open: &Open) -> SmbResult<Attr> {
    let set = SetAttr { size: Some(0), ..SetAttr::default() };
    let change = SetAttrOf { file: open.file, open: Some(open.core), set, if_ctime: None };
    let mut attr = call.vfs.setattr(call.ctx, change).await.map_err(status)?.attr;
    let set = dos::change(&call.ctx.cred, &attr, request.attributes | attribute::ARCHIVE);
    // The file is overwritten even if the user may not set its attributes.
    // A stream has no attributes of its own.
    if set != SetAttr::default()
        && open.extra.base.is_none()
        && open.set_attributes(call.vfs, call.ctx, set).await.is_ok()
    {
        attr = attrs::getattr(call, open.file).await?;
    }
    if open.access & access::ANY_WRITE == 0 {
        let mode = share_mode(open.access, request.share_access);
        open.apply(call.vfs, HandleOp::Reduce(mode)).await.map_err(status)?;
    }
    Ok(attr)
}

fn share_mode(granted: u32, shared: u32) -> HandleMode {
    let (has, denies) = (|rights: u32| granted & rights != 0, |bit: u32| shared & bit == 0);
    let access =
        Rights { read: has(access::ANY_READ), write: has(access::ANY_WRITE), delete: has(access::DELETE) };
    let deny = Rights {
        read: denies(sharing::READ),
        write: denies(sharing::WRITE),
        delete: denies(sharing::DELETE),
    };
    // An open for attributes only denies nothing (MS-FSA 2.1.5.1.2.2).
    HandleMode { access, deny: if access == Rights::NONE { Rights::NONE } else { deny } }
}
