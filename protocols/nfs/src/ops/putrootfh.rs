//! PUTROOTFH and PUTPUBFH, which is the same here (RFC 8881 sections 18.20 and 18.21).

use crate::compound::{Compound, Place};
use crate::exports::PseudoId;
use nfs_wire::Status;

pub(super) async fn putrootfh(c: &mut Compound<'_>) -> Result<(), Status> {
    let place = match c.shared.exports().at_root() {
        Some(export) => c.enter_export(export).await?,
        None => Place::Pseudo(PseudoId::ROOT),
    };
    c.set_current(place);
    Ok(())
}
