//! OPEN_CONFIRM (RFC 7530 section 16.18).

use crate::compound::Compound;
use nfs_wire::{OpenConfirmArgs, StateidOk, Status};

pub(super) fn open_confirm(c: &mut Compound<'_>, args: OpenConfirmArgs) -> Result<StateidOk, Status> {
    let file = c.file_or(Status::BadStateId)?;
    let stateid = c.client()?.state().table.confirmed(&args.stateid, file.file)?;
    Ok(StateidOk { stateid })
}
