//! The directories that shares, exports and published buckets lead to.
//!
//! These settings keep their path when a directory is renamed. If they followed it, a user who may rename directories
//! would decide what they expose.

use crate::Heads;
use types::{Cred, FileId, FsError};
use vfs::{Ctx, FsResult, Vfs};

/// The directory of one setting.
pub struct Root {
    /// The kind and name of the setting.
    pub setting: String,
    /// `[TENANT:]FILESYSTEM[@SNAPSHOT]/PATH`.
    pub path: String,
    /// How the setting finds the directory.
    pub kind: RootKind,
}

/// How a setting finds its directory.
pub enum RootKind {
    /// Any directory at the path will do.
    Path,
    /// The directory at the path must hold a bucket's settings.
    Bucket,
    /// The directory may have moved since it had the path.
    Inode(FileId),
    /// The directory is created when it is needed, so it is missing only if it has moved.
    OnDemand,
}

async fn inode_exists(files: &dyn Vfs, ctx: &Ctx, file: FileId) -> FsResult<bool> {
    match files.getattr(ctx, vfs::GetAttr { file }).await {
        Err(FsError::Stale) => Ok(false),
        found => found.map(|_| true),
    }
}

impl Root {
    /// Whether the directory exists in `files`, which has all tenants. An error leaves that open.
    ///
    /// The caller keeps `seen` between calls: the directory that was last found for [`RootKind::OnDemand`].
    #[env::boxed]
    pub async fn exists(&self, files: &dyn Vfs, seen: &mut Option<FileId>) -> FsResult<bool> {
        let ctx = Ctx::new(Cred::root());
        if let RootKind::Inode(file) = self.kind {
            return inode_exists(files, &ctx, file).await;
        }
        if matches!(self.kind, RootKind::OnDemand) {
            let found = match vfs::find_directory(files, &self.path).await {
                Err(FsError::NotFound | FsError::NotDirectory) => None,
                found => Some(found?),
            };
            if let Some(earlier) = *seen
                && found != Some(earlier)
                && inode_exists(files, &ctx, earlier).await?
            {
                return Ok(false);
            }
            *seen = found;
            return Ok(true);
        }
        match vfs::find_directory(files, &self.path).await {
            Ok(file) if matches!(self.kind, RootKind::Bucket) => {
                Ok(s3::is_bucket(&files.getsystem(&ctx, vfs::GetSystem { file }).await?.values))
            }
            Err(FsError::NotFound | FsError::NotDirectory) => Ok(false),
            found => found.map(|_| true),
        }
    }
}

impl Heads {
    /// The directories of this tenant's shares, exports and buckets.
    #[env::boxed]
    pub async fn roots(&self) -> Vec<Root> {
        let (exports, mut all) = (self.exports.list().await, Vec::new());
        let prefix = match self.files.tenant() {
            vfs::tenant::DEFAULT => String::new(),
            tenant => format!("{tenant}:"),
        };
        let mut add = |noun: &str, name: &str, path: String, kind: RootKind| {
            all.push(Root {
                setting: format!("{noun} {prefix}{name}"),
                path: format!("{prefix}{path}"),
                kind,
            });
        };
        add("option", "s3.root", format!("default{}", self.s3_root), RootKind::OnDemand);
        for share in self.shares.list() {
            add("share", &share.name, share.filesystem + &share.path, RootKind::Path);
        }
        for export in exports {
            add("export", &export.path, export.filesystem, RootKind::Path);
        }
        for (name, s3::Location { filesystem, path, snapshot }) in self.buckets.table.all() {
            match snapshot {
                Some(it) => add("bucket", &name, format!("{filesystem}@{}{path}", it.name), RootKind::Path),
                None => add("bucket", &name, filesystem + &path, RootKind::Bucket),
            }
        }
        all
    }
}
