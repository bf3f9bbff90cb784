//! Directories that are split over shards: which part has a name, and what the whole says of itself.
//!
//! Nothing moves when a directory is split. What it has stays in it, its *base*; other names go to 16 *parts* in other slots, by the
//! upper bits of their cookies. The base takes a name only beside one that is equal but for case, or in its place. So who has once seen
//! that a name is not the base's knows that for good, and a command needs the shard of the part alone.
//!
//! A part is kept like the inode of a directory, with a copy of owner, mode, flags and ACL, under a kind of key that no handle leads to.

use crate::cookie::{natural, neighbours};
use crate::inodes::{Reader, Step, Stop, Work, has_any};
use crate::keys::{self, kind};
use crate::outcome::{Failure, Reply};
use crate::records::{Body, Directory, Inode, Record, Split};
use map::MapError;
use serde::{Deserialize, Serialize};
use types::{Cookie, FsError, Guard, InodeId, Name, Slot, Time};

const PART_BITS: u32 = 4;
/// Parts of a split directory.
pub(crate) const PARTS: u8 = 1 << PART_BITS;
/// Sequences from here on are those of parts, and of no inode.
pub(crate) const OF_PARTS: u64 = 1 << (InodeId::SEQUENCE_BITS - 1);
/// Of the sequence of a part, so many bits are that of its directory.
const DIRECTORY_BITS: u32 = InodeId::SEQUENCE_BITS - 1 - PART_BITS;

/// Where in its directory a name is, or would come to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Place {
    /// The directory is not split.
    #[default]
    Whole,
    /// With what the directory had when it was split.
    Base,
    /// In this part, 0 to 15.
    Part(u8),
}

impl Place {
    /// The number under which the entries of this place of `dir` are kept. Parts lie evenly apart over all slots.
    #[must_use]
    pub fn of(self, dir: InodeId) -> InodeId {
        let Place::Part(index) = self else { return dir };
        let index = index % PARTS;
        let slot = dir.slot().0.wrapping_add(u16::from(index) << (u16::BITS - PART_BITS));
        InodeId::new(Slot(slot), OF_PARTS | u64::from(index) << DIRECTORY_BITS | dir.sequence())
    }
}

/// The directory that a part is of; of anything else, itself.
#[must_use]
pub fn whole_of(holder: InodeId) -> InodeId {
    let Some(sequence) = holder.sequence().checked_sub(OF_PARTS) else { return holder };
    // Four bits are left.
    let index = (sequence >> DIRECTORY_BITS) as u16;
    let slot = holder.slot().0.wrapping_sub(index << (u16::BITS - PART_BITS));
    InodeId::new(Slot(slot), sequence % (1 << DIRECTORY_BITS))
}

/// The part whose range a cookie is in.
pub(crate) fn part_at(cookie: Cookie) -> u8 {
    // A cookie has 63 bits.
    (cookie.0 >> (63 - PART_BITS)) as u8
}

/// The parts of `dir` from this one on.
pub(crate) fn parts_from(dir: InodeId, first: u8) -> impl Iterator<Item = InodeId> {
    (first..PARTS).map(move |index| Place::Part(index).of(dir))
}

/// Whether `dir` can be split now. An entry that is displaced could stand among the cookies of another name.
pub(crate) fn may_split(dir: InodeId, body: &Directory) -> bool {
    body.split.is_none() && body.displaced == 0 && dir.sequence() >> DIRECTORY_BITS == 0
}

/// How many entries it keeps itself, if this is the record of a split directory or of a part.
#[must_use]
pub fn entries_of_split(key: &[u8], value: &[u8]) -> Option<u64> {
    let is_inode = matches!(keys::parse_kind(key)?, (_, kind::INODE | kind::PART));
    // The second byte is the kind, and 1 is a directory.
    if !is_inode || !matches!(value, [Split::INODE_VERSION..=u8::MAX, 1, ..]) {
        return None;
    }
    Inode::decode(value).ok().filter(|inode| inode.split().is_some()).map(|inode| inode.size)
}

/// The records of a split directory's parts, as they were read. Empty for any other inode.
#[derive(Clone, Debug, Default)]
pub struct DirectoryParts(Vec<(InodeId, Inode)>);

impl DirectoryParts {
    /// Whether there is no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the counts and times of the parts to the `base` of their directory.
    fn add_to(&self, mut base: Inode) -> Inode {
        let mut modified = base.split().and_then(|split| split.modified);
        for (_, part) in &self.0 {
            base.size = base.size.saturating_add(part.size);
            base.links = base.links.saturating_add(part.links.saturating_sub(2));
            base.change = base.change.saturating_add(part.change);
            base.advance_ctime(part.ctime);
            modified = modified.max(part.split().and_then(|split| split.modified));
        }
        base.mtime = modified.unwrap_or(base.mtime);
        base
    }
}

impl Inode {
    /// Of the base of a split directory, and of its parts.
    pub(crate) fn split(&self) -> Option<Split> {
        if let Body::Directory(directory) = &self.body { directory.split } else { None }
    }
}

impl Reader<'_> {
    /// Where `name` belongs in `dir`.
    pub(crate) fn place(&self, dir: InodeId, inode: &Inode, name: &Name) -> Step<Place> {
        let body = inode.as_directory()?;
        if body.split.is_none() {
            return Ok(Place::Whole);
        }
        let cookie = natural(&body.hash_key, name);
        let (dir, near) = (self.file(dir), neighbours(cookie));
        let is_of_base =
            inode.size > 0 && has_any(self.map, &keys::entry(dir, near.start), &keys::entry(dir, near.end))?;
        Ok(if is_of_base { Place::Base } else { Place::Part(part_at(cookie)) })
    }

    /// What keeps the entry of `name` in `dir`: the directory itself, or a part.
    pub(crate) fn holder(&self, dir: InodeId, inode: Inode, name: &Name) -> Step<(InodeId, Inode)> {
        let holder = self.place(dir, &inode, name)?.of(dir);
        if holder == dir {
            return Ok((holder, inode));
        }
        let part = self.part(holder);
        if matches!(part, Err(Stop::Map(MapError::Absent))) {
            // The caller needs the entry next, so the same fetch gets it. The caller's own read reports any error.
            let cookie = natural(&inode.as_directory()?.hash_key, name);
            let _ = self.map.get(&keys::entry(self.file(holder), cookie));
        }
        Ok((holder, part?))
    }

    /// As [`Self::holder`], where a proposer has seen the place; [`Failure::Moved`] where it is another one by now.
    pub(crate) fn holder_at(&self, place: Place, dir: InodeId, name: &Name) -> Step<(InodeId, Inode)> {
        let holder = place.of(dir);
        let inode = if holder == dir { self.directory(dir)? } else { self.part(holder)? };
        let is_right = match place {
            Place::Part(index) => {
                whole_of(holder) == dir && index == part_at(natural(&inode.as_directory()?.hash_key, name))
            }
            Place::Whole | Place::Base => place == self.place(dir, &inode, name)?,
        };
        if is_right { Ok((holder, inode)) } else { Err(Failure::Moved.into()) }
    }

    fn part(&self, part: InodeId) -> Step<Inode> {
        Ok(self.record(&keys::part(self.file(part)))?.ok_or(FsError::Stale)?)
    }

    fn parts(&self, dir: InodeId) -> Step<Vec<(InodeId, Inode)>> {
        // All are asked for before an error counts: from shards that are far away they are fetched together then.
        let asked: Vec<_> = parts_from(dir, 0).map(|id| Ok((id, self.part(id)?))).collect();
        asked.into_iter().collect()
    }

    /// The inode as users see it: a split directory together with its parts. Not to be written.
    pub(crate) fn whole(&self, ino: InodeId) -> Step<Inode> {
        self.with_parts(ino, self.inode(ino)?)
    }

    /// As [`Self::whole`], of an inode that has been read.
    pub(crate) fn with_parts(&self, ino: InodeId, inode: Inode) -> Step<Inode> {
        if inode.split().is_none() {
            return Ok(inode);
        }
        Ok(DirectoryParts(self.parts(ino)?).add_to(inode))
    }

    /// See [`crate::queries::inode::after_change`].
    pub(crate) fn whole_after(
        &self,
        dir: InodeId,
        known: &DirectoryParts,
        changed: &[Name],
        created: Option<Time>,
    ) -> Step<(Inode, DirectoryParts)> {
        let base = self.inode(dir)?;
        if base.split().is_none() {
            return Ok((base, DirectoryParts::default()));
        }
        let key = &base.as_directory()?.hash_key;
        let stale: Vec<InodeId> =
            changed.iter().map(|name| Place::Part(part_at(natural(key, name))).of(dir)).collect();
        let grown = match changed.first().zip(created) {
            Some((name, time)) => Some((self.place(dir, &base, name)?.of(dir), time)),
            None => None,
        };
        let read = |id: InodeId| match (known.0.iter().find(|part| part.0 == id), grown) {
            (Some((_, part)), Some((holder, time))) if holder == id => {
                let mut part = Inode { size: part.size.saturating_add(1), ..part.clone() };
                part.modify_entries(id, time);
                Ok((id, part))
            }
            (Some(part), _) if !stale.contains(&id) => Ok(part.clone()),
            _ => self.part(id).map(|part| (id, part)),
        };
        // As in `parts`, all are asked for before an error counts.
        let asked: Vec<Step<(InodeId, Inode)>> = parts_from(dir, 0).map(read).collect();
        let parts = DirectoryParts(asked.into_iter().collect::<Step<Vec<_>>>()?);
        Ok((parts.add_to(base), parts))
    }

    /// Whether a directory has entries.
    pub(crate) fn has_entries(&self, dir: InodeId, inode: &Inode) -> Step<bool> {
        if inode.size > 0 || inode.split().is_none() {
            return Ok(inode.size > 0);
        }
        // No more is read than need be: a refusal counts only if all that it rests on has stood still.
        for part in parts_from(dir, 0) {
            if self.part(part)?.size > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Work<'_> {
    /// Writes what [`Reader::holder`] has read.
    pub(crate) fn put_holder(&mut self, holder: InodeId, inode: &Inode) {
        let key = if whole_of(holder) == holder { keys::inode } else { keys::part };
        self.put(&key(self.file(holder)), inode);
    }

    /// See [`crate::Action::SplitDirectory`].
    pub(crate) fn split(&mut self, dir: InodeId) -> Step<Reply> {
        let mut inode = self.read().directory(dir)?;
        let body = inode.as_directory_mut()?;
        if !may_split(dir, body) {
            return Ok(Reply::Done);
        }
        body.split = Some(Split::default());
        let body = Body::Directory(Directory { parent: dir, guard: Guard::default(), ..body.clone() });
        let new = self.new_inode(inode.kind, inode.mode, (inode.uid, inode.gid), body);
        // Nothing of what the directory says of itself changes.
        let part = Inode {
            change: 0,
            content: 0,
            ctime: Time::default(),
            extension: inode.extension.clone(),
            ..new
        };
        parts_from(dir, 0).for_each(|id| self.put_holder(id, &part));
        self.put_inode(dir, &inode);
        Ok(Reply::Done)
    }

    /// Attributes of `inode` were set, which the caller writes: its parts, if it has any, follow.
    pub(crate) fn tell_parts(&mut self, dir: InodeId, inode: &mut Inode, sets_mtime: bool) -> Step<()> {
        if inode.split().is_none() {
            return Ok(());
        }
        for (id, mut part) in self.read().parts(dir)? {
            (part.mode, part.uid, part.gid) = (inode.mode, inode.uid, inode.gid);
            part.extension = inode.extension.clone();
            if sets_mtime {
                part.as_directory_mut()?.split = Some(Split::default());
            }
            self.put_holder(id, &part);
        }
        if sets_mtime {
            inode.as_directory_mut()?.split = Some(Split::default());
        }
        Ok(())
    }

    /// Removes the parts of an empty directory, if it has any; the caller writes `inode`.
    pub(crate) fn drop_parts(&mut self, dir: InodeId, inode: &mut Inode) {
        if let Body::Directory(body) = &mut inode.body
            && body.split.take().is_some()
        {
            parts_from(dir, 0).for_each(|id| self.map.delete(&keys::part(self.file(id))));
        }
    }
}
