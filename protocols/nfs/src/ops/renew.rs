//! RENEW (RFC 7530 section 16.28).

use crate::compound::Compound;
use nfs_wire::{RenewArgs, Status};
use vfs::Vfs;

pub(super) fn renew<V: Vfs>(c: &mut Compound<'_, V>, args: RenewArgs) -> Result<(), Status> {
    c.name_client(args.clientid).map(drop)
}
