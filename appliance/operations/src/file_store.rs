//! The file routes over the VFS interface, with the rights of root.
//!
//! Paths are resolved one name at a time, and symbolic links are never followed.

mod compare;
mod in_use;
mod restore;
mod source;
mod tar_download;
mod transfer;

use crate::restore_checks::Obstacle;
use admin::errors::invalid;
use admin::{
    Access, AdminListeners, ControlError, CopyFile, DeleteFile, ErrorKind, FileAt, FileEntry, FileListing,
    FileStore, FileType, ListFiles, RenameFile, RestoreFiles, RestoredFiles, SetPermissions, UploadFile,
};
use heads::file_path::{FilePath, decode, encode, root};
use heads::{Heads, TenantHeads};
use in_use::error_with_holders;
use source::{Source, new_case_variant, refusal};
use std::sync::Arc;
use tar_download::TarDownload;
use transfer::{FileDownload, FileUpload};
use types::{Attr, FileId, FileKind, FsError, Mode, Name, SetAttr};
use vfs::{FsResult, List, Mkdir, RemoveIf, Rename, RenameHow, SetAttrOf, Vfs};

const PAGE_ENTRIES: u32 = 200;
const PAGE_ENTRIES_MAX: u32 = 1000;
/// How many full pages one request searches with a filter.
const FILTERED_PAGES_MAX: u32 = 20;
const DIRECTORY_MODE: Mode = Mode(0o755);
const MODE_BITS: u16 = 0o7777;

/// The filesystems of this daemon.
pub(crate) struct VfsFileStore {
    /// Returns `None` until the cluster has had an owner.
    heads: Box<dyn Fn() -> Option<Arc<Heads>> + Send + Sync>,
}

impl VfsFileStore {
    /// The servers of the request's tenant.
    fn heads(&self) -> Result<Arc<Heads>, ControlError> {
        let forming = "the cluster serves no files yet; see `plexus node list`";
        (self.heads)().ok_or_else(|| ControlError::new(ErrorKind::Conflict, forming))
    }

    fn vfs(&self) -> Result<Arc<dyn Vfs>, ControlError> {
        self.heads().map(|heads| files_of(&heads))
    }
}

fn files_of(heads: &Heads) -> Arc<dyn Vfs> {
    heads.files.clone()
}

fn entry(name: String, attr: &Attr) -> FileEntry {
    let kind = match attr.kind {
        FileKind::File => FileType::File,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        _ => FileType::Special,
    };
    let &Attr { size, mode: Mode(mode), uid, gid, .. } = attr;
    FileEntry { name, kind, size, mode, acl: attr.acl.is_some(), uid, gid, modified: attr.mtime.seconds }
}

/// A new file belongs to the owner and group of its directory, who could otherwise not change it.
fn owned_like(attr: &Attr) -> SetAttr {
    SetAttr { uid: Some(attr.uid), gid: Some(attr.gid), ..SetAttr::default() }
}

impl FileStore for VfsFileStore {
    type FileReader = FileDownload;
    type DirectoryReader = TarDownload;
    type FileWriter = FileUpload;

    async fn list(&self, request: ListFiles) -> Result<FileListing, ControlError> {
        let (vfs, path) = (self.vfs()?, FilePath::parse(&request.path)?);
        let limit = request.limit.unwrap_or(PAGE_ENTRIES);
        if !(1..=PAGE_ENTRIES_MAX).contains(&limit) {
            return Err(invalid(format!("limit must be between 1 and {PAGE_ENTRIES_MAX}")));
        }
        let from = decode(request.after.as_deref().unwrap_or_default())?;
        if from.len() > types::limits::NAME_BYTES_MAX + 1 {
            return Err(invalid("`after` is longer than a name"));
        }
        let dir = path.find(&*vfs).await?;
        if dir.kind != FileKind::Directory {
            return Err(path.error(FsError::NotDirectory));
        }
        let filter = request.filter.unwrap_or_default().to_lowercase();
        let page = list_matching(&*vfs, dir.file, from, limit, &filter).await;
        let (entries, next) = page.map_err(|error| path.error(error))?;
        Ok(FileListing { directory: entry(path.name(), &dir), entries, next })
    }

    async fn download(&self, request: FileAt) -> Result<FileDownload, ControlError> {
        FileDownload::open(self.vfs()?, FilePath::parse(&request.path)?).await
    }

    async fn download_directory(&self, request: FileAt) -> Result<TarDownload, ControlError> {
        TarDownload::open(self.vfs()?, FilePath::parse(&request.path)?).await
    }

    async fn upload(&self, request: UploadFile) -> Result<FileUpload, ControlError> {
        let (heads, path) = (self.heads()?, FilePath::parse(&request.path)?);
        let (dir, name) = path.parent(&*files_of(&heads)).await?;
        FileUpload::begin(heads, path, &dir, name, request.replace == Some(true)).await
    }

    async fn copy(&self, request: CopyFile) -> Result<FileEntry, ControlError> {
        let (vfs, from, to) = (self.vfs()?, FilePath::parse(&request.path)?, FilePath::parse(&request.to)?);
        let source = Source::find(&*vfs, &from).await?;
        let download = FileDownload::of(vfs.clone(), from, &source.attr).await?;
        let (dir, name) = source.destination(&*vfs, &to).await?;
        let variant = new_case_variant(&*vfs, dir.file, &name, source.dir_if_named(&name)).await;
        if let Some(variant) = variant.map_err(|error| to.error(error))? {
            return Err(refusal(&to, Obstacle::CaseVariant(variant)));
        }
        let listed = to.name();
        let copy = FileUpload::begin(self.heads()?, to, &dir, name, request.replace == Some(true)).await?;
        Ok(entry(listed, &copy.copy(download).await?))
    }

    async fn restore(&self, request: RestoreFiles) -> Result<RestoredFiles, ControlError> {
        let (from, to) = (FilePath::parse(&request.path)?, FilePath::parse(&request.to)?);
        restore::run(self.heads()?, from, to, request.replace == Some(true)).await
    }

    async fn mkdir(&self, request: FileAt) -> Result<FileEntry, ControlError> {
        let (vfs, path) = (self.vfs()?, FilePath::parse(&request.path)?);
        let (dir, name) = path.parent(&*vfs).await?;
        let mkdir = Mkdir { dir: dir.file, name, mode: DIRECTORY_MODE, set: owned_like(&dir) };
        let made = vfs.mkdir(&root(), mkdir).await.map_err(|error| path.error(error))?;
        Ok(entry(path.name(), &made.attr))
    }

    async fn rename(&self, request: RenameFile) -> Result<(), ControlError> {
        let (vfs, from, to) = (self.vfs()?, FilePath::parse(&request.path)?, FilePath::parse(&request.to)?);
        let (from_dir, from_name) = from.parent(&*vfs).await?;
        let (to_dir, to_name) = to.parent(&*vfs).await?;
        let how = RenameHow::NoReplace;
        let rename = Rename { from_dir: from_dir.file, from_name, to_dir: to_dir.file, to_name, how };
        match vfs.rename(&root(), rename).await {
            Ok(_) => Ok(()),
            Err(FsError::Exists) => Err(to.error(FsError::Exists)),
            Err(error) => {
                let heads = self.heads()?;
                Err(error_with_holders(&heads, &from, error).await)
            }
        }
    }

    async fn delete(&self, request: DeleteFile) -> Result<(), ControlError> {
        let (heads, path) = (self.heads()?, FilePath::parse(&request.path)?);
        let vfs = files_of(&heads);
        let (dir, name) = path.parent(&*vfs).await?;
        let attr = path.lookup(&*vfs, &dir, &name).await?;
        if attr.kind == FileKind::Directory && request.recursive == Some(true) {
            let mut below = Vec::new();
            if let Err(error) = empty_directory(&*vfs, attr.file, &mut below).await {
                let failed = below.into_iter().fold(path, FilePath::join);
                return Err(error_with_holders(&heads, &failed, error).await);
            }
        }
        let remove = RemoveIf { dir: dir.file, name, file: attr.file };
        match vfs.remove_if(&root(), remove).await {
            Ok(_) => Ok(()),
            Err(error) => Err(error_with_holders(&heads, &path, error).await),
        }
    }

    async fn set_permissions(&self, request: SetPermissions) -> Result<FileEntry, ControlError> {
        let (vfs, path) = (self.vfs()?, FilePath::parse(&request.path)?);
        let SetPermissions { mode, uid, gid, .. } = request;
        if mode.is_some_and(|mode| mode > MODE_BITS) {
            return Err(invalid("mode must be at most 4095 (octal 7777)"));
        }
        if uid == Some(u32::MAX) || gid == Some(u32::MAX) {
            return Err(invalid("4294967295 is not a user or group id"));
        }
        let attr = path.find(&*vfs).await?;
        if attr.kind == FileKind::Symlink && mode.is_some() {
            return Err(path.error(FsError::IsSymlink));
        }
        let set = SetAttr { mode: mode.map(Mode), uid, gid, ..SetAttr::default() };
        let change = SetAttrOf { file: attr.file, open: None, set, if_ctime: None };
        let changed = vfs.setattr(&root(), change).await.map_err(|error| path.error(error))?;
        Ok(entry(path.name(), &changed.attr))
    }
}

/// Up to `limit` entries after `from` whose names in lower case contain `filter`, and the cursor of the next page.
async fn list_matching(
    vfs: &dyn Vfs,
    dir: FileId,
    mut from: Vec<u8>,
    limit: u32,
    filter: &str,
) -> FsResult<(Vec<FileEntry>, Option<String>)> {
    let (pages, step) = if filter.is_empty() { (1, limit) } else { (FILTERED_PAGES_MAX, PAGE_ENTRIES_MAX) };
    let (mut entries, mut next) = (Vec::new(), None);
    for _ in 0..pages {
        let list = List { dir, past: !from.is_empty(), from: from.clone().into(), limit: step, value: None };
        let page = vfs.list(&root(), list).await?;
        for (index, found) in page.entries.iter().enumerate() {
            // A directory sorts as if its name ended in a slash.
            let slash = if found.attr.kind == FileKind::Directory { "/" } else { "" };
            let name = encode(&found.name);
            from = [found.name.as_bytes(), slash.as_bytes()].concat();
            next = Some(format!("{name}{slash}"));
            if name.to_lowercase().contains(filter) {
                entries.push(entry(name, &found.attr));
            }
            if entries.len() == limit as usize {
                let is_last = page.end && index + 1 == page.entries.len();
                return Ok((entries, next.filter(|_| !is_last)));
            }
        }
        if page.end {
            return Ok((entries, None));
        }
    }
    Ok((entries, next))
}

/// Deletes everything below `top`, depth first, and stops at the first error. `below` then leads from `top` to
/// the entry that has failed.
async fn empty_directory(vfs: &dyn Vfs, top: FileId, below: &mut Vec<Name>) -> FsResult<()> {
    let ctx = root();
    let remove = async |dir, name, file| match vfs.remove_if(&ctx, RemoveIf { dir, name, file }).await {
        Ok(_) | Err(FsError::NotFound) => Ok(()),
        Err(error) => Err(error),
    };
    // The directories that have been entered, each with its parent and name.
    let mut entered: Vec<(FileId, Name, FileId)> = Vec::new();
    loop {
        let dir = entered.last().map_or(top, |(_, _, dir)| *dir);
        let list = List { dir, from: bytes::Bytes::new(), past: false, limit: PAGE_ENTRIES, value: None };
        let page = vfs.list(&ctx, list).await?;
        if page.entries.is_empty() {
            let Some((parent, name, dir)) = entered.pop() else { return Ok(()) };
            remove(parent, name, dir).await?;
            below.pop();
        }
        for found in page.entries {
            below.push(found.name.clone());
            if found.attr.kind == FileKind::Directory {
                entered.push((dir, found.name, found.attr.file));
                break;
            }
            remove(dir, found.name, found.attr.file).await?;
            below.pop();
        }
    }
}

/// Adds the file routes to `listeners`. `servers` returns `None` while the daemon serves no files.
pub fn add_file_routes(
    listeners: AdminListeners,
    servers: Box<dyn Fn() -> Option<Arc<TenantHeads>> + Send + Sync>,
) -> AdminListeners {
    let heads = move || servers()?.heads_of(&admin::tenant().ok()?);
    listeners
        .with_tenant_routes(Access::Admin, admin::file_routes(VfsFileStore { heads: Box::new(heads) }))
        .with_openapi(admin::file_openapi())
}
