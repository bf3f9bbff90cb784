//! An open file or directory, and its end.

use crate::attrs::file_info;
use crate::files::File;
use crate::ops::query_directory::Scan;
use crate::path::Entry;
use crate::server::Server;
use crate::status::status;
use parking_lot::Mutex;
use smb_wire::file_info::FileInfo;
use smb_wire::flags::option;
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use types::{AccessMask, Attr, ByteRange, Cookie, Cred, FileKind, FsError, SetAttr, SetTime, Time};
use vfs::{
    Access, Close, Commit, Ctx, FsResult, LockOwner, Lookup, OpenId, ReadDir, ReleaseOwner, RemoveIf,
    SetAttrOf, Verifier, Vfs,
};

pub(crate) struct Open {
    pub(crate) id: u64,
    pub(crate) file: Arc<File>,
    pub(crate) kind: FileKind,
    /// The open in the core. Directories, special files and opens for attributes only have none.
    pub(crate) core: Option<OpenId>,
    pub(crate) access: u32,
    /// The user that opened it.
    pub(crate) ctx: Ctx,
    pub(crate) state: Mutex<OpenState>,
    pub(crate) scan: tokio::sync::Mutex<Option<Scan>>,
    pub(crate) _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
pub(crate) struct OpenState {
    pub(crate) closed: bool,
    /// Create options, as FileModeInformation has them.
    pub(crate) mode: u32,
    pub(crate) position: u64,
    /// The verifier of the first write.
    pub(crate) verifier: Option<Verifier>,
    pub(crate) has_locked: bool,
    /// A modification time that the client set, which writes through this open must not change.
    pub(crate) pinned_mtime: Option<Time>,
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
        self.require(rights)?;
        self.core.ok_or(Status::ACCESS_DENIED)
    }

    /// Fails if the range ends beyond the largest offset or a byte-range lock forbids the I/O.
    pub(crate) fn check_io(&self, offset: u64, length: u64, write: bool) -> SmbResult<()> {
        if offset.saturating_add(length) > i64::MAX as u64 {
            return Err(Status::INVALID_PARAMETER);
        }
        let blocked = self.file.state.lock().ranges.blocks_io(self.id, offset, length, write);
        if blocked { Err(Status::FILE_LOCK_CONFLICT) } else { Ok(()) }
    }

    pub(crate) fn lock_owner(&self) -> LockOwner {
        LockOwner { client: self.ctx.client, owner: self.id }
    }

    pub(crate) fn entry(&self) -> Option<Entry> {
        self.file.state.lock().opens.get(&self.id)?.entry.clone()
    }

    pub(crate) fn info(&self, attr: &Attr) -> FileInfo {
        file_info(attr, self.entry().as_ref().map(|entry| &entry.name))
    }

    /// Makes the file's data durable; fails if writes through this open were lost.
    pub(crate) async fn flush<V: Vfs>(&self, vfs: &V) -> SmbResult<()> {
        let written = self.state.lock().verifier;
        let commit = Commit { file: self.file.id, range: ByteRange::new(0, u64::MAX) };
        let committed = vfs.commit(&self.ctx, commit).await.map_err(status)?.verifier;
        if written.is_some_and(|written| written != committed) {
            Err(Status::UNEXPECTED_IO_ERROR)
        } else {
            Ok(())
        }
    }

    /// Changes attributes. On Windows the right to write a file includes setting its times, which POSIX leaves
    /// to the owner; so a user that may write sets times as the owner.
    pub(crate) async fn set_attributes<V: Vfs>(&self, vfs: &V, user: &Ctx, set: SetAttr) -> FsResult<()> {
        let only_times =
            set == SetAttr { atime: set.atime, mtime: set.mtime, btime: set.btime, ..SetAttr::default() };
        let change = SetAttrOf { file: self.file.id, open: None, set, if_ctime: None };
        match vfs.setattr(user, change.clone()).await {
            Err(FsError::NotPermitted) if only_times => {
                let rights = vfs.access(user, Access { file: self.file.id, mask: AccessMask::WRITE }).await?;
                if rights.granted.is_empty() {
                    return Err(FsError::NotPermitted);
                }
                vfs.setattr(&Ctx::new(Cred::user(rights.attr.uid, rights.attr.gid)), change).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// Restores a pinned modification time after a change of the content.
    pub(crate) async fn restore_mtime<V: Vfs>(&self, vfs: &V) -> SmbResult<()> {
        let Some(mtime) = self.state.lock().pinned_mtime else { return Ok(()) };
        let set = SetAttr { mtime: Some(SetTime::At(mtime)), ..SetAttr::default() };
        self.set_attributes(vfs, &self.ctx, set).await.map_err(status)
    }

    /// Ends the blocked locks of this open, and refuses new ones.
    pub(crate) fn mark_closed(&self) {
        self.state.lock().closed = true;
        self.file.released.notify_waiters();
    }

    /// Releases locks and share modes, carries out a pending delete, and flushes what was written. The open is
    /// closed even if an error is returned.
    pub(crate) async fn close<V: Vfs>(&self, server: &Server<V>) -> SmbResult<()> {
        let vfs = &*server.vfs;
        self.mark_closed();
        let has_written = self.state.lock().verifier.is_some();
        let mut result = if has_written { self.restore_mtime(vfs).await } else { Ok(()) };
        let (released, deletions) = self.release(vfs).await;
        result = result.and(released.map_err(status));
        for (entry, user) in deletions {
            // No SMB client can put another file at the name between the check and the removal.
            let _guard = server.files.guard_name(&entry).await;
            result = result.and(self.delete(vfs, &user, entry.clone()).await.map_err(status));
            self.file.state.lock().set_delete_pending(&entry, None);
        }
        // Last, so that other clients do not wait for the drives and a deleted file is not written at all.
        if has_written {
            result = result.and(self.flush(vfs).await.or_else(|status| match status {
                Status::FILE_DELETED => Ok(()),
                status => Err(status),
            }));
        }
        // A close cannot be repeated.
        result.map_err(|status| if status == Status::RETRY { Status::IO_TIMEOUT } else { status })
    }

    /// Takes the open out of the core and of its file. The last open also returns the names to remove.
    async fn release<V: Vfs>(&self, vfs: &V) -> (FsResult<()>, Vec<(Entry, Ctx)>) {
        let _gate = self.file.gate.lock().await;
        let (mode, has_locked) = {
            let state = self.state.lock();
            (state.mode, state.has_locked)
        };
        let mut result = Ok(());
        if has_locked {
            let release = ReleaseOwner { file: self.file.id, owner: self.lock_owner() };
            result = vfs.release_owner(&self.ctx, release).await;
        }
        if let Some(open) = self.core {
            result = result.and(vfs.close(&self.ctx, Close { open }).await);
        }
        let mut state = self.file.state.lock();
        state.ranges.remove_open(self.id);
        self.file.released.notify_waiters();
        let entry = state.opens.remove(&self.id).and_then(|opener| opener.entry);
        if let Some(entry) = entry.filter(|_| mode & option::DELETE_ON_CLOSE != 0) {
            state.set_delete_pending(&entry, Some(&self.ctx));
        }
        (result, if state.opens.is_empty() { state.deletions.clone() } else { Vec::new() })
    }

    /// Whether `entry` still names this file; a client of another protocol may have renamed or replaced it.
    pub(crate) async fn is_at<V: Vfs>(&self, vfs: &V, user: &Ctx, entry: &Entry) -> FsResult<bool> {
        match vfs.lookup(user, Lookup { dir: entry.dir, name: entry.name.clone() }).await {
            Ok(found) => Ok(found.attr.file == self.file.id),
            Err(FsError::NotFound | FsError::Stale) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn delete<V: Vfs>(&self, vfs: &V, user: &Ctx, entry: Entry) -> FsResult<()> {
        // A client of another protocol may have renamed or replaced the file.
        match vfs.remove_if(user, RemoveIf { dir: entry.dir, name: entry.name, file: self.file.id }).await {
            Ok(_) | Err(FsError::NotFound | FsError::Stale) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Fails for a read-only file and for a directory with entries.
pub(crate) async fn check_deletable<V: Vfs>(vfs: &V, attr: &Attr) -> SmbResult<()> {
    if crate::attrs::is_read_only(attr) {
        return Err(Status::CANNOT_DELETE);
    }
    if attr.kind == FileKind::Directory {
        // Removing a directory needs no right to list it.
        let first = ReadDir { dir: attr.file, after: Cookie::START, limit: 1, attrs: false };
        if !vfs.readdir(&Ctx::new(Cred::root()), first).await.map_err(status)?.entries.is_empty() {
            return Err(Status::DIRECTORY_NOT_EMPTY);
        }
    }
    Ok(())
}
