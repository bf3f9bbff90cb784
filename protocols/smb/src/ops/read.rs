//! READ (MS-SMB2 3.3.5.12).

use crate::call::{Call, Reply};
use crate::open::{Open, check_range};
use crate::status::io_status;
use crate::times;
use smb_wire::flags::access;
use smb_wire::request::Read;
use smb_wire::{SmbResult, Status, reply};

pub(super) async fn read(call: &Call<'_>, open: &Open, request: &Read) -> SmbResult<Reply> {
    let Read { offset, length, minimum } = *request;
    let core = open.for_data(access::ANY_READ)?;
    check_range(offset, length.into())?;
    let read = vfs::Read { file: open.file, open: Some(core), offset, length };
    let data = call.vfs.read(call.ctx, read).await.map_err(io_status)?.data;
    if data.len() < minimum as usize || (data.is_empty() && length > 0) {
        return Err(Status::END_OF_FILE);
    }
    open.state.lock().position = offset + data.len() as u64;
    times::note_accessed(call, open, times::Io::Read).await;
    telemetry::SMB.read(data.len());
    let body = reply::before_read_data(data.len());
    Ok(Reply { data, ..Reply::ok(body) })
}
