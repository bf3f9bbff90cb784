//! An open file or directory, and its end.

use crate::attrs::file_info;
use crate::call::Call;
use crate::ops::query_directory::Scan;
use crate::server::Server;
use crate::status::status;
use parking_lot::Mutex;
use smb_wire::file_info::FileInfo;
use smb_wire::flags::{access, option};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedSemaphorePermit};
use types::{Attr, ByteRange, Cookie, Cred, FileId, FileKind, FsError, SetAttr};
use vfs::{
    Commit, Ctx, EntryPath, FsResult, HandleLock, HandleOp, HandleState, OpenId, OpenName, ReadDir, RemoveIf,
    SetAttrOf, UseHandle, Verifier, Vfs,
};

pub(crate) struct Open {
    pub(crate) file: FileId,
    pub(crate) kind: FileKind,
    /// The handle in the core.
    pub(crate) core: OpenId,
    pub(crate) access: u32,
    /// The user that opened it.
    pub(crate) ctx: Ctx,
    pub(crate) state: Mutex<OpenState>,
    /// Its byte-range locks. Held across the calls to the core that change them.
    pub(crate) locks: AsyncMutex<Vec<HandleLock>>,
    /// Wakes the blocked locks of the file.
    pub(crate) released: Arc<Notify>,
    pub(crate) scan: AsyncMutex<Option<Scan>>,
    pub(crate) extra: crate::extra::Extra,
    pub(crate) continuity: crate::continuity::Continuity,
    pub(crate) _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
pub(crate) struct OpenState {
    pub(crate) closed: bool,
    /// Its name in the core's latest reply; `None` for the root of a share.
    pub(crate) entry: Option<EntryPath>,
    /// Create options, as FileModeInformation has them.
    pub(crate) mode: u32,
    pub(crate) position: u64,
    /// The verifier of the first write.
    pub(crate) verifier: Option<Verifier>,
    pub(crate) times: crate::times::Times,
}

impl Open {
    /// Fails unless the open has one of `rights`.
    pub(crate) fn require(&self, rights: u32) -> SmbResult<()> {
        if self.access & rights == 0 { Err(Status::ACCESS_DENIED) } else { Ok(()) }
    }

    /// The open in the core, for an operation on data that needs one of `rights`.
    pub(crate) fn for_data(&self, rights: u32) -> SmbResult<OpenId> {
        if self.kind == FileKind::Directory {
            return Err(Status::INVALID_DEVICE_REQUEST);
        }
        self.require(rights).map(|()| self.core)
    }

    /// Runs a request on the handle in the core.
    pub(crate) async fn apply(&self, vfs: &dyn Vfs, op: HandleOp) -> FsResult<HandleState> {
        let state = vfs.use_handle(&self.ctx, UseHandle { file: self.file, open: self.core, op }).await?;
        self.follow(&state);
        Ok(state)
    }

    /// Follows a rename through any handle, which may be on another server or share.
    pub(crate) fn follow(&self, now: &HandleState) {
        let (Some(own), Some(OpenName { entry, .. })) = (&mut self.state.lock().entry, &now.name) else {
            return;
        };
        if own.dir == entry.dir {
            own.name = entry.name.clone();
        } else {
            own.clone_from(entry);
        }
    }

    pub(crate) fn entry(&self) -> Option<EntryPath> {
        self.state.lock().entry.clone()
    }

    pub(crate) fn info(&self, attr: &Attr, root: FileId) -> FileInfo {
        file_info(attr, root, self.entry().as_ref().map(|entry| &entry.name))
    }

    /// Makes the file's data durable; fails if writes through this open were lost.
    pub(crate) async fn flush(&self, vfs: &dyn Vfs) -> SmbResult<()> {
        let written = self.state.lock().verifier;
        let commit = Commit { file: self.file, range: ByteRange::ALL };
        let committed = vfs.commit(&self.ctx, commit).await.map_err(status)?.verifier;
        if written.is_some_and(|written| written != committed) {
            Err(Status::UNEXPECTED_IO_ERROR)
        } else {
            Ok(())
        }
    }

    /// Changes attributes. The handle's rights decide on times and flags, and the user's on anything else.
    pub(crate) async fn set_attributes(&self, vfs: &dyn Vfs, user: &Ctx, set: SetAttr) -> FsResult<()> {
        let only_times = set
            == SetAttr {
                atime: set.atime,
                mtime: set.mtime,
                btime: set.btime,
                flags: set.flags,
                ..SetAttr::default()
            };
        if only_times && self.access & access::WRITE_ATTRIBUTES != 0 {
            return set_granted(vfs, user, self.shown(), set).await;
        }
        vfs.setattr(user, SetAttrOf { file: self.shown(), open: None, set, if_ctime: None }).await.map(drop)
    }

    /// Ends the blocked locks of this open, and refuses new ones.
    pub(crate) fn mark_closed(&self) {
        self.state.lock().closed = true;
        self.released.notify_waiters();
    }

    /// Releases locks and share modes, carries out a pending delete, and flushes what was written. The open is
    /// closed even if an error is returned.
    pub(crate) async fn close(&self, server: &Server) -> SmbResult<()> {
        let vfs = &*server.vfs;
        self.mark_closed();
        if !server.durables.end(self) {
            return Ok(());
        }
        let has_written = self.state.lock().verifier.is_some();
        let mut result = crate::times::flush(server, self).await;
        result = result.and(self.release(server).await.map_err(status));
        // Last, so that other clients do not wait for the drives and a deleted file is not written at all.
        if has_written {
            result = result.and(self.flush(vfs).await.or_else(|status| match status {
                Status::FILE_DELETED => Ok(()),
                status => Err(status),
            }));
        }
        if let Some(base) = &self.extra.base {
            result = result.and(base.release(server).await.map_err(status));
        }
        // A close cannot be repeated.
        result.map_err(|status| if status == Status::RETRY { Status::IO_TIMEOUT } else { status })
    }

    /// Ends the handle in the core. The last handle of a delete-pending name removes the name.
    async fn release(&self, server: &Server) -> FsResult<()> {
        if self.extra.is_released {
            return Ok(());
        }
        let vfs = &*server.vfs;
        // A directory that still has entries is not deleted on close (MS-FSA 2.1.5.5).
        let deletes = self.state.lock().mode & option::DELETE_ON_CLOSE != 0;
        let stays = deletes
            && self.kind == FileKind::Directory
            && vfs
                .getattr(&self.ctx, vfs::GetAttr { file: self.file })
                .await
                .is_ok_and(|it| it.attr.size > 0);
        let locks = self.locks.lock().await;
        let closed = self.apply(vfs, if stays { HandleOp::Forget } else { HandleOp::Close }).await?;
        if !locks.is_empty() {
            self.released.notify_waiters();
        }
        drop(locks);
        crate::persistent::erase(server, self).await;
        let HandleState {
            name: Some(OpenName { entry, deleter: Some(user), .. }), must_delete: true, ..
        } = closed
        else {
            return Ok(());
        };
        let remove = RemoveIf { dir: entry.dir, name: entry.name, file: self.file };
        let ctx = |cred| Ctx { origin: self.ctx.origin.clone(), ..server.ctx(cred) };
        let mut removed = vfs.remove_if(&ctx(user), remove.clone()).await;
        // The handle that asked for the deletion had the right to, whatever the permissions are now.
        if removed == Err(FsError::AccessDenied) {
            removed = vfs.remove_if(&ctx(Cred::root()), remove).await;
        }
        self.forget(vfs).await;
        match removed {
            // A client of another protocol may have renamed or replaced the file.
            Ok(_) | Err(FsError::NotFound | FsError::NotDirectory | FsError::Stale) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Ends the handle in the core without deleting anything.
    pub(crate) async fn forget(&self, vfs: &dyn Vfs) {
        if let Err(error) = self.apply(vfs, HandleOp::Forget).await {
            tracing::debug!(file = %self.file, %error, "the handle was already lost");
        }
    }
}

/// The context for a request that a handle's rights allow. The core would check the user's current permissions.
pub(crate) fn granted(user: &Ctx) -> Ctx {
    Ctx { cred: Cred::root(), ..user.clone() }
}

/// Sets times and flags that a handle's rights allow. The user tries first, so that audit records have their id.
pub(crate) async fn set_granted(vfs: &dyn Vfs, user: &Ctx, file: FileId, set: SetAttr) -> FsResult<()> {
    change_granted(vfs, user, SetAttrOf { file, open: None, set, if_ctime: None }).await
}

/// Like [`set_granted`], for a whole request.
pub(crate) async fn change_granted(vfs: &dyn Vfs, user: &Ctx, change: SetAttrOf) -> FsResult<()> {
    match vfs.setattr(user, change.clone()).await {
        Err(FsError::NotPermitted | FsError::AccessDenied) => {
            vfs.setattr(&granted(user), change).await.map(drop)
        }
        result => result.map(drop),
    }
}

/// Fails if a read or write would end beyond the largest offset.
pub(crate) fn check_range(offset: u64, length: u64) -> SmbResult<()> {
    if offset.saturating_add(length) > i64::MAX as u64 { Err(Status::INVALID_PARAMETER) } else { Ok(()) }
}

/// Fails for a read-only file and for a directory with entries.
pub(crate) async fn check_deletable(call: &Call<'_>, attr: &Attr) -> SmbResult<()> {
    if crate::attrs::is_read_only(attr) {
        return Err(Status::CANNOT_DELETE);
    }
    if attr.kind == FileKind::Directory {
        // Removing a directory needs no right to list it.
        let first = ReadDir { dir: attr.file, after: Cookie::START, limit: 1, attrs: false };
        let listed = call.vfs.readdir(&call.server.ctx(Cred::root()), first).await.map_err(status)?;
        if !listed.entries.is_empty() {
            return Err(Status::DIRECTORY_NOT_EMPTY);
        }
    }
    Ok(())
}
