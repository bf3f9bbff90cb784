//! CLOSE (MS-SMB2 3.3.5.10).

use crate::attrs::{file_info, getattr};
use crate::call::{Call, Reply};
use crate::open::Open;
use smb_wire::request::HandleId;
use smb_wire::{SmbResult, reply};
use vfs::Vfs;

pub(super) async fn close<V: Vfs>(
    call: &Call<'_, V>,
    id: HandleId,
    open: &Open,
    query_attributes: bool,
) -> SmbResult<Reply> {
    call.tree.remove(id)?;
    let name = open.entry().map(|entry| entry.name);
    open.close(call.server).await?;
    // A file that the close deleted has no attributes.
    let attr = if query_attributes { getattr(call, open.file).await.ok() } else { None };
    Ok(Reply::ok(reply::close(attr.map(|attr| file_info(&attr, name.as_ref())).as_ref())))
}
