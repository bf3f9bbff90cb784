//! WRITE (MS-SMB2 3.3.5.13).

use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::open::{Open, check_range};
use crate::status::io_status;
use crate::times;
use bytes::Bytes;
use smb_wire::flags::{access, option};
use smb_wire::request::Write;
use smb_wire::{SmbResult, Status, reply};
use vfs::{Durability, WriteOffset};

pub(super) async fn write(call: &Call<'_>, open: &Open, request: &Write) -> SmbResult<Reply> {
    let (offset, length) = (request.offset, request.data.len());
    let core = open.for_data(access::ANY_WRITE)?;
    check_range(offset, length as u64)?;
    if open.access & access::WRITE_DATA == 0 && offset < getattr(call, open.file).await?.size {
        return Err(Status::ACCESS_DENIED);
    }
    let write_through = request.write_through
        || open.state.lock().mode & option::WRITE_THROUGH != 0
        || crate::persistent::is_available(call);
    let write = vfs::Write {
        file: open.file,
        open: Some(core),
        offset: WriteOffset::At(offset),
        // A copy: the core counts dirty data by length, and a slice would keep the whole frame in memory.
        data: Bytes::copy_from_slice(&request.data),
        durability: if write_through { Durability::File } else { Durability::Unstable },
    };
    let written = call.vfs.write(call.ctx, write).await.map_err(io_status)?;
    {
        let mut state = open.state.lock();
        state.verifier.get_or_insert(written.verifier);
        state.position = offset + length as u64;
    }
    if length > 0 {
        if write_through {
            times::note_committed(call.server, open).await?;
        } else {
            times::note_written(call.server, open);
        }
        times::note_accessed(call, open, times::Io::Write).await;
    }
    telemetry::SMB.wrote(request.data.len());
    Ok(Reply::ok(reply::write(length)))
}
