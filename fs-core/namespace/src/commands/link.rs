//! Another name for an inode.

use crate::inodes::{Step, Work, allow};
use crate::outcome::Reply;
use crate::permissions;
use crate::records::Entry;
use crate::split::Place;
use types::limits::LINKS_MAX;
use types::{AccessMask, FileKind, Flags, FsError, InodeId, Name};

/// Gives `ino` the name `name` in `dir`.
pub(crate) fn link(
    work: &mut Work<'_>,
    place: Place,
    ino: InodeId,
    dir_ino: InodeId,
    name: Name,
) -> Step<Reply> {
    let (holder, mut dir) = work.read().holder_at(place, dir_ino, &name)?;
    allow(&work.cred, &dir, AccessMask::EXECUTE)?;
    if work.find(holder, &dir, &name)?.is_some() {
        return Err(FsError::Exists.into());
    }
    work.allow_adding(&dir, FileKind::File)?;
    let mut inode = work.read().inode(ino)?;
    if inode.kind == FileKind::Directory {
        return Err(FsError::NotPermitted.into());
    }
    if inode.links == 0 {
        super::unnamed::adopt(work, ino)?;
    }
    if inode.links >= LINKS_MAX {
        return Err(FsError::TooManyLinks.into());
    }
    permissions::refuse_flags(&inode, Flags::PROTECTING)?;
    work.enter(&mut inode, dir_ino);
    work.join_project(ino, &mut inode, dir.extension.project)?;
    inode.links += 1;
    inode.touch(work.now);
    let change = work.add_entry(holder, &mut dir, Entry { name, ino, kind: inode.kind })?;
    work.put_holder(holder, &dir);
    work.put_inode(ino, &inode);
    let attr = work.read().attr(ino, &inode)?;
    Ok(Reply::Created { attr, dir: change, created: true })
}
