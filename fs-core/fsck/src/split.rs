//! Directories that are split: all parts are there, each is like its directory, and no name is where none looks for it
//! (`docs/formats/keys.md`, Split directories).

use crate::cookie::EXACT_BITS;
use crate::damage::Kind;
use crate::keys::{self, Key};
use crate::part::{Says, Seen};
use crate::records::{Inode, decode};
use crate::walk::Walk;
use map::MapError;
use types::{Cookie, FileId, InodeId, Slot};

const PARTS: u16 = 16;
const SLOTS_APART: u16 = 4096;
/// The sequence of a part: this bit, four of its index, and those of its directory's.
const OF_PART: u64 = 1 << 47;
const DIRECTORY_BITS: u32 = 43;
/// Of a cookie, below those that are the index of its part.
const RANGE_BITS: u32 = 59;

/// The numbers of the parts that `dir` has if it is split.
pub(crate) fn parts_of(dir: FileId) -> impl Iterator<Item = FileId> {
    (0..PARTS).map(move |index| {
        let slot = Slot(dir.ino.slot().0.wrapping_add(index * SLOTS_APART));
        let sequence = OF_PART | u64::from(index) << DIRECTORY_BITS | dir.ino.sequence();
        FileId { ino: InodeId::new(slot, sequence), ..dir }
    })
}

/// Which part of its directory this is the number of, if of one.
pub(crate) fn index_of(ino: InodeId) -> Option<u16> {
    u16::try_from(ino.sequence().checked_sub(OF_PART)? >> DIRECTORY_BITS).ok()
}

/// The directory whose entries are kept under this number.
pub(crate) fn directory_of(holder: FileId) -> FileId {
    let Some(index) = index_of(holder.ino) else { return holder };
    let slot = Slot(holder.ino.slot().0.wrapping_sub(index * SLOTS_APART));
    FileId { ino: InodeId::new(slot, holder.ino.sequence() & ((1 << DIRECTORY_BITS) - 1)), ..holder }
}

impl Walk<'_> {
    pub(crate) fn has_parts(&mut self, dir: FileId) -> Result<(), MapError> {
        for (index, part) in parts_of(dir).enumerate() {
            let is_there = self.view.get(&keys::part(part))?.is_some();
            self.findings.must(is_there, Kind::Split, dir, || {
                format!("directory {dir} is split, and has no part {index}")
            });
        }
        Ok(())
    }

    pub(crate) fn part_of_directory(
        &mut self,
        raw: &[u8],
        key: Key<'_>,
        value: &[u8],
    ) -> Result<(), MapError> {
        let Some((ino, index)) = key.inode().and_then(|ino| Some((ino, index_of(ino)?))) else {
            self.unreadable(raw, "its number is that of no part");
            return Ok(());
        };
        let part: Option<Inode> = self.read(raw, value);
        // Its entries are counted as those of a directory are. Its number is above those of all inodes.
        self.part.inodes.push(Seen::new(ino, part.as_ref().map(Says::of)));
        let Some(part) = part else { return Ok(()) };
        let dir = directory_of(self.part.file(ino));
        self.attributes(dir, &part);
        let like = |whole: Inode| {
            let said = |inode: &Inode| (inode.is_split, inode.mode, inode.owner_and_group);
            whole.is_split && said(&whole) == said(&part) && whole.permissions == part.permissions
        };
        // One that cannot be read is named when the pass comes to it.
        let fits =
            self.view.get(&keys::inode(dir))?.is_some_and(|value| decode(&value).ok().is_none_or(like));
        self.findings.must(fits, Kind::Split, dir, || {
            format!("part {index} is of directory {dir}, which is missing, not split, or has another owner or mode")
        });
        Ok(())
    }

    /// Whether who looks for a name at this cookie comes to `holder`.
    pub(crate) fn leads_to(&self, holder: FileId, cookie: u64) -> Result<bool, MapError> {
        let Some(index) = index_of(holder.ino) else { return Ok(true) };
        if cookie >> RANGE_BITS != u64::from(index) {
            return Ok(false);
        }
        let at = |folded: u64| keys::entry(directory_of(holder), Cookie(folded << EXACT_BITS));
        let (folded, mut is_of_base) = (cookie >> EXACT_BITS, false);
        self.view.scan(&at(folded), &at(folded + 1), &mut |_, _| {
            is_of_base = true;
            false
        })?;
        Ok(!is_of_base)
    }
}
