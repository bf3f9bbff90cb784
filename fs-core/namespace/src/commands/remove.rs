//! Removing a name: unlink and rmdir.

use crate::commands::retention;
use crate::inodes::{Step, Work, allow};
use crate::outcome::{Failure, Reply};
use crate::split::Place;
use types::{AccessMask, FileKind, FsError, InodeId, Name};

/// Removes `name` from `dir` while it still names `seen`.
pub(crate) fn remove(
    work: &mut Work<'_>,
    place: Place,
    dir_ino: InodeId,
    name: &Name,
    directory: bool,
    seen: InodeId,
    keep: bool,
) -> Step<Reply> {
    let (holder, mut dir) = work.read().holder_at(place, dir_ino, name)?;
    allow(&work.cred, &dir, AccessMask::EXECUTE)?;
    let Some((cookie, entry)) = work.find(holder, &dir, name)? else { return Err(FsError::NotFound.into()) };
    if entry.ino != seen {
        return Err(Failure::Moved.into());
    }
    let mut inode = work.read().inode(entry.ino)?;
    work.allow_removal(&dir, &inode)?;
    retention::refuse(&inode, work.lock_time())?;
    match (directory, inode.kind == FileKind::Directory) {
        (true, false) => return Err(FsError::NotDirectory.into()),
        (false, true) => return Err(FsError::IsDirectory.into()),
        (true, true) if work.read().has_entries(entry.ino, &inode)? => return Err(FsError::NotEmpty.into()),
        (true, true) => retention::refuse_move(work, entry.ino, &inode)?,
        (false, false) => {}
    }
    let change = work.remove_entry(holder, &mut dir, cookie, &entry)?;
    work.put_holder(holder, &dir);
    inode.leave(dir_ino);
    let removed = work.drop_link(holder.slot(), entry.ino, inode, keep)?;
    Ok(Reply::Removed { dir: change, removed })
}
