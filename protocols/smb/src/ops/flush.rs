//! FLUSH (MS-SMB2 3.3.5.11).

use crate::call::{Call, Reply};
use crate::open::Open;
use smb_wire::flags::access;
use smb_wire::{SmbResult, reply};
use types::FileKind;

pub(super) async fn flush(call: &Call<'_>, open: &Open) -> SmbResult<Reply> {
    open.require(access::ANY_WRITE)?;
    // Directory entries are durable when they are acknowledged.
    if open.kind == FileKind::File {
        crate::times::flush(call.server, open).await?;
        open.flush(call.vfs).await?;
    }
    Ok(Reply::ok(reply::empty()))
}
