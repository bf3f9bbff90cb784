//! Making unstable writes durable.

use crate::Frontend;
use types::{FileKind, FsError};
use vfs::{Commit, CommitReply, Ctx};

pub(crate) async fn commit(fe: &Frontend, _: &Ctx, request: Commit) -> Result<CommitReply, FsError> {
    if let Some(active) = fe.inodes.find(request.file) {
        fe.write_back().flush(&active).await?;
    }
    match fe.inode(request.file).await?.kind {
        FileKind::File | FileKind::Directory => {}
        _ => return Err(FsError::WrongKind),
    }
    Ok(CommitReply { verifier: fe.verifier })
}
