//! Resolves `FILESYSTEM/DIR/...`, the form in which mounts and exports name their root.

use crate::{Ctx, Filesystem, FsResult, Lookup, Vfs};
use types::{Cred, FileId, FileKind, FsError, Name};

/// Finds a filesystem's root, or a directory below it, as root. Symbolic links are not followed.
///
/// # Errors
/// [`FsError::NotFound`], [`FsError::NotDirectory`], and [`FsError::Invalid`] for `.` and `..`.
pub async fn find_directory(vfs: &dyn Vfs, path: &str) -> FsResult<FileId> {
    let ctx = Ctx::new(Cred::root());
    let (name, below) = path.split_once('/').unwrap_or((path, ""));
    let mut dir = vfs.filesystem(&ctx, Filesystem { name: name.to_owned() }).await?.root;
    for part in below.split('/') {
        if part.is_empty() {
            continue;
        }
        let name = Name::new(part.as_bytes().to_vec()).map_err(|_| FsError::Invalid)?;
        let attr = vfs.lookup(&ctx, Lookup { dir, name }).await?.attr;
        if attr.kind != FileKind::Directory {
            return Err(FsError::NotDirectory);
        }
        dir = attr.file;
    }
    Ok(dir)
}
