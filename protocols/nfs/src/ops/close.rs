//! CLOSE (RFC 8881 section 18.2).

use crate::compound::Compound;
use nfs_wire::{CloseArgs, Stateid, StateidOk, Status};

/// Locks that are still held go with the open (which section 18.2.3 leaves to the server).
pub(super) async fn close(c: &mut Compound<'_>, args: CloseArgs) -> Result<StateidOk, Status> {
    let file = c.file_or(Status::BadStateId)?;
    let stateid = c.stateid(args.stateid)?;
    let client = c.client()?.clone();
    let gone = client.state().table.closed(&stateid, file.file)?;
    c.shared.trim_layout(&client, file.file).await;
    c.shared.release_state(&c.ctx(&file)?, file.file, gone).await;
    // The stateid that stands for "closed" (RFC 8881 section 18.2.4).
    let closed = Stateid { seqid: u32::MAX, other: [0; 12] };
    c.current_stateid = Some(closed);
    Ok(StateidOk { stateid: closed })
}
