//! SETXATTR (RFC 8276 section 8.4.3).

use super::getxattr::xattr_name;
use crate::attrs::change_info;
use crate::compound::{Compound, OrStatus};
use nfs_wire::{ChangeOk, SetXattrOption, SetxattrArgs, Status};
use types::limits;
use vfs::{SetXattr, SetXattrHow};

pub(super) async fn setxattr(c: &mut Compound<'_>, args: SetxattrArgs) -> Result<ChangeOk, Status> {
    let file = c.writable()?;
    if args.value.len() > limits::XATTR_VALUE_BYTES_MAX {
        return Err(Status::Xattr2Big);
    }
    let how = match args.option {
        SetXattrOption::Either => SetXattrHow::Either,
        SetXattrOption::Create => SetXattrHow::Create,
        SetXattrOption::Replace => SetXattrHow::Replace,
    };
    let request = SetXattr { file: file.file, name: xattr_name(&args.name)?, value: args.value.0, how };
    let reply = c.vfs().setxattr(&c.change(&file, 0)?, request).await.or_status()?;
    let change = change_info(reply.change);
    Ok(ChangeOk { change })
}
