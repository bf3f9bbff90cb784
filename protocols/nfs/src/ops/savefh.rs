//! SAVEFH (RFC 8881 section 18.28).

use crate::compound::Compound;
use nfs_wire::Status;

pub(super) fn savefh(c: &mut Compound<'_>) -> Result<(), Status> {
    c.saved = Some(c.place()?.clone());
    c.saved_stateid = c.current_stateid;
    Ok(())
}
