//! Downloads, uploads and copies, in steps of bounded size.
//!
//! An upload writes a staged file, which gets its name only when it is complete and durable.

use super::in_use::error_with_holders;
use super::{entry, files_of, owned_like};
use admin::{ControlError, ErrorKind, FileEntry, FileReader, FileWriter};
use bytes::{Bytes, BytesMut};
use env::SpawnOn;
use heads::Heads;
use heads::file_path::{FilePath, root};
use std::sync::Arc;
use types::limits::IO_BYTES_MAX;
use types::{
    AclChange, Attr, ByteRange, FileId, FileKind, FlagChange, Flags, FsError, Mode, Name, Retention, SetAttr,
    SetTime,
};
use vfs::{
    CloneRange, Close, Commit, CreateStream, Durability, FsResult, GetSystem, GetXattr, ListStreams,
    ListXattr, Open, OpenAccess, OpenId, OpenReply, OpenTarget, Put, PutIf, PutSource, Read, Seek, SeekWhat,
    SetAttrOf, SetSystem, SetXattr, SetXattrHow, Stage, Verifier, Vfs, Write, WriteOffset,
};

const FILE_MODE: Mode = Mode(0o644);
/// New content does not inherit setuid and setgid.
const PERMISSION_BITS: u16 = 0o777;

/// Dropping it closes the file.
pub(super) struct OpenFile {
    vfs: Arc<dyn Vfs>,
    open: OpenId,
    pub(super) attr: Attr,
    /// Of the first unstable write. Another verifier at the commit means that a fail-over has lost data.
    verifier: Option<Verifier>,
}

impl OpenFile {
    /// Opens in a task of its own, so that the file is closed if the client disconnects meanwhile.
    async fn new(
        vfs: Arc<dyn Vfs>,
        open: impl Future<Output = FsResult<OpenReply>> + Send + 'static,
    ) -> FsResult<OpenFile> {
        let opened = async move {
            open.await.map(|OpenReply { open, attr, .. }| OpenFile { vfs, open, attr, verifier: None })
        };
        env::spawn(opened).await.unwrap_or(Err(FsError::Io))
    }

    pub(super) async fn existing(vfs: Arc<dyn Vfs>, file: FileId, write: bool) -> FsResult<OpenFile> {
        let request = Open {
            target: OpenTarget::File(file),
            access: OpenAccess { read: true, write },
            deny: OpenAccess::default(),
            create: None,
            truncate: false,
            reclaim: false,
            for_execution: false,
        };
        OpenFile::new(vfs.clone(), async move { vfs.open(&root(), request).await }).await
    }

    /// Reads the beginning of a range.
    pub(super) async fn read(&self, offset: u64, end: u64) -> FsResult<Bytes> {
        let length = u32::try_from(end.saturating_sub(offset).min(IO_BYTES_MAX as u64)).unwrap_or(u32::MAX);
        let read = Read { file: self.attr.file, open: Some(self.open), offset, length };
        Ok(self.vfs.read(&root(), read).await?.data)
    }

    /// The start of the next data or hole, or else the size at the time of the open.
    pub(super) async fn seek(&self, offset: u64, what: SeekWhat) -> FsResult<u64> {
        match self.vfs.seek(&root(), Seek { file: self.attr.file, offset, what }).await {
            Err(FsError::NothingThere) => Ok(self.attr.size),
            found => Ok(found?.offset.min(self.attr.size)),
        }
    }

    async fn write(&mut self, offset: u64, data: Bytes) -> FsResult<()> {
        let (file, offset) = (self.attr.file, WriteOffset::At(offset));
        let request = Write { file, open: Some(self.open), offset, data, durability: Durability::Unstable };
        let reply = self.vfs.write(&root(), request).await?;
        self.verifier.get_or_insert(reply.verifier);
        Ok(())
    }

    async fn commit(&self) -> FsResult<()> {
        let commit = Commit { file: self.attr.file, range: ByteRange { offset: 0, end: u64::MAX } };
        let committed = self.vfs.commit(&root(), commit).await?;
        if self.verifier.is_some_and(|first| first != committed.verifier) {
            Err(FsError::Stale)
        } else {
            Ok(())
        }
    }

    async fn set(&self, set: SetAttr) -> FsResult<()> {
        let change = SetAttrOf { file: self.attr.file, open: Some(self.open), set, if_ctime: None };
        self.vfs.setattr(&root(), change).await.map(drop)
    }

    /// Durably gives this empty file the data and holes of `source`, sharing the data where that is possible.
    async fn copy_data(&mut self, source: &OpenFile) -> FsResult<()> {
        let clone = CloneRange {
            from_open: Some(source.open),
            to_open: Some(self.open),
            ..CloneRange::whole(source.attr.file, self.attr.file)
        };
        match self.vfs.clone_range(&root(), clone).await {
            Err(FsError::CrossFilesystem | FsError::NotSupported) => {}
            cloned => return cloned,
        }
        let mut offset = 0;
        while offset < source.attr.size {
            offset = source.seek(offset, SeekWhat::Data).await?;
            let end = source.seek(offset, SeekWhat::Hole).await?;
            while offset < end {
                let data = source.read(offset, end).await?;
                let length = data.len() as u64;
                if length == 0 {
                    // The source was truncated.
                    return Err(FsError::Busy);
                }
                self.write(offset, data).await?;
                offset += length;
            }
        }
        self.commit().await?;
        self.set(SetAttr { size: Some(source.attr.size), ..SetAttr::default() }).await
    }

    /// Copies extended and system attributes. Returns those that describe the content, which the put must set.
    async fn copy_attributes(&self, source: FileId) -> FsResult<Vec<(Name, Bytes)>> {
        let (vfs, ctx, file) = (&self.vfs, root(), self.attr.file);
        copy_xattrs(vfs, source, file, b"").await?;
        let mut fresh = Vec::new();
        for (name, stored) in vfs.getsystem(&ctx, GetSystem { file: source }).await?.values {
            let Some(value) = heads::attribute_of_copy(&name, stored.value) else { continue };
            if stored.fresh {
                fresh.push((name, value));
            } else {
                let request = SetSystem { file, name, value: Some(value), if_content: None, if_value: None };
                vfs.setsystem(&ctx, request).await?;
            }
        }
        Ok(fresh)
    }
}

/// Gives a file or directory the named streams of `source`.
pub(super) async fn copy_streams(vfs: &Arc<dyn Vfs>, source: FileId, file: FileId) -> FsResult<()> {
    let ctx = root();
    let streams = match vfs.list_streams(&ctx, ListStreams { file: source, only: None }).await {
        // A cluster at version 1 has no streams.
        Err(FsError::NotSupported) => Vec::new(),
        streams => streams?,
    };
    for stream in streams {
        let from = OpenFile::existing(vfs.clone(), stream.attr.file, false).await?;
        let new = vfs.create_stream(&ctx, CreateStream { file, name: stream.name }).await?;
        OpenFile::existing(vfs.clone(), new.attr.file, true).await?.copy_data(&from).await?;
    }
    Ok(())
}

/// Copies the extended attributes whose names begin with `prefix`.
pub(super) async fn copy_xattrs(
    vfs: &Arc<dyn Vfs>,
    source: FileId,
    file: FileId,
    prefix: &[u8],
) -> FsResult<()> {
    let ctx = root();
    let mut names = vfs.listxattr(&ctx, ListXattr { file: source }).await?.names;
    names.retain(|name| name.as_bytes().starts_with(prefix));
    for name in names {
        let value = vfs.getxattr(&ctx, GetXattr { file: source, name: name.clone() }).await?.value;
        vfs.setxattr(&ctx, SetXattr { file, name, value, how: SetXattrHow::Either }).await?;
    }
    Ok(())
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (vfs, open) = (self.vfs.clone(), self.open);
        // It fails only if a fail-over has already ended the open.
        runtime.spawn_boxed(async move { vfs.close(&root(), Close { open }).await });
    }
}

fn require_regular(path: &FilePath, attr: &Attr) -> Result<(), ControlError> {
    match attr.kind {
        FileKind::File => Ok(()),
        FileKind::Directory => Err(path.error(FsError::IsDirectory)),
        FileKind::Symlink => Err(path.error(FsError::IsSymlink)),
        _ => Err(path.error(FsError::WrongKind)),
    }
}

/// Gives a staged file `mode`, and the owner, group and ACL of `model`.
pub(super) fn permissions_like(model: &Attr, mode: Mode, staged: &Attr) -> SetAttr {
    // A cluster at version 1 has no ACLs, and refuses to set one.
    let acl =
        (model.acl.is_some() || staged.acl.is_some()).then(|| AclChange { acl: model.acl.clone(), mode });
    SetAttr { mode: Some(mode), acl, ..owned_like(model) }
}

/// A file that is being read. It stays readable if it is deleted or replaced.
pub(crate) struct FileDownload {
    path: FilePath,
    file: OpenFile,
    entry: FileEntry,
    offset: u64,
}

impl FileDownload {
    pub(super) async fn open(vfs: Arc<dyn Vfs>, path: FilePath) -> Result<FileDownload, ControlError> {
        let attr = path.find(&*vfs).await?;
        FileDownload::of(vfs, path, &attr).await
    }

    pub(super) fn attr(&self) -> &Attr {
        &self.file.attr
    }

    /// Opens the file that was found at `path`.
    pub(super) async fn of(
        vfs: Arc<dyn Vfs>,
        path: FilePath,
        attr: &Attr,
    ) -> Result<FileDownload, ControlError> {
        require_regular(&path, attr)?;
        let file = OpenFile::existing(vfs, attr.file, false).await.map_err(|error| path.error(error))?;
        Ok(FileDownload { entry: entry(path.name(), &file.attr), path, file, offset: 0 })
    }
}

impl FileReader for FileDownload {
    fn entry(&self) -> &FileEntry {
        &self.entry
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ControlError> {
        if self.offset == self.entry.size {
            return Ok(None);
        }
        let data =
            self.file.read(self.offset, self.entry.size).await.map_err(|error| self.path.error(error))?;
        if data.is_empty() {
            return Err(self.path.refusal(ErrorKind::Conflict, "the file was truncated while it was read"));
        }
        self.offset += data.len() as u64;
        Ok(Some(data))
    }
}

/// A staged file and the name that it will get.
pub(crate) struct FileUpload {
    heads: Arc<Heads>,
    path: FilePath,
    target: (FileId, Name),
    only: PutIf,
    set: SetAttr,
    file: OpenFile,
    buffer: BytesMut,
    offset: u64,
}

impl FileUpload {
    /// A replacement keeps the owner, group, permission bits, ACL, streams and `user.` attributes of the old file.
    pub(super) async fn begin(
        heads: Arc<Heads>,
        path: FilePath,
        dir: &Attr,
        name: Name,
        replace: bool,
    ) -> Result<Self, ControlError> {
        let vfs = files_of(&heads);
        let old = match path.lookup(&*vfs, dir, &name).await {
            Ok(_) if !replace => return Err(path.error(FsError::Exists)),
            Ok(old) => require_regular(&path, &old).map(|()| Some(old))?,
            Err(error) if error.kind == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        FileUpload::in_directory(heads, path, dir, name, old).await
    }

    /// As [`Self::begin`], for a name that was looked up. The put fails unless it still has `old`, or is still free.
    pub(super) async fn in_directory(
        heads: Arc<Heads>,
        path: FilePath,
        dir: &Attr,
        name: Name,
        old: Option<Attr>,
    ) -> Result<Self, ControlError> {
        let vfs = files_of(&heads);
        let request = Stage { near: dir.file, mode: FILE_MODE };
        let staged = OpenFile::new(vfs.clone(), async move { vfs.stage(&root(), request).await });
        let file = staged.await.map_err(|error| path.error(error))?;
        let (only, set) = match old {
            Some(old) => (
                PutIf::Is { file: old.file, content: old.content },
                permissions_like(&old, Mode(old.mode.0 & PERMISSION_BITS), &file.attr),
            ),
            None => (PutIf::Absent, owned_like(dir)),
        };
        let (target, buffer) = ((dir.file, name), BytesMut::new());
        Ok(FileUpload { heads, path, target, only, set, file, buffer, offset: 0 })
    }

    /// Makes this a whole copy of `source`. Only its other names, its change time and its object lock stay behind.
    /// Returns the attributes from before any change by a client.
    pub(super) async fn copy(mut self, source: FileDownload) -> Result<Attr, ControlError> {
        let from = &source.file.attr;
        // A cluster at version 1 has no flags, and refuses to set them.
        let flags = |mask| from.flags.has(mask).then_some(FlagChange { mask, values: from.flags });
        let first = SetAttr {
            btime: Some(from.btime),
            atime: Some(SetTime::At(from.atime)),
            flags: flags(Flags::SETTABLE.without(Flags::PROTECTING)),
            ..permissions_like(from, from.mode, &self.file.attr)
        };
        let put = self.put_copy(&source.file, first).await;
        let attr = self.outcome(put).await?;
        // The put sets the modification time and the archive attribute, and an immutable file could not be prepared.
        let set = SetAttr {
            mtime: Some(SetTime::At(from.mtime)),
            flags: flags(Flags::SETTABLE),
            ..SetAttr::default()
        };
        let change = SetAttrOf { file: attr.file, open: None, set, if_ctime: Some(attr.ctime) };
        match self.file.vfs.setattr(&root(), change).await {
            Ok(changed) => Ok(changed.attr),
            // A client has changed the copy already.
            Err(FsError::Busy) => Ok(attr),
            Err(error) => {
                let why = format!("copied, but its modification time and flags are not set: {error}");
                Err(self.path.refusal(ErrorKind::Failed, why))
            }
        }
    }

    async fn put_copy(&mut self, source: &OpenFile, set: SetAttr) -> FsResult<Attr> {
        self.file.copy_data(source).await?;
        copy_streams(&self.file.vfs, source.attr.file, self.file.attr.file).await?;
        // A change of the owner drops the attribute with a program's capabilities, so it comes first.
        self.file.set(set).await?;
        let values = self.file.copy_attributes(source.attr.file).await?;
        self.put(values).await
    }

    async fn put(&self, values: Vec<(Name, Bytes)>) -> FsResult<Attr> {
        let put = Put {
            dir: self.target.0,
            name: self.target.1.clone(),
            source: PutSource::Staged(self.file.attr.file),
            values,
            only: self.only,
            keep: None,
            retention: Retention::default(),
        };
        Ok(self.file.vfs.put(&root(), put).await?.attr)
    }

    async fn write_out(&mut self, length: usize) -> Result<(), ControlError> {
        let data = self.buffer.split_to(length).freeze();
        self.file.write(self.offset, data).await.map_err(|error| self.error(error))?;
        self.offset += length as u64;
        Ok(())
    }

    /// The result of a put, with the clients that have refused it.
    async fn outcome(&self, put: FsResult<Attr>) -> Result<Attr, ControlError> {
        match put {
            Err(FsError::ShareConflict) => {
                Err(error_with_holders(&self.heads, &self.path, FsError::ShareConflict).await)
            }
            put => put.map_err(|error| self.error(error)),
        }
    }

    fn error(&self, error: FsError) -> ControlError {
        let why = match error {
            FsError::Stale | FsError::BadOpen => "the transfer was interrupted; try again",
            FsError::Busy => "the file is in use, or was changed during the transfer; it was not replaced",
            error => return self.path.error(error),
        };
        self.path.refusal(ErrorKind::Conflict, why)
    }
}

impl FileWriter for FileUpload {
    async fn write(&mut self, data: Bytes) -> Result<(), ControlError> {
        self.buffer.extend_from_slice(&data);
        while self.buffer.len() >= IO_BYTES_MAX {
            self.write_out(IO_BYTES_MAX).await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<FileEntry, ControlError> {
        if !self.buffer.is_empty() {
            self.write_out(self.buffer.len()).await?;
        }
        self.file.commit().await.map_err(|error| self.error(error))?;
        if let PutIf::Is { file: old, .. } = self.only {
            let (vfs, new) = (&self.file.vfs, self.file.attr.file);
            copy_streams(vfs, old, new).await.map_err(|error| self.error(error))?;
            // Other attributes, such as capabilities, must not pass to new content.
            copy_xattrs(vfs, old, new, b"user.").await.map_err(|error| self.error(error))?;
        }
        self.file.set(self.set.clone()).await.map_err(|error| self.error(error))?;
        let put = self.put(Vec::new()).await;
        let attr = self.outcome(put).await?;
        Ok(entry(self.path.name(), &attr))
    }
}
