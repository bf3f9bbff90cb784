//! RENAME (RFC 8881 section 18.26).

use crate::attrs::change_info;
use crate::compound::{Compound, OrStatus, name};
use nfs_wire::{RenameArgs, RenameOk, Status};
use vfs::{Rename, RenameHow};

pub(super) async fn rename(c: &mut Compound<'_>, args: RenameArgs) -> Result<RenameOk, Status> {
    let from = c.saved_file()?;
    let to = c.writable()?;
    if from.file.fs != to.file.fs || from.export.id != to.export.id {
        return Err(Status::XDev);
    }
    let request = Rename {
        from_dir: from.file,
        from_name: name(&args.old)?,
        to_dir: to.file,
        to_name: name(&args.new)?,
        how: RenameHow::Replace,
    };
    let reply = match c.vfs().rename(&c.change(&to, 0)?, request).await {
        // A target of another kind, or one that is not empty, is "there already" (RFC 8881 section 18.26.3).
        Err(types::FsError::NotEmpty | types::FsError::IsDirectory) => return Err(Status::Exist),
        Err(types::FsError::ShareConflict) => return Err(Status::FileOpen),
        reply => reply.or_status()?,
    };
    Ok(RenameOk { source: change_info(reply.from_dir), target: change_info(reply.to_dir) })
}
