//! Direct writes of data that a mount has buffered under a write-behind delegation.

use super::Coherent;
use types::{DelegationId, FsError};
use vfs::{Ctx, FsResult, GrantWrite, Reply, Request, WriteDirect};

impl Coherent {
    /// Runs a step of a direct write, or a chown, that the mount has already acknowledged under delegation `id`.
    ///
    /// # Errors
    /// Also [`FsError::Io`] if other clients have proceeded without the write.
    pub(crate) async fn run_buffered(
        &self,
        ctx: &Ctx,
        request: Request,
        id: DelegationId,
    ) -> FsResult<Reply> {
        let (Request::GrantWrite(GrantWrite { file, .. })
        | Request::WriteDirect(WriteDirect { file, .. })
        | Request::SetAttrOf(vfs::SetAttrOf { file, .. })) = request
        else {
            return Err(FsError::Invalid);
        };
        let _taking = self.delegating.late(ctx.client, file, id).ok_or(FsError::Io)?;
        request.run(self, ctx).await
    }
}
