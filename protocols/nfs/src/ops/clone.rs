//! CLONE (RFC 7862 section 15.13).

use crate::attrs::CLONE_BYTES;
use crate::compound::{Compound, OrStatus};
use crate::state::Need;
use nfs_wire::{CloneArgs, Status};
use vfs::{CloneRange, GetAttr};

pub(super) async fn clone(c: &mut Compound<'_>, args: CloneArgs) -> Result<(), Status> {
    let from = c.saved_file()?;
    let to = c.writable()?;
    if from.root.dir.fs != to.root.dir.fs {
        return Err(Status::XDev);
    }
    let from_open = match args.src_stateid {
        nfs_wire::Stateid::CURRENT => {
            let stateid = c.saved_stateid.ok_or(Status::BadStateId)?;
            c.client()?.state().table.io(&stateid, from.file, Need::Read)?
        }
        stateid => c.io(stateid, from.file, Need::Read)?,
    };
    let to_open = c.io(args.dst_stateid, to.file, Need::Write)?;
    let whole = |at: u64| at.is_multiple_of(u64::from(CLONE_BYTES));
    if !whole(args.src_offset) || !whole(args.dst_offset) {
        return Err(Status::Inval);
    }
    if !whole(args.count) {
        let size = c.vfs().getattr(&c.ctx(&from)?, GetAttr { file: from.file }).await.or_status()?.attr.size;
        // Only the end of the source may be within a block.
        if args.src_offset.checked_add(args.count) != Some(size) {
            return Err(Status::Inval);
        }
    }
    let done = match c.progress(&to, 0).await? {
        Some(u64::MAX) => return Ok(()),
        reached => reached.unwrap_or(0).saturating_sub(args.dst_offset),
    };
    let request = CloneRange {
        from: from.file,
        from_open,
        from_offset: args.src_offset.saturating_add(done),
        to: to.file,
        to_open,
        to_offset: args.dst_offset + done,
        length: args.count.saturating_sub(done),
    };
    c.vfs().clone_range(&c.change(&to, 0)?, request).await.or_status()
}
