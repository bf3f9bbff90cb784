//! RELEASE_LOCKOWNER (RFC 7530 section 16.37).

use crate::compound::Compound;
use nfs_wire::{ReleaseLockownerArgs, Status};

pub(super) fn release_lockowner(c: &mut Compound<'_>, args: ReleaseLockownerArgs) -> Result<(), Status> {
    let client = c.name_client(args.owner.clientid)?;
    let mut state = client.state();
    state.table.release_lock_owner(&args.owner.owner)?;
    state.owners.release_lock_owner(&args.owner.owner);
    Ok(())
}
