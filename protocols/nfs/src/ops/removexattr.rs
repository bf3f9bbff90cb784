//! REMOVEXATTR (RFC 8276 section 8.4.5).

use super::getxattr::xattr_name;
use crate::attrs::change_info;
use crate::compound::{Compound, OrStatus};
use nfs_wire::{ChangeOk, RemovexattrArgs, Status};
use vfs::RemoveXattr;

pub(super) async fn removexattr(c: &mut Compound<'_>, args: RemovexattrArgs) -> Result<ChangeOk, Status> {
    let file = c.writable()?;
    let request = RemoveXattr { file: file.file, name: xattr_name(&args.name)? };
    let reply = c.vfs().removexattr(&c.change(&file, 0)?, request).await.or_status()?;
    let change = change_info(reply.change);
    Ok(ChangeOk { change })
}
