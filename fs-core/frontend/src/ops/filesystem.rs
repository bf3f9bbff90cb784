//! Finding a filesystem by its name.

use crate::Frontend;
use namespace::queries::inode;
use types::{FileId, FsError};
use vfs::{Ctx, Filesystem, FilesystemReply};

pub(crate) async fn filesystem(
    fe: &Frontend,
    _: &Ctx,
    request: Filesystem,
) -> Result<FilesystemReply, FsError> {
    let found = fe.unlocked(|| fe.query(|map| inode::filesystem(map, &request.name))).await?;
    Ok(FilesystemReply { root: FileId::root(found.id) })
}
