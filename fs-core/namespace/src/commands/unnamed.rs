//! Files that are created without a name and may get one later, as by `open(O_TMPFILE)`.

use crate::inodes::{Step, Work, allow};
use crate::keys;
use crate::outcome::{DirChange, Reply};
use crate::records::{Body, File, Inode, Record};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{AccessMask, FileKind, FsError, InodeId, Mode, Time};

/// Version 2 of the orphan record: the file has never had a name, and a link may give it one.
#[derive(Serialize, Deserialize)]
struct Linkable {
    since: Time,
}

impl Record for Linkable {
    const VERSION: u8 = 2;
}

/// See [`crate::Action::CreateUnnamed`].
pub(crate) fn create(work: &mut Work<'_>, near: InodeId, modes: (Mode, Mode), uid: u32) -> Step<Reply> {
    let dir = work.read().directory(near)?;
    allow(&work.cred, &dir, AccessMask::EXECUTE)?;
    work.allow_adding(&dir, FileKind::File)?;
    if !access::owns(&work.cred, uid) {
        return Err(FsError::NotPermitted.into());
    }
    let (gid, mode) =
        access::inherit(&work.cred, dir.gid, dir.mode, FileKind::File, Mode(modes.0.0 & 0o7777));
    let ino = work.new_inode_id(near.slot())?;
    let body = Body::File(File { inline: Some(Bytes::new()), ..File::default() });
    let mut inode = Inode { links: 0, ..work.new_inode(FileKind::File, mode, (uid, gid), body) };
    work.inherit_from(&dir, &mut inode, modes.1);
    work.put_inode(ino, &inode);
    work.put(&keys::orphan(work.file(ino)), &Linkable { since: work.now });
    let attr = work.read().attr(ino, &inode)?;
    Ok(Reply::Created { attr, dir: DirChange::new(dir.change, dir.change), created: true })
}

/// An inode without names is about to get one. A file that has lost its last name gets none again.
pub(crate) fn adopt(work: &mut Work<'_>, ino: InodeId) -> Step<()> {
    let key = keys::orphan(work.file(ino));
    if work.map.get(&key)?.is_none_or(|value| value.first() != Some(&Linkable::VERSION)) {
        return Err(FsError::NotFound.into());
    }
    work.map.delete(&key);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen() {
        assert_eq!(Linkable { since: Time { seconds: 1, nanoseconds: 3 } }.encode(), [2, 2, 3][..]);
    }
}
