//! RESTOREFH (RFC 8881 section 18.27).

use crate::compound::Compound;
use nfs_wire::Status;

pub(super) fn restorefh(c: &mut Compound<'_>) -> Result<(), Status> {
    let saved = c.saved.clone().ok_or(Status::NoFileHandle)?;
    c.current = Some(saved);
    c.current_stateid = c.saved_stateid;
    Ok(())
}
