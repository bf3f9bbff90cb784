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
    let info = match call.related.opened.get() {
        _ if !query_attributes => None,
        Some(opened) if open.extra.is_released => Some(opened.info),
        // A file that the close deleted has no attributes.
        _ => open.current_info(call).await.ok(),
    };
    Ok(Reply::ok(reply::close(info.as_ref())))
}
