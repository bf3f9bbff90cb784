//! Checking access rights.

use crate::Frontend;
use namespace::queries::inode;
use types::FsError;
use vfs::{Access, AccessReply, Ctx};

pub(crate) async fn access(fe: &Frontend, ctx: &Ctx, request: Access) -> Result<AccessReply, FsError> {
    let request = fe.snapshots().without_changes(request);
    fe.read_stable(|| async {
        let inode = fe.stored_inode_of(request.file).await?;
        let granted = inode::access(&ctx.cred, &inode, request.mask);
        Ok(AccessReply { granted, attr: fe.with_dirty_data(inode::attr_of(request.file, &inode)) })
    })
    .await
}
