//! The steps of CREATE that follow the grant of the open: extended attributes, and the streams of an overwritten file.

use super::{ea, stream};
use crate::call::Call;
use crate::open::Open;
use smb_wire::SmbResult;
use smb_wire::file_info::FileInfo;
use smb_wire::reply::CreateAction;
use smb_wire::request::Create;
use types::Attr;
use vfs::HandleOp;

/// Returns the attributes for the reply. If it fails, the open is closed and what it has created is deleted.
pub(super) async fn finish(
    call: &Call<'_>,
    request: &Create,
    open: &Open,
    action: CreateAction,
    attr: &Attr,
) -> SmbResult<FileInfo> {
    let steps = async {
        if let (CreateAction::Created, None, Some(bytes)) =
            (action, &open.extra.base, &request.contexts.security)
        {
            Box::pin(crate::security::finish_create(call, open, bytes)).await?;
        }
        if action != CreateAction::Opened && open.extra.base.is_none() {
            if action != CreateAction::Created {
                stream::remove_all(call, open.file).await?;
            }
            if !request.contexts.extended_attributes.is_empty() {
                ea::set(call, open.file, &request.contexts.extended_attributes).await?;
            }
        }
        open.info_with(call, attr).await
    };
    let finished = steps.await;
    if finished.is_err() {
        let undo = HandleOp::SetDeletePending(Some(call.ctx.cred.clone()));
        if action == CreateAction::Created && open.apply(call.vfs, undo).await.is_err() {
            tracing::debug!(file = %open.file, "the file of a failed CREATE stays");
        }
        open.close(call.server).await?;
    }
    finished
}
