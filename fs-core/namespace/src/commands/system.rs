//! What heads keep: the system directory, and the system attributes of inodes.

use crate::extents::less;
use crate::inodes::{Step, Work, allow};
use crate::outcome::Reply;
use crate::records::{Body, Directory, Entry, Inode, SystemValue};
use crate::split::whole_of;
use crate::{keys, queries};
use bytes::Bytes;
use types::limits::{SYSTEM_ATTRIBUTES_MAX, XATTR_VALUE_BYTES_MAX};
use types::{AccessMask, FileKind, FsError, InodeId, Mode, Name};

/// The name of the system directory in the root of its filesystem, which is hidden from everybody.
const NAME: &[u8] = b".plexus";

/// Whether `name` in `dir`, or a part of it, is that of the system directory.
pub(crate) fn is_hidden(dir: InodeId, name: &Name) -> bool {
    whole_of(dir) == InodeId::ROOT && name.as_bytes() == NAME
}

/// That name.
pub(crate) fn name() -> Step<Name> {
    Name::new(NAME).map_err(|_| FsError::Io.into())
}

/// See [`crate::Action::MakeSystem`].
pub(crate) fn make(work: &mut Work<'_>, keeps_mtime: bool) -> Step<Reply> {
    let name = name()?;
    let root = work.read().directory(InodeId::ROOT)?;
    let (holder, mut root) = work.read().holder(InodeId::ROOT, root, &name)?;
    let &Directory { depth, hash_key, .. } = root.as_directory()?;
    let there = root.change;
    let unchanged = crate::DirChange::new(there, there);
    if let Some((_, entry)) = work.read().entry_of_any(holder, root.as_directory()?, &name)? {
        let inode = work.read().inode(entry.ino)?;
        let attr = work.read().attr(entry.ino, &inode)?;
        return Ok(Reply::Created { attr, dir: unchanged, created: false });
    }
    let ino = work.new_inode_id(InodeId::ROOT.slot())?;
    let body = Body::Directory(Directory::new(InodeId::ROOT, depth + 1, hash_key));
    let inode = work.new_inode(FileKind::Directory, Mode(0o700), (0, 0), body);
    let (mtime, split) = (root.mtime, root.split());
    let change = work.add_any_entry(holder, &mut root, Entry { name, ino, kind: FileKind::Directory })?;
    if keeps_mtime {
        root.mtime = mtime;
        root.as_directory_mut()?.split = split;
    }
    work.put_holder(holder, &root);
    work.put_inode(ino, &inode);
    Ok(Reply::Created { attr: work.read().attr(ino, &inode)?, dir: change, created: true })
}

/// See [`crate::Action::SetSystem`].
pub(crate) fn set(
    work: &mut Work<'_>,
    ino: InodeId,
    name: &Name,
    value: Option<Bytes>,
    if_content: Option<u64>,
    if_value: Option<Option<Bytes>>,
) -> Step<Reply> {
    let mut inode = work.read().inode(ino)?;
    let before = inode.change;
    allow(&work.cred, &inode, AccessMask::WRITE)?;
    if if_content.is_some_and(|content| content != inode.content) {
        return Err(FsError::Busy.into());
    }
    if let Some(seen) = if_value {
        let there: Option<SystemValue> = work.read().record(&keys::system(work.file(ino), name))?;
        if there.map(|there| there.value) != seen {
            return Err(FsError::Busy.into());
        }
    }
    work.set_system(ino, &mut inode, name, value)?;
    inode.touch(work.now);
    work.keep_changed(ino, &inode, before)
}

impl Work<'_> {
    /// Sets or removes a system attribute of `inode`, which the caller writes.
    pub(crate) fn set_system(
        &mut self,
        ino: InodeId,
        inode: &mut Inode,
        name: &Name,
        value: Option<Bytes>,
    ) -> Step<()> {
        let key = keys::system(self.file(ino), name);
        let there = self.map.get(&key)?.is_some();
        match value {
            Some(value) if value.len() > XATTR_VALUE_BYTES_MAX => {
                return Err(FsError::AttributeTooLarge.into());
            }
            Some(value) => {
                if !there {
                    if queries::system::count(&self.read(), ino)? >= SYSTEM_ATTRIBUTES_MAX {
                        return Err(FsError::AttributeTooLarge.into());
                    }
                    inode.xattrs = inode.xattrs.saturating_add(1);
                }
                self.put(&key, &SystemValue { content: inode.content, value });
            }
            None if there => {
                inode.xattrs = less(inode.xattrs, 1)?;
                self.map.delete(&key);
            }
            None => {}
        }
        Ok(())
    }
}
