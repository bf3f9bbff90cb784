//! REMOVE, of files and of directories (RFC 8881 section 18.25).

use crate::attrs::change_info;
use crate::compound::{Compound, OrStatus, name};
use nfs_wire::{ChangeOk, RemoveArgs, Status};
use types::FsError;
use vfs::{Rmdir, Unlink};

pub(super) async fn remove(c: &mut Compound<'_>, args: RemoveArgs) -> Result<ChangeOk, Status> {
    let dir = c.writable()?;
    let name = name(&args.target)?;
    let unlink = Unlink { dir: dir.file, name: name.clone() };
    let reply = match c.vfs().unlink(&c.change(&dir, 0)?, unlink).await {
        Err(FsError::IsDirectory | FsError::NotDone) => {
            c.vfs().rmdir(&c.change(&dir, 1)?, Rmdir { dir: dir.file, name }).await
        }
        reply => reply,
    };
    if reply == Err(FsError::ShareConflict) {
        return Err(Status::FileOpen);
    }
    let change = change_info(reply.or_status()?.dir);
    Ok(ChangeOk { change })
}
