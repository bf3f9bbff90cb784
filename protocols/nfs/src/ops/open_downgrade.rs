//! OPEN_DOWNGRADE (RFC 8881 section 18.18).

use super::open::share;
use crate::compound::{Compound, OrStatus};
use crate::state::{Opened, covers};
use nfs_wire::{OpenDowngradeArgs, StateidOk, Status};
use types::Cred;
use vfs::{Close, Ctx, Reopen};

pub(super) async fn open_downgrade(
    c: &mut Compound<'_>,
    args: OpenDowngradeArgs,
) -> Result<StateidOk, Status> {
    let file = c.file_or(Status::BadStateId)?;
    let access =
        share(args.share_access).filter(|access| access.read || access.write).ok_or(Status::Inval)?;
    let deny = share(args.share_deny).ok_or(Status::Inval)?;
    let stateid = c.stateid(args.stateid)?;
    let client = c.client()?.clone();
    // All these rights were granted, whatever the mode says by now. The table changes first, so a deferral
    // must not reach the client.
    let ctx = Ctx { cred: Cred::root(), impatient: false, ..c.ctx(&file)? };
    // One step, so that a concurrent OPEN or CLOSE of the same owner sees the state before or after.
    let (opens, kept, stateid) = {
        let mut state = client.state();
        let (opens, had, denied) = state.table.open_state(&stateid, file.file)?;
        if !covers(had, access) || !covers(denied, deny) {
            return Err(Status::Inval);
        }
        // An open that has the rights already goes on serving reads and writes meanwhile.
        let kept = opens.iter().find(|open| covers(open.access, access)).or(opens.first());
        let kept = Opened { id: kept.ok_or(Status::BadStateId)?.id, access, deny };
        (opens, kept.id, state.table.downgraded(&stateid, kept)?)
    };
    c.shared.trim_layout(&client, file.file).await;
    // The others go first: what they deny would stand against the one that is kept.
    for open in opens.iter().filter(|open| open.id != kept) {
        c.vfs().close(&ctx, Close { open: open.id }).await.or_status()?;
    }
    c.vfs().reopen(&ctx, Reopen { open: kept, access, deny }).await.or_status()?;
    c.current_stateid = Some(stateid);
    Ok(StateidOk { stateid })
}
