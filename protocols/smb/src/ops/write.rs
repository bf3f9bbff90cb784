//! WRITE (MS-SMB2 3.3.5.13).

use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::config::CREDIT_BYTES;
use crate::open::{Open, check_range};
use crate::status::io_status;
use crate::times;
use bytes::Bytes;
use smb_wire::flags::{access, option};
use smb_wire::request::Write;
use smb_wire::{SmbResult, Status, reply};
use vfs::{Durability, WriteOffset};

/// From this size on, the pool's rounding of a frame is small beside its data.
const SHARED_BYTES_MIN: usize = 4 * env::aligned::REUSED_FROM;

/// The data for the core, which counts dirty data by length. A slice keeps its whole frame in memory, so only data
/// that nearly fill their frame are not copied. `weight` is at least the frame's size in whole credits.
fn to_buffer(data: &Bytes, weight: usize) -> Bytes {
    if data.len() >= SHARED_BYTES_MIN && weight <= data.len().div_ceil(CREDIT_BYTES) {
        data.clone()
    } else {
        Bytes::copy_from_slice(data)
    }
}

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
        data: to_buffer(&request.data, call.weight),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_that_fill_a_large_frame_are_not_copied() {
        for (bytes, weight, is_shared) in [(1 << 20, 16, true), (1 << 20, 17, false), (4096, 1, false)] {
            let data = Bytes::from(vec![1_u8; bytes]);
            assert_eq!(to_buffer(&data, weight).as_ptr() == data.as_ptr(), is_shared, "{bytes} in {weight}");
        }
    }
}
