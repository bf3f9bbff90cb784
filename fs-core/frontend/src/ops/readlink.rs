//! Reading a symbolic link.

use crate::Frontend;
use namespace::queries::inode;
use types::FsError;
use vfs::{Ctx, ReadLink, ReadLinkReply};

pub(crate) async fn readlink(fe: &Frontend, _: &Ctx, request: ReadLink) -> Result<ReadLinkReply, FsError> {
    let target = fe.unlocked(|| fe.query(|map| inode::readlink(map, request.file))).await?;
    Ok(ReadLinkReply { target })
}
