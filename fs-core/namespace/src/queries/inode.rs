//! Inodes and filesystems.

use super::{Answer, reader};
use crate::commands::{retention, setattr};
use crate::inodes::allow;
use crate::keys;
use crate::records::{Body, Filesystem, Inode, Record};
use crate::split::DirectoryParts;
use crate::undecodable::is_inconsistent;
use bytes::Bytes;
use map::OrderedMap;
use types::{AccessMask, Attr, Cred, FileId, FsError, FsId, Name, SetAttr, Slot, Time};

/// The inode as it is stored; a split directory together with its parts.
///
/// # Errors
/// [`FsError::Stale`] when it is gone.
pub fn inode(map: &dyn OrderedMap, file: FileId) -> Answer<Inode> {
    Ok(reader(map, file.fs).whole(file.ino)?)
}

/// Like [`inode`], for a directory in which only the entries `changed` have changed since `known` was read. It
/// reads only the parts that hold those names or are not known, and also returns all parts. If the only change
/// is a file that was `created` at a known time, its part is computed instead.
///
/// # Errors
/// [`FsError::Stale`] when it is gone.
pub fn after_change(
    map: &dyn OrderedMap,
    dir: FileId,
    known: &DirectoryParts,
    changed: &[Name],
    created: Option<Time>,
) -> Answer<(Inode, DirectoryParts)> {
    Ok(reader(map, dir.fs).whole_after(dir.ino, known, changed, created)?)
}

/// Like [`inode`], without the parts of a split directory. It reads one shard.
///
/// # Errors
/// [`FsError::Stale`] when it is gone.
pub fn base(map: &dyn OrderedMap, file: FileId) -> Answer<Inode> {
    Ok(reader(map, file.fs).inode(file.ino)?)
}

/// The attributes of an inode as it is stored.
#[must_use]
pub fn attr_of(file: FileId, inode: &Inode) -> Attr {
    crate::inodes::attr(file, inode)
}

/// The rights of `mask` that `cred` has.
#[must_use]
pub fn access(cred: &Cred, inode: &Inode, mask: AccessMask) -> AccessMask {
    access::granted(cred, &inode.object()).intersection(mask)
}

/// The [rights](types::right) that `cred` has.
#[must_use]
pub fn rights(cred: &Cred, inode: &Inode) -> u32 {
    access::rights(cred, &inode.object())
}

/// Whether `cred` may do what only the owner and the superuser may.
#[must_use]
pub fn owns(cred: &Cred, inode: &Inode) -> bool {
    access::owns(cred, inode.uid)
}

/// Fails unless `cred` has all of `mask`.
///
/// # Errors
/// [`FsError::AccessDenied`].
pub fn require(cred: &Cred, inode: &Inode, mask: AccessMask) -> Answer<()> {
    Ok(allow(cred, inode, mask)?)
}

/// Fails while the file is retained or immutable.
///
/// # Errors
/// [`FsError::NotPermitted`].
pub fn refuse_retained(inode: &Inode, now: Time) -> Answer<()> {
    crate::permissions::refuse_flags(inode, types::Flags::IMMUTABLE)?;
    Ok(retention::refuse_retained(inode, now)?)
}

/// Whether `set` is an owner or a mode that the file has already, given by who may: only the time of its last change moves.
#[must_use]
pub fn changes_nothing(cred: &Cred, inode: &Inode, set: &SetAttr, now: Time) -> bool {
    setattr::changes_nothing(cred, inode, set, now)
}

/// The target of a symbolic link.
///
/// # Errors
/// [`FsError::Invalid`] for anything else.
pub fn readlink(map: &dyn OrderedMap, file: FileId) -> Answer<Bytes> {
    match inode(map, file)?.body {
        Body::Symlink(target) => Ok(target),
        _ => Err(FsError::Invalid.into()),
    }
}

/// A filesystem by name.
///
/// # Errors
/// [`FsError::NotFound`].
pub fn filesystem(map: &dyn OrderedMap, name: &str) -> Answer<Filesystem> {
    let mut found: Answer<Option<Filesystem>> =
        reader(map, FsId(0)).record(&keys::filesystem_name(name)).map_err(Into::into);
    if is_inconsistent(&found) {
        found = filesystems(map).map(|all| all.into_iter().find(|filesystem| filesystem.name == name));
    }
    found?.ok_or_else(|| FsError::NotFound.into())
}

/// All filesystems by name. If a record by name is undecodable, the records by number stand in.
///
/// # Errors
/// Those of the map.
pub fn filesystems(map: &dyn OrderedMap) -> Answer<Vec<Filesystem>> {
    let by_name = filesystems_between(map, keys::filesystem_names());
    if !is_inconsistent(&by_name) {
        return by_name;
    }
    let mut all = filesystems_between(map, keys::all_of(FsId(0), Slot(0), keys::kind::FILESYSTEM))?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

fn filesystems_between(map: &dyn OrderedMap, (from, to): (Vec<u8>, Vec<u8>)) -> Answer<Vec<Filesystem>> {
    let mut found = Vec::new();
    map.scan(&from, &to, &mut |_, value| {
        found.push(Filesystem::decode(value));
        true
    })?;
    Ok(found.into_iter().collect::<Result<_, _>>()?)
}
