//! CLOSE (MS-SMB2 3.3.5.10).

use crate::call::{Call, Reply};
use crate::open::Open;
use smb_wire::request::HandleId;
use smb_wire::{SmbResult, reply};

pub(super) async fn close(
    call: &Call<'_>,
    id: HandleId,
    open: &Open,
    query_attributes: bool,
) -> SmbResult<Reply> {
    call.tree.remove(id)?;
    open.close(call.server).await?;
    // A file that the close deleted has no attributes.
    let info = if query_attributes { open.current_info(call).await.ok() } else { None };
    Ok(Reply::ok(reply::close(info.as_ref())))
}
