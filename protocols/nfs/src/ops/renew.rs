//! RENEW (RFC 7530 section 16.28).

use crate::compound::Compound;
use nfs_wire::{RenewArgs, Status};

pub(super) fn renew(c: &mut Compound<'_>, args: RenewArgs) -> Result<(), Status> {
    c.name_client(args.clientid).map(drop)
}
