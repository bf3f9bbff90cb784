//! LAYOUTCOMMIT (RFC 8881 section 18.42).

use crate::compound::Compound;
use crate::layouts::require_flex_files;
use nfs_wire::Status;
use nfs_wire::layout::{LayoutcommitArgs, LayoutcommitOk};

/// Nothing is left to do: a write through a data server has set the size and times at the file's owner.
pub(super) fn layoutcommit(c: &Compound<'_>, args: LayoutcommitArgs) -> Result<LayoutcommitOk, Status> {
    c.shared.layout_key()?;
    require_flex_files(args.update.kind)?;
    let file = c.file_or(Status::WrongType)?.file;
    if !args.reclaim {
        let stateid = c.stateid(args.stateid)?;
        c.client()?.state().table.check_layout(&stateid, file)?;
    }
    Ok(LayoutcommitOk { new_size: None })
}
