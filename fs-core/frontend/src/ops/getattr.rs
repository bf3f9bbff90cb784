//! Reading attributes.

use crate::Frontend;
use types::FsError;
use vfs::{Ctx, GetAttr, GetAttrReply};

pub(crate) async fn getattr(fe: &Frontend, _: &Ctx, request: GetAttr) -> Result<GetAttrReply, FsError> {
    Ok(GetAttrReply::untrusted(fe.attr(request.file).await?))
}
