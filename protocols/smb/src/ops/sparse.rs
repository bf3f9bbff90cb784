//! Sparse files (MS-FSA 2.1.5.10.22, 2.1.5.10.38 and 2.1.5.10.39). Any file can have holes, but SMB clients see and
//! make them only in a file with the sparse attribute.

use crate::attrs::getattr;
use crate::call::Call;
use crate::open::{Open, check_range, set_granted};
use crate::status::{io_status, status};
use smb_wire::flags::access;
use smb_wire::request::Ioctl;
use smb_wire::{SmbResult, Status, fsctl};
use types::{Attr, ByteRange, FileKind, FlagChange, Flags, FsError, SetAttr};
use vfs::{Allocate, AllocateHow, Seek, SeekWhat};

const RANGE_BYTES: usize = 16;
/// Ranges in one reply; the client asks again from the last.
const RANGES_MAX: usize = 4096;

pub(super) fn is_sparse(attr: &Attr) -> bool {
    attr.flags.has(Flags::SPARSE)
}

pub(super) async fn set_sparse(call: &Call<'_>, open: &Open, input: &[u8]) -> SmbResult<()> {
    require_file(open, access::ANY_WRITE | access::WRITE_ATTRIBUTES)?;
    let sparse = input.first() != Some(&0);
    if sparse == is_sparse(&getattr(call, open.file).await?) {
        return Ok(());
    }
    let set = SetAttr { flags: Some(FlagChange::of(Flags::SPARSE, sparse)), ..SetAttr::default() };
    set_granted(call.vfs, call.ctx, open.file, set).await.map_err(status)
}

pub(super) async fn zero_data(call: &Call<'_>, open: &Open, input: &[u8]) -> SmbResult<()> {
    require_file(open, access::WRITE_DATA)?;
    let (offset, end) = fsctl::decode_pair(input)?;
    if offset > end {
        return Err(Status::INVALID_PARAMETER);
    }
    let attr = getattr(call, open.file).await?;
    let range = ByteRange { offset, end: end.min(attr.size) };
    if range.offset >= range.end {
        return Ok(());
    }
    let how = if is_sparse(&attr) { AllocateHow::Punch } else { AllocateHow::ZeroKeepSize };
    let request = Allocate { file: open.file, open: Some(open.core), range, how };
    call.vfs.allocate(call.ctx, request).await.map_err(io_status)?;
    crate::times::note_committed(call.server, open).await
}

pub(super) async fn allocated_ranges(
    call: &Call<'_>,
    open: &Open,
    request: &Ioctl,
) -> SmbResult<(Status, Vec<u8>)> {
    require_file(open, access::READ_DATA)?;
    let (mut offset, length) = fsctl::decode_pair(&request.input)?;
    check_range(offset, length)?;
    let attr = getattr(call, open.file).await?;
    let end = attr.size.min(offset + length);
    let seek =
        async |offset, what| match call.vfs.seek(call.ctx, Seek { file: open.file, offset, what }).await {
            Ok(found) => Ok(found.offset.min(end)),
            Err(FsError::NothingThere) => Ok(end),
            Err(error) => Err(status(error)),
        };
    let (mut ranges, room) = (Vec::new(), RANGES_MAX.min(request.output_max / RANGE_BYTES));
    while offset < end {
        let start = if is_sparse(&attr) { seek(offset, SeekWhat::Data).await? } else { offset };
        if start == end {
            break;
        }
        if ranges.len() == room {
            return if room == 0 {
                Err(Status::BUFFER_TOO_SMALL)
            } else {
                Ok((Status::BUFFER_OVERFLOW, fsctl::ranges(&ranges)))
            };
        }
        // Another client may have punched a hole since the first seek.
        offset = if is_sparse(&attr) { seek(start, SeekWhat::Hole).await?.max(start + 1) } else { end };
        ranges.push((start, offset - start));
    }
    Ok((Status::SUCCESS, fsctl::ranges(&ranges)))
}

fn require_file(open: &Open, rights: u32) -> SmbResult<()> {
    if open.kind == FileKind::File { open.require(rights) } else { Err(Status::INVALID_PARAMETER) }
}
