//! Checking access rights.

use crate::Frontend;
use namespace::queries::inode;
use types::{AccessMask, FileKind, FsError};
use vfs::{Access, AccessReply, Ctx};

pub(crate) async fn access(fe: &Frontend, ctx: &Ctx, request: Access) -> Result<AccessReply, FsError> {
    let request = fe.snapshots().without_changes(request);
    let mut reply = fe
        .read_stable(|| async {
            let inode = fe.stored_inode_of(request.file).await?;
            let granted = inode::access(&ctx.cred, &inode, request.mask);
            Ok(AccessReply { granted, attr: fe.with_dirty_data(inode::attr_of(request.file, &inode)) })
        })
        .await?;
    if reply.attr.kind == FileKind::Directory
        && ctx.cred.uid != 0
        && fe.recycle_bins().apply_to(request.file.fs)
        && !Box::pin(fe.recycle_bins().is_reachable(ctx, request.file)).await?
    {
        reply.granted = AccessMask(0);
    }
    Ok(reply)
}
