//! What archiving snapshots in an object store needs of the metadata (`docs/formats/archive.md`): a record for each
//! filesystem that only the `archive` crate understands, and a snapshot's inodes in order.

use super::keys::whole;
use crate::inodes::{Step, Work};
use crate::keys;
use crate::outcome::Reply;
use crate::queries::{Answer, inode};
use crate::records::{Filesystem, Inode, Record};
use bytes::Bytes;
use map::{MapError, OrderedMap};
use serde::{Deserialize, Serialize};
use types::{Attr, FileId, FsError, FsId, InodeId, Slot};

/// The kind of the [`Archive`] record, which is in slot 0 of its filesystem.
pub const KIND: u8 = 0xa5;
/// Records read in one step.
const PAGE: usize = 256;

/// A filesystem's archive. Snapshots do not preserve it, and clones do not inherit it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// Counts its changes.
    pub revision: u64,
    /// Empty if there is none.
    pub value: Bytes,
}

impl Record for Archive {}

pub(super) fn key(fs: FsId) -> Vec<u8> {
    whole(fs, Slot(0), KIND, &[])
}

/// See [`crate::Action::SetArchive`].
pub(crate) fn set(work: &mut Work<'_>, revision: u64, value: Bytes) -> Step<Reply> {
    let filesystem = work.read().record::<Filesystem>(&keys::filesystem(work.fs))?;
    filesystem.filter(|it| !it.is_retired()).ok_or(FsError::Stale)?;
    let old = work.read().record::<Archive>(&key(work.fs))?.unwrap_or_default();
    if old.revision.checked_add(1) != Some(revision) {
        return Err(FsError::Busy.into());
    }
    work.put(&key(work.fs), &Archive { revision, value });
    Ok(Reply::Done)
}

/// A filesystem's record.
///
/// # Errors
/// Those of the map.
pub fn archive(map: &dyn OrderedMap, fs: FsId) -> Answer<Archive> {
    Ok(map.get(&key(fs))?.map(|value| Archive::decode(&value)).transpose()?.unwrap_or_default())
}

/// Some inodes of the slot of `from` that have a name, from `from` up to `last`, and the inode to go on with.
///
/// # Errors
/// Those of the map.
pub fn inodes_from(
    map: &dyn OrderedMap,
    from: FileId,
    last: InodeId,
) -> Answer<(Vec<Attr>, Option<InodeId>)> {
    let mut found = Vec::new();
    map.scan(
        &keys::inode(from),
        &[&keys::inode(FileId { ino: last, ..from })[..], &[0]].concat(),
        &mut |key, value| {
            found.push((keys::parse_inode(key), Inode::decode(value)));
            found.len() <= PAGE
        },
    )?;
    let mut page = Vec::new();
    for (at, (file, record)) in found.into_iter().enumerate() {
        let file = file.ok_or_else(|| MapError::Broken("an inode's key has no sequence".into()))?;
        match record? {
            _ if at == PAGE => return Ok((page, Some(file.ino))),
            record if record.links == 0 => {}
            record if record.split().is_some() => page.push(inode::attr_of(file, &inode::inode(map, file)?)),
            record => page.push(inode::attr_of(file, &record)),
        }
    }
    Ok((page, None))
}

/// Extends `digest` by some extents of a file from the offset `from` on. Returns the offset to go on with.
///
/// # Errors
/// Those of the map.
pub fn digest_extents(
    map: &dyn OrderedMap,
    file: FileId,
    (mut digest, from): ([u8; 16], u64),
) -> Answer<([u8; 16], Option<u64>)> {
    let ((first, end), mut count, mut next) = (keys::extents(file, from, u64::MAX), 0, None);
    map.scan(&first, &end, &mut |key, value| {
        let offset = keys::extent_offset(key);
        count += 1;
        if count > PAGE {
            next = offset;
            return false;
        }
        digest = crate::digest(&digest, [&offset.unwrap_or_default().to_be_bytes()[..], value]);
        true
    })?;
    Ok((digest, next))
}
