//! FREE_STATEID (RFC 8881 section 18.38).

use crate::compound::Compound;
use nfs_wire::{FreeStateidArgs, Status};

pub(super) async fn free_stateid(c: &mut Compound<'_>, args: FreeStateidArgs) -> Result<(), Status> {
    let stateid = c.stateid(args.stateid)?;
    let client = c.client()?.clone();
    let was_last_loss = {
        let mut state = client.state();
        let had_loss = state.table.has_unacknowledged_loss();
        state.table.free(&stateid)?;
        had_loss && !state.table.has_unacknowledged_loss()
    };
    if was_last_loss {
        let _one = client.recording.lock().await;
        // After a failure the client stays barred from reclaims, until its record is next stored.
        c.shared.store_record(&client).await;
    }
    Ok(())
}
