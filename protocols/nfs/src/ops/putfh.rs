//! PUTFH (RFC 8881 section 18.19).

use crate::auth::Permissions;
use crate::compound::Compound;
use crate::handle::Handle;
use nfs_wire::{PutfhArgs, Status};

pub(super) async fn putfh(c: &mut Compound<'_>, args: PutfhArgs) -> Result<(), Status> {
    let handle = Handle::decode(&args.object).ok_or(Status::BadHandle)?;
    match (c.shared.enter(c.caller, handle, Permissions::Needed).await, handle) {
        // The client may ask which flavor to use (RFC 8881 section 2.6.3.1.1.5).
        (Err(Status::WrongSec), Handle::File { export, .. }) if c.is_secinfo_next => {
            (c.current, c.wrong_flavor) = (None, c.shared.exports().by_id(export).cloned());
        }
        (place, _) => c.set_current(place?),
    }
    Ok(())
}
