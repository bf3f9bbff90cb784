//! CREATE (MS-SMB2 3.3.5.9, MS-FSA 2.1.5.1): opens or creates a file or directory.

use crate::attrs::{self, maximal_access};
use crate::call::{Call, Created, Reply};
use crate::files::{File, Opener, ShareMode};
use crate::open::{Open, OpenState, check_deletable};
use crate::path::{self, Entry};
use crate::status::status;
use crate::tree::Handle;
use parking_lot::Mutex;
use smb_wire::flags::{access, attribute, option, sharing};
use smb_wire::reply::{self, CreateAction, CreateContext};
use smb_wire::request::{Create, Disposition};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use types::{Attr, FileKind, FsError, Mode, SetAttr};
use vfs::{Close, CreateHow, Mkdir, OpenAccess, OpenId, OpenTarget, Reopen, Vfs};

const FILE_MODE: Mode = Mode(0o644);
const DIRECTORY_MODE: Mode = Mode(0o755);

/// An open that is registered in the core and with its file.
struct Opened {
    file: Arc<File>,
    core: Option<OpenId>,
    access: u32,
    attr: Attr,
    action: CreateAction,
}

pub(super) async fn create<V: Vfs>(call: &Call<'_, V>, request: &Create) -> SmbResult<Reply> {
    validate(request)?;
    let permit =
        call.connection.opens.clone().try_acquire_owned().map_err(|_| Status::INSUFFICIENT_RESOURCES)?;
    let id = call.server.next_id();
    let entry = path::resolve(call, &request.path).await?;
    let parent = entry.as_ref().map(|entry| entry.dir);
    let Opened { file, core, access, attr, action } = match entry {
        Some(entry) => open_entry(call, request, id, entry).await?,
        None => {
            open_existing(call, request, id, None, attrs::getattr(call, call.tree.disk()?.root).await?)
                .await?
        }
    };
    let open = Arc::new(Open {
        id,
        file,
        kind: attr.kind,
        core,
        access,
        ctx: call.ctx.clone(),
        state: Mutex::new(OpenState { mode: request.options & option::MODE, ..OpenState::default() }),
        scan: None.into(),
        _permit: permit,
    });
    let info = open.info(&attr);
    let handle = match call.tree.add(id, Handle::File(open.clone())) {
        Ok(handle) => handle,
        Err(status) => return open.close(call.server).await.and(Err(status)),
    };
    let mut contexts = Vec::new();
    if request.contexts.maximal_access {
        contexts.extend(maximal_access(call, &attr, parent).await.map(CreateContext::MaximalAccess));
    }
    if request.contexts.on_disk_id {
        contexts.push(CreateContext::OnDiskId { file: info.id, volume: attr.file.fs.0.into() });
    }
    Ok(Reply::ok(reply::create(action, &info, handle, &contexts)).creating(Created::Handle(handle)))
}

fn validate(request: &Create) -> SmbResult<()> {
    let has = |options| request.options & options != 0;
    let is_temporary = request.attributes & attribute::TEMPORARY != 0;
    let may_delete = wanted(request) & (access::DELETE | access::MAXIMUM_ALLOWED) != 0;
    if has(option::RESERVED)
        || request.share_access & !sharing::ALL != 0
        || (has(option::DIRECTORY)
            && (has(option::NON_DIRECTORY) || request.disposition.truncates() || is_temporary))
    {
        Err(Status::INVALID_PARAMETER)
    } else if has(option::OPEN_BY_FILE_ID | option::RESERVE_OPFILTER) {
        Err(Status::NOT_SUPPORTED)
    } else if request.desired_access & access::RESERVED != 0
        || request.desired_access == 0
        || (has(option::DELETE_ON_CLOSE) && !may_delete)
    {
        Err(Status::ACCESS_DENIED)
    } else if request.desired_access & access::SYSTEM_SECURITY != 0 {
        Err(Status::PRIVILEGE_NOT_HELD)
    } else if request.contexts.extended_attributes {
        Err(Status::EAS_NOT_SUPPORTED)
    } else if request.contexts.timewarp || request.contexts.durable_reconnect {
        Err(Status::OBJECT_NAME_NOT_FOUND)
    } else {
        Ok(())
    }
}

/// The desired access with its generic rights expanded.
fn wanted(request: &Create) -> u32 {
    let generic = [
        (access::GENERIC_ALL, access::FILE_ALL),
        (access::GENERIC_READ, access::FILE_READ),
        (access::GENERIC_WRITE, access::FILE_WRITE),
        (access::GENERIC_EXECUTE, access::FILE_EXECUTE),
    ];
    let expand =
        |mask: u32, (bit, rights): (u32, u32)| if mask & bit == 0 { mask } else { mask & !bit | rights };
    generic.into_iter().fold(request.desired_access, expand)
}

fn grant(request: &Create, maximal: u32) -> SmbResult<u32> {
    let wanted = wanted(request);
    let mut needed = wanted & !access::MAXIMUM_ALLOWED;
    if request.options & option::DELETE_ON_CLOSE != 0 {
        needed |= access::DELETE;
    }
    if needed & !maximal != 0 {
        return Err(Status::ACCESS_DENIED);
    }
    Ok(if wanted & access::MAXIMUM_ALLOWED == 0 { needed } else { maximal })
}

/// Fails with `RETRY` if another client creates or removes the name at the same time.
async fn open_entry<V: Vfs>(
    call: &Call<'_, V>,
    request: &Create,
    id: u64,
    entry: Entry,
) -> SmbResult<Opened> {
    let mut found = entry.find(call).await?;
    if found.is_none() && request.disposition.creates() {
        let _guard = call.server.files.guard_name(&entry).await;
        found = entry.find(call).await?;
        if found.is_none() {
            return Box::pin(create_new(call, request, id, entry)).await.map_err(|status| match status {
                Status::OBJECT_NAME_COLLISION if request.disposition != Disposition::Create => Status::RETRY,
                Status::FILE_DELETED => Status::OBJECT_PATH_NOT_FOUND,
                status => status,
            });
        }
    }
    let (entry, attr) = found.ok_or(Status::OBJECT_NAME_NOT_FOUND)?;
    match Box::pin(open_existing(call, request, id, Some(entry), attr)).await {
        Err(Status::FILE_DELETED) => Err(Status::RETRY),
        result => result,
    }
}

async fn create_new<V: Vfs>(
    call: &Call<'_, V>,
    request: &Create,
    id: u64,
    entry: Entry,
) -> SmbResult<Opened> {
    if call.tree.disk()?.share.read_only {
        return Err(Status::ACCESS_DENIED);
    }
    call.server.files.check_not_deleted(entry.dir)?;
    let mode = ShareMode { access: grant(request, access::FILE_ALL)?, sharing: request.share_access };
    let (dir, name, set) = (entry.dir, entry.name.clone(), SetAttr::default());
    let (core, attr) = if request.options & option::DIRECTORY != 0 {
        let made = call.vfs.mkdir(call.ctx, Mkdir { dir, name, mode: DIRECTORY_MODE, set }).await;
        (None, made.map_err(status)?.attr)
    } else {
        let read_only = request.attributes & attribute::READONLY != 0;
        if read_only && request.options & option::DELETE_ON_CLOSE != 0 {
            return Err(Status::CANNOT_DELETE);
        }
        let create =
            vfs::Create { how: CreateHow::Guarded, mode: attrs::with_read_only(FILE_MODE, read_only), set };
        let open = vfs::Open { create: Some(create), ..core_open(OpenTarget::Entry { dir, name }, mode) };
        let opened = call.vfs.open(call.ctx, open).await.map_err(status)?;
        (Some(opened.open), opened.attr)
    };
    let file = call.server.files.get(attr.file);
    file.state.lock().opens.insert(id, Opener { mode, entry: Some(entry) });
    Ok(Opened { file, core, access: mode.access, attr, action: CreateAction::Created })
}

async fn open_existing<V: Vfs>(
    call: &Call<'_, V>,
    request: &Create,
    id: u64,
    entry: Option<Entry>,
    mut attr: Attr,
) -> SmbResult<Opened> {
    let file = call.server.files.get(attr.file);
    let gate = file.gate.lock().await;
    let (is_directory, truncate) = (attr.kind == FileKind::Directory, request.disposition.truncates());
    if file.state.lock().is_delete_pending(entry.as_ref()) {
        // Without opens, the name is being removed right now.
        return Err(if file.state.lock().opens.is_empty() { Status::RETRY } else { Status::DELETE_PENDING });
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
    let maximal = maximal_access(call, &attr, entry.as_ref().map(|entry| entry.dir)).await?;
    let mode = ShareMode { access: grant(request, maximal)?, sharing: request.share_access };
    if truncate && maximal & access::WRITE_DATA == 0 {
        return Err(Status::ACCESS_DENIED);
    }
    if request.options & option::DELETE_ON_CLOSE != 0 {
        check_deletable(call.vfs, &attr).await?;
    }
    // Truncating is a write, whatever the open is for.
    let opening =
        if truncate { ShareMode { access: mode.access | access::WRITE_DATA, ..mode } } else { mode };
    file.state.lock().check_sharing(opening)?;

    let mut core = None;
    if attr.kind == FileKind::File && opening.uses() != 0 {
        let open = vfs::Open { truncate, ..core_open(OpenTarget::File(attr.file), opening) };
        let opened = call.vfs.open(call.ctx, open).await.map_err(status)?;
        let (open, access, deny) = (opened.open, data_bits(mode.uses()), data_bits(mode.denies()));
        let settled = match opened.attr.links {
            0 => Err(FsError::Stale),
            _ if opening.uses() == mode.uses() => Ok(()),
            _ => call.vfs.reopen(call.ctx, Reopen { open, access, deny }).await,
        };
        if let Err(error) = settled {
            return Err(status(call.vfs.close(call.ctx, Close { open }).await.err().unwrap_or(error)));
        }
        (core, attr) = (Some(open), opened.attr);
    }
    file.state.lock().opens.insert(id, Opener { mode, entry });
    drop(gate);
    let action = match request.disposition {
        Disposition::Supersede => CreateAction::Superseded,
        _ if truncate => CreateAction::Overwritten,
        _ => CreateAction::Opened,
    };
    Ok(Opened { file, core, access: mode.access, attr, action })
}

fn core_open(target: OpenTarget, mode: ShareMode) -> vfs::Open {
    vfs::Open {
        target,
        access: data_bits(mode.uses()),
        deny: data_bits(mode.denies()),
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: mode.access & access::ANY_READ == access::EXECUTE,
    }
}

fn data_bits(bits: u32) -> OpenAccess {
    OpenAccess { read: bits & sharing::READ != 0, write: bits & sharing::WRITE != 0 }
}
