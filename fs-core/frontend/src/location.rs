//! Where a file is, for the checks of a mount token. These reads wait for no client, and are not audited.

use crate::{Frontend, ops};
use types::limits::READDIR_ENTRIES_MAX;
use types::{Cookie, Cred, FileId, FileKind, FsError, Name};
use vfs::{ClientId, Ctx, ReadDir, ReadDirReply};

/// What an inode records of its names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Location {
    /// A directory with one of its names, if one is recorded. For a directory, that directory itself.
    pub dir: Option<FileId>,
    /// The number of its names.
    pub names: u32,
}

/// Reads the location of an inode of any owner.
#[env::boxed]
pub async fn of(frontend: &Frontend, file: FileId) -> Result<Location, FsError> {
    let inode = frontend.inode(file).await?;
    if inode.kind == FileKind::Directory {
        return Ok(Location { dir: Some(file), names: inode.links.min(1) });
    }
    Ok(Location { dir: inode.parent().map(|ino| FileId { ino, ..file }), names: inode.links })
}

/// The inode that has this name.
#[env::boxed]
pub async fn resolve(frontend: &Frontend, dir: FileId, name: &Name) -> Result<FileId, FsError> {
    Ok(ops::resolve(frontend, dir, name).await?.0)
}

/// One page of a directory, without attributes.
#[env::boxed]
pub async fn list(frontend: &Frontend, dir: FileId, after: Cookie) -> Result<ReadDirReply, FsError> {
    let request = ReadDir { dir, after, limit: READDIR_ENTRIES_MAX as u32, attrs: false };
    ops::readdir(frontend, &Ctx::new(Cred::root()), request).await
}

/// Whether `client` has `file` open at this owner. Passes over all opens.
#[must_use]
pub fn is_open(frontend: &Frontend, client: ClientId, file: FileId) -> bool {
    frontend.opens.has(client, file)
}
