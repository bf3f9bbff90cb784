//! Resolves `FILESYSTEM[@SNAPSHOT]/DIR/...`, the form in which mounts and exports name their root.

use crate::{Ctx, Filesystem, FsResult, Lookup, Vfs};
use types::{Cred, FileId, FileKind, FsError, Name, SNAPSHOTS_NAME};

/// Finds a filesystem's root, or a directory below it, as root. Symbolic links are not followed.
///
/// # Errors
/// [`FsError::NotFound`], [`FsError::NotDirectory`], and [`FsError::Invalid`] for `.` and `..`.
pub async fn find_directory(vfs: &dyn Vfs, path: &str) -> FsResult<FileId> {
    let ctx = Ctx::new(Cred::root());
    let (name, below) = path.split_once('/').unwrap_or((path, ""));
    let root = |name: &str| vfs.filesystem(&ctx, Filesystem { name: name.to_owned() });
    // An older filesystem may have an `@` in its name. A mount token refuses all names but its own.
    let mut dir = match (root(name).await, name.rsplit_once('@')) {
        (Err(FsError::NotFound | FsError::AccessDenied), Some((name, snapshot))) => {
            let live = root(name).await?.root;
            let listing = match subdirectory(vfs, &ctx, live, SNAPSHOTS_NAME).await {
                Ok(listing) if !listing.fs.is_live() => listing,
                // A real entry of that name hides it.
                Ok(_) | Err(FsError::NotDirectory) => FileId { fs: live.fs.listing(), ..live },
                Err(error) => return Err(error),
            };
            subdirectory(vfs, &ctx, listing, snapshot).await?
        }
        (found, _) => found?.root,
    };
    for part in below.split('/') {
        if !part.is_empty() {
            dir = subdirectory(vfs, &ctx, dir, part).await?;
        }
    }
    Ok(dir)
}

async fn subdirectory(vfs: &dyn Vfs, ctx: &Ctx, dir: FileId, name: &str) -> FsResult<FileId> {
    let name = Name::new(name.as_bytes().to_vec()).map_err(|_| FsError::Invalid)?;
    let attr = vfs.lookup(ctx, Lookup { dir, name }).await?.attr;
    if attr.kind == FileKind::Directory { Ok(attr.file) } else { Err(FsError::NotDirectory) }
}

/// The inode number that the clients of an export or share of `root` see. In a snapshot that is served on its own,
/// files have the numbers of the live files, by which backup programs know them.
#[must_use]
pub fn inode_number(file: FileId, root: FileId) -> u64 {
    if file.fs == root.fs { file.ino.0 } else { file.number() }
}
