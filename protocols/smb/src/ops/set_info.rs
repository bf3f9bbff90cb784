//! SET_INFO (MS-SMB2 3.3.5.21, MS-FSA 2.1.5.15).

use super::rename;
use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::open::{Open, check_deletable};
use crate::status::status;
use crate::{dos, times};
use smb_wire::flags::{access, attribute, info_type, option};
use smb_wire::request::SetInfo;
use smb_wire::set_info::{Basic, FileChange, TimeChange};
use smb_wire::{SmbResult, Status, reply};
use types::limits::{BLOCK_BYTES, FILE_BYTES_MAX};
use types::{Attr, FileKind, FsError, SetAttr, SetTime, Time};
use vfs::{HandleOp, SetAttrOf};

pub(super) async fn set_info(call: &Call<'_>, open: &Open, request: &SetInfo) -> SmbResult<Reply> {
    // A stream has the security descriptor of its file.
    let open = if request.info_type == info_type::FILE { open } else { open.of_file() };
    match request.info_type {
        info_type::FILE => {}
        info_type::SECURITY => {
            let reply = Box::pin(crate::security::set(call, open, request)).await?;
            times::note_changed(call, open).await;
            return Ok(reply);
        }
        info_type::FILESYSTEM => return Err(smb_wire::fs_info::refuse_change(request.class)),
        info_type::QUOTA => return Err(Status::NOT_SUPPORTED),
        _ => return Err(Status::INVALID_PARAMETER),
    }
    let change = FileChange::decode(request.class, &request.input)?;
    let needs_backup = match change {
        FileChange::Rename(_) | FileChange::Link(_) | FileChange::ExtendedAttributes(_) => true,
        FileChange::Disposition { delete } => delete && open.extra.base.is_some(),
        _ => false,
    };
    match change {
        FileChange::Basic(basic) => {
            let before = set_basic(call, open.of_file(), basic).await?;
            times::pin(open, &basic, &before);
            times::keep_ctime(call, open).await;
        }
        FileChange::Rename(target) => {
            Box::pin(rename::rename(call, open, &target)).await?;
            if let Some(lease) = open.continuity.lease() {
                lease.follow_rename(open);
            }
        }
        FileChange::Link(target) => Box::pin(rename::link(call, open, &target)).await?,
        FileChange::Disposition { delete } => set_disposition(call, open, delete).await?,
        FileChange::ExtendedAttributes(eas) => {
            open.require(access::WRITE_EA)?;
            Box::pin(super::ea::set(call, open.of_file().file, true, &eas)).await?;
        }
        FileChange::Position(position) => open.state.lock().position = position,
        FileChange::Mode(mode) => {
            let settable = option::MODE & !option::DELETE_ON_CLOSE;
            let mut state = open.state.lock();
            // Whether an open is synchronous is decided when it is created.
            let synchronous = |mode: u32| (mode & option::SYNCHRONOUS).count_ones();
            if mode & !settable != 0 || synchronous(mode) > synchronous(state.mode) {
                return Err(Status::INVALID_PARAMETER);
            }
            state.mode = state.mode & !settable | mode;
        }
        FileChange::EndOfFile(size) => resize(call, open, size).await?,
        // An allocation below the size truncates; a larger one reserves nothing.
        FileChange::Allocation(size) => {
            open.require(access::WRITE_DATA)?;
            if size < getattr(call, open.file).await?.size {
                resize(call, open, size).await?;
            }
        }
    }
    if needs_backup {
        times::note_changed(call, open).await;
    }
    Ok(Reply::ok(reply::set_info()))
}

async fn resize(call: &Call<'_>, open: &Open, size: u64) -> SmbResult<()> {
    // The allocation, in whole clusters, must be a valid size too.
    if open.kind == FileKind::Directory || size.next_multiple_of(BLOCK_BYTES as u64) > FILE_BYTES_MAX {
        return Err(Status::INVALID_PARAMETER);
    }
    let core = open.for_data(access::WRITE_DATA)?;
    if size > 0 {
        check_quota(call, open, size).await?;
    }
    let set = SetAttr { size: Some(size), ..SetAttr::default() };
    let change = SetAttrOf { file: open.file, open: Some(core), set, if_ctime: None };
    call.vfs.setattr(call.ctx, change).await.map_err(status)?;
    times::note_committed(call.server, open).await
}

/// Windows sets a file's size before it buffers writes under a lease, and expects a full disk to show then.
async fn check_quota(call: &Call<'_>, open: &Open, size: u64) -> SmbResult<()> {
    let request = vfs::StatFs { fs: open.file.fs, at: Some(open.file) };
    let space = call.vfs.statfs(call.ctx, request).await.map_err(status)?;
    if space.has_quotas && size > space.free {
        let attr = getattr(call, open.file).await?;
        if size.saturating_sub(attr.size.max(attr.used)) > space.free && !attr.flags.has(types::Flags::SPARSE)
        {
            return Err(Status::DISK_FULL);
        }
    }
    Ok(())
}

/// Returns the attributes from before the change.
async fn set_basic(call: &Call<'_>, open: &Open, basic: Basic) -> SmbResult<Attr> {
    open.require(access::WRITE_ATTRIBUTES)?;
    let misfit = if open.kind == FileKind::Directory { attribute::TEMPORARY } else { attribute::DIRECTORY };
    if basic.attributes & misfit != 0 {
        return Err(Status::INVALID_PARAMETER);
    }
    times::flush_file(call.server, open).await?;
    let attr = getattr(call, open.shown()).await?;
    let time = |change| if let TimeChange::Set(time) = change { Some(Time::from(time)) } else { None };
    let keeps =
        basic.attributes == 0 || basic.attributes == open.info(&attr, call.tree.disk()?.root).attributes;
    let set = SetAttr {
        btime: time(basic.creation),
        atime: time(basic.last_access).map(SetTime::At),
        mtime: time(basic.last_write).map(SetTime::At),
        ..if keeps { SetAttr::default() } else { dos::change(&call.ctx.cred, &attr, basic.attributes) }
    };
    if let (Some(ctime), None) = (time(basic.change), set.mode)
        && times::set_with_ctime(call.server, call.ctx, attr.file, set.clone(), ctime)
            .await
            .map_err(status)?
    {
        return Ok(attr);
    }
    if set != SetAttr::default() {
        match open.set_attributes(call.vfs, call.ctx, set.clone()).await {
            Err(FsError::NotSupported) => {
                open.set_attributes(call.vfs, call.ctx, dos::without_flags(&attr, set)).await
            }
            result => result,
        }
        .map_err(status)?;
    }
    Ok(attr)
}

async fn set_disposition(call: &Call<'_>, open: &Open, delete: bool) -> SmbResult<()> {
    open.require(access::DELETE)?;
    open.entry().ok_or(Status::CANNOT_DELETE)?;
    if delete {
        check_deletable(call, &getattr(call, open.file).await?).await?;
    }
    let deleter = delete.then(|| call.ctx.cred.clone());
    open.apply(call.vfs, HandleOp::SetDeletePending(deleter)).await.map_err(status)?;
    if let Some(lease) = open.continuity.lease() {
        lease.view.lock().deletes_on_close |= delete;
    }
    Ok(())
}
