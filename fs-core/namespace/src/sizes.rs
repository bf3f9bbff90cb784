//! The stored sizes of directories.
//!
//! They are derived data: the owners recount them in the background, and no other command reads or writes them.
//! Snapshots do not preserve them, and clones do not inherit them.

use crate::inodes::{Step, Work};
use crate::keys;
use crate::outcome::Reply;
use crate::queries::accounts::used_slot;
use crate::queries::{Answer, reader};
use crate::records::{Inode, Record};
use map::OrderedMap;
use serde::{Deserialize, Serialize};
use types::{FileId, FileKind, FsError, FsId, InodeId, Slot};

/// The kind of the [`Size`] record.
pub const KIND: u8 = 0xc8;
/// The most directories in one command.
pub const PER_COMMAND: usize = 256;
/// About how many records a recount reads beside those of the entries.
const RECOUNT_READS: u64 = 8;

/// All that is below a directory. A file counts once for each of its names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Size {
    /// The lengths of the files.
    pub bytes: u64,
    /// Their data without holes.
    pub used: u64,
    /// The inodes that are not directories.
    pub files: u64,
    /// The directories, without this one.
    pub directories: u64,
    /// The directories whose contents are missing from these sums.
    pub uncounted: u64,
    /// The entries of this directory itself.
    pub entries: u64,
}

impl Record for Size {}

impl Size {
    /// The size of a directory that has no record.
    pub const UNCOUNTED: Size =
        Size { bytes: 0, used: 0, files: 0, directories: 0, uncounted: 1, entries: 0 };

    /// The sum of both.
    #[must_use]
    pub fn plus(self, other: Size) -> Size {
        Size {
            bytes: self.bytes.saturating_add(other.bytes),
            used: self.used.saturating_add(other.used),
            files: self.files.saturating_add(other.files),
            directories: self.directories.saturating_add(other.directories),
            uncounted: self.uncounted.saturating_add(other.uncounted),
            entries: self.entries.saturating_add(other.entries),
        }
    }
}

fn key(dir: FileId) -> Vec<u8> {
    crate::snapshots::keys::whole(dir.fs, dir.ino.slot(), KIND, &dir.ino.0.to_be_bytes()[2..])
}

/// See [`crate::Action::SetSizes`].
pub(crate) fn set(work: &mut Work<'_>, sizes: &[(InodeId, Size)]) -> Step<Reply> {
    if sizes.len() > PER_COMMAND {
        return Err(FsError::Invalid.into());
    }
    for (ino, size) in sizes {
        let dir = work.file(*ino);
        // The removal of a filesystem deletes its inodes first, so a delayed command leaves no record behind.
        let inode: Option<Inode> = work.read().record(&keys::inode(dir))?;
        if inode.is_some_and(|inode| inode.kind == FileKind::Directory && inode.links > 0) {
            work.put(&key(dir), size);
        } else {
            work.map.delete(&key(dir));
        }
    }
    Ok(Reply::Done)
}

/// The record of a directory.
///
/// # Errors
/// Those of the map.
pub fn stored(map: &dyn OrderedMap, dir: FileId) -> Answer<Option<Size>> {
    Ok(reader(map, dir.fs).record(&key(dir))?)
}

/// What these entries add to their directory, and the subdirectories among them that have no record.
///
/// # Errors
/// Those of the map.
pub fn of_entries(map: &dyn OrderedMap, entries: &[(FileId, FileKind)]) -> Answer<(Size, Vec<FileId>)> {
    let (mut sum, mut uncounted) = (Size::default(), Vec::new());
    for &(file, kind) in entries {
        if kind == FileKind::Directory {
            let below = stored(map, file)?;
            uncounted.extend(below.is_none().then_some(file));
            sum = sum.plus(below.unwrap_or(Size::UNCOUNTED)).plus(Size { directories: 1, ..Size::default() });
        } else if let Some(inode) = reader(map, file.fs).record::<Inode>(&keys::inode(file))? {
            sum = sum.plus(Size { bytes: inode.size, used: inode.used, files: 1, ..Size::default() });
        }
    }
    Ok((Size { entries: entries.len() as u64, ..sum }, uncounted))
}

/// Some of the directories that have records.
pub struct Page {
    /// In the order of their numbers.
    pub directories: Vec<FileId>,
    /// About how many reads it takes to find and recount them.
    pub reads: u64,
    /// Where the next page begins.
    pub next: Option<InodeId>,
}

/// The directories with records from `from` on, until they take `reads_max` reads.
///
/// # Errors
/// Those of the map.
pub fn page(map: &dyn OrderedMap, fs: FsId, from: InodeId, reads_max: u64) -> Answer<Page> {
    let mut page = Page { directories: Vec::new(), reads: 0, next: Some(from) };
    while let Some(from) = page.next.filter(|_| page.reads < reads_max) {
        let Some(slot) = used_slot(map, from.slot())? else { return Ok(Page { next: None, ..page }) };
        let first = key(FileId { fs, ino: from.max(InodeId::new(slot, 0)) });
        page.next = slot.0.checked_add(1).map(|next| InodeId::new(Slot(next), 0));
        map.scan(&first, &keys::all_of(fs, slot, KIND).1, &mut |key, value| {
            let Some(dir) = keys::parse_inode(key) else { return true };
            if page.reads >= reads_max {
                page.next = Some(dir.ino);
                return false;
            }
            // The recount reports a record that does not decode.
            let entries = Size::decode(value).map_or(0, |size| size.entries);
            page.reads = page.reads.saturating_add(entries).saturating_add(RECOUNT_READS);
            page.directories.push(dir);
            true
        })?;
        page.reads = page.reads.saturating_add(RECOUNT_READS);
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use map::{MemoryMap, OrderedMapMut};

    fn dir(slot: u16, sequence: u64) -> FileId {
        FileId { fs: FsId(7), ino: InodeId::new(Slot(slot), sequence) }
    }

    #[test]
    fn the_record_is_frozen() {
        assert_eq!(key(dir(3, 9)), b"\0\x03\0\0\0\x07\0\0\0\0\xc8\0\0\0\0\0\x09\xff\xff\xff\xff");
        let size = Size { bytes: 2, used: 3, files: 4, directories: 5, uncounted: 6, entries: 7 };
        assert_eq!(size.encode()[..], [1, 2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn pages_of_any_length_have_each_record_once() {
        let (mut map, all) = (MemoryMap::default(), [dir(0, 1), dir(0, 5), dir(9, 2), dir(u16::MAX, 1)]);
        for dir in all.into_iter().chain([FileId { fs: FsId(8), ..dir(4, 1) }]) {
            map.put(&key(dir), Size::default().encode());
        }
        for reads_max in 1..100 {
            let (mut found, mut next) = (Vec::new(), Some(InodeId(0)));
            while let Some(from) = next {
                let page = page(&map, FsId(7), from, reads_max).unwrap();
                found.extend(page.directories);
                next = page.next;
            }
            assert_eq!(found, all);
        }
    }
}
