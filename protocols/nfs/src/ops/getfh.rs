//! GETFH (RFC 8881 section 18.8).

use crate::compound::{Compound, Place};
use crate::handle::Handle;
use nfs_wire::{GetfhOk, Status};
use xdr::Opaque;

pub(super) fn getfh(c: &mut Compound<'_>) -> Result<GetfhOk, Status> {
    let handle = match c.place()? {
        Place::Pseudo(id) => Handle::Pseudo(*id),
        Place::File(file) => file.handle(),
    };
    Ok(GetfhOk { object: Opaque(handle.encode()) })
}
