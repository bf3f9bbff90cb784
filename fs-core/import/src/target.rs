//! The names at the target. Every request names an inode, or one checked name in it, so no link is ever followed.

use crate::source::check_count;
use crate::{Error, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::limits::READDIR_ENTRIES_MAX;
use types::{AclChange, Attr, Cookie, FileId, FileKind, FsError, Mode, Name, SetAttr};
use vfs::{Ctx, Filesystem, GetAttr, Lookup, Mkdir, ReadDir, Rmdir, SetAttrOf, Unlink, Vfs};

/// Where an import writes.
#[derive(Clone)]
pub struct Target {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) ctx: Ctx,
    /// As `FILESYSTEM[/DIR]`, for the log.
    pub(crate) path: String,
    root: FileId,
    names: Vec<Name>,
}

/// The first mode and attributes of an inode in `dir`. One that will get permissions is private until then; any other
/// inherits them, and belongs to the directory's owner.
pub(crate) fn first_attributes(dir: &Attr, kind: FileKind, gets_permissions: bool) -> (Mode, SetAttr) {
    let all: u16 = if kind == FileKind::Directory { 0o777 } else { 0o666 };
    if gets_permissions {
        let mode = Mode(all & 0o700);
        let acl = (kind != FileKind::Symlink).then_some(AclChange { acl: None, mode });
        return (mode, SetAttr { acl, ..SetAttr::default() });
    }
    let (uid, gid, mode_before_umask) = (Some(dir.uid), Some(dir.gid), Some(Mode(all)));
    (Mode(all & 0o755), SetAttr { uid, gid, mode_before_umask, ..SetAttr::default() })
}

impl Target {
    /// Checks `FILESYSTEM[/DIR]`, and creates nothing yet. `ctx` must be that of root.
    ///
    /// # Errors
    /// The path is invalid, or there is no such filesystem.
    #[env::boxed]
    pub async fn find(vfs: Arc<dyn Vfs>, ctx: Ctx, path: &str) -> Result<Target> {
        let (filesystem, below) = path.split_once('/').unwrap_or((path, ""));
        let mut names = Vec::new();
        for part in below.split('/').filter(|part| !part.is_empty()) {
            let rule = "a name in the target has at most 255 bytes, and is not \".\" or \"..\"";
            names.push(Name::new(part.to_owned()).map_err(|_| Error::refused(rule))?);
        }
        let found = vfs.filesystem(&ctx, Filesystem { name: filesystem.to_owned() }).await;
        let root = found.map_err(|error| Error::Refused(format!("filesystem {filesystem}: {error}")))?.root;
        Ok(Target { vfs, ctx, path: path.to_owned(), root, names })
    }

    /// The root of its filesystem.
    #[must_use]
    pub fn root(&self) -> FileId {
        self.root
    }

    /// The top directory, which is created with its parents, and whether it has existed.
    pub(crate) async fn top(&self) -> Result<(Attr, bool)> {
        let (mut dir, mut has_existed) = (self.attr(self.root).await?, true);
        for name in &self.names {
            dir = match self.lookup(dir.file, name).await? {
                Some(found) if found.kind == FileKind::Directory => found,
                Some(_) => return Err(FsError::NotDirectory.into()),
                None => {
                    has_existed = false;
                    self.mkdir(&dir, name, false).await?
                }
            };
        }
        Ok((dir, has_existed))
    }

    pub(crate) async fn attr(&self, file: FileId) -> Result<Attr> {
        Ok(self.vfs.getattr(&self.ctx, GetAttr { file }).await?.attr)
    }

    pub(crate) async fn set(&self, file: FileId, set: SetAttr) -> Result<Attr> {
        Ok(self.vfs.setattr(&self.ctx, SetAttrOf { file, open: None, set, if_ctime: None }).await?.attr)
    }

    pub(crate) async fn lookup(&self, dir: FileId, name: &Name) -> Result<Option<Attr>> {
        match self.vfs.lookup(&self.ctx, Lookup { dir, name: name.clone() }).await {
            Err(FsError::NotFound) => Ok(None),
            found => Ok(Some(found?.attr)),
        }
    }

    /// Accepts a directory that exists.
    pub(crate) async fn mkdir(&self, dir: &Attr, name: &Name, gets_permissions: bool) -> Result<Attr> {
        let (mode, set) = first_attributes(dir, FileKind::Directory, gets_permissions);
        match self.vfs.mkdir(&self.ctx, Mkdir { dir: dir.file, name: name.clone(), mode, set }).await {
            Err(FsError::Exists) => match self.lookup(dir.file, name).await? {
                Some(found) if found.kind == FileKind::Directory && found.file.fs == dir.file.fs => Ok(found),
                _ => Err(FsError::Exists.into()),
            },
            made => Ok(made?.attr),
        }
    }

    pub(crate) async fn list(&self, dir: FileId) -> Result<BTreeMap<Name, Attr>> {
        let (mut all, mut after) = (BTreeMap::new(), Cookie::START);
        loop {
            let request = ReadDir { dir, after, limit: READDIR_ENTRIES_MAX as u32, attrs: true };
            let page = self.vfs.readdir(&self.ctx, request).await?;
            for entry in page.entries {
                after = entry.cookie;
                let attr = match entry.attr {
                    None => self.lookup(dir, &entry.name).await?,
                    given => given,
                };
                if let Some(attr) = attr {
                    all.insert(entry.name, attr);
                }
            }
            check_count(all.len())?;
            if page.end {
                return Ok(all);
            }
        }
    }

    /// Removes a name, if it exists. A directory must be empty.
    pub(crate) async fn remove(&self, dir: FileId, name: &Name, kind: FileKind) -> Result<()> {
        let name = name.clone();
        let removed = match kind {
            FileKind::Directory => self.vfs.rmdir(&self.ctx, Rmdir { dir, name }).await,
            _ => self.vfs.unlink(&self.ctx, Unlink { dir, name }).await,
        };
        match removed {
            Ok(_) | Err(FsError::NotFound) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
