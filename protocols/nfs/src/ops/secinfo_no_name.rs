//! SECINFO_NO_NAME (RFC 8881 section 18.45).

use super::lookupp;
use super::secinfo::{export_of, flavors};
use crate::compound::Compound;
use nfs_wire::{SecinfoNoNameArgs, SecinfoOk, SecinfoStyle, Status};

pub(super) async fn secinfo_no_name(
    c: &mut Compound<'_>,
    args: SecinfoNoNameArgs,
) -> Result<SecinfoOk, Status> {
    if let Some(export) = c.wrong_flavor.take() {
        return Ok(flavors(c, Some(&export)));
    }
    c.place()?;
    if args.style == SecinfoStyle::Parent {
        lookupp::lookupp(c).await?;
    }
    let export = export_of(c.place()?);
    c.current = None;
    Ok(flavors(c, export.as_ref()))
}
