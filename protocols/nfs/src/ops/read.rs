//! READ (RFC 8881 section 18.22).

use crate::compound::{Compound, OrStatus};
use crate::state::Need;
use nfs_wire::{IO_BYTES_MAX, ReadArgs, ReadOk, Status};
use vfs::Read;
use xdr::Opaque;

pub(super) async fn read(c: &mut Compound<'_>, args: ReadArgs) -> Result<ReadOk, Status> {
    let file = c.file_or(Status::IsDir)?;
    let open = c.io(args.stateid, file.file, Need::Read)?;
    let length = args.count.min(IO_BYTES_MAX as u32);
    let ticket = c.caller.line.admission.admit(length as usize).await;
    let request = Read { file: file.file, open, offset: args.offset, length };
    let reply = c.vfs().read(&c.ctx(&file)?, request).await.or_status()?;
    Ok(ReadOk { eof: reply.end, data: Opaque(ticket.attach(reply.data)) })
}
