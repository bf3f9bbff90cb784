//! Queries about snapshots: a filesystem's catalog, and the keys that changed between two of them.

use super::keys::{self, kind};
use super::records::{Preserved, Schedule, Snapshot, State};
use crate::keys::{all_of, kind as live, parse_inode};
use crate::queries::Answer;
use crate::records::{Entry, Record};
use crate::split::whole_of;
use bytes::Bytes;
use map::{MapError, OrderedMap};
use std::ops::Range;
use types::{FsId, InodeId, Name, Slot};

/// A filesystem's snapshots and schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// By number, including deleted ones that are not swept yet.
    pub snapshots: Vec<(u32, Snapshot)>,
    /// By name.
    pub schedules: Vec<(String, Schedule)>,
    /// The clones, each after the number of its snapshot, in the order of these numbers.
    pub clones: Vec<(u32, FsId)>,
    /// The state record.
    pub state: State,
}

impl Catalog {
    /// The snapshots whose keys are preserved, oldest first. Some may stay only for clones.
    pub fn kept(&self) -> impl DoubleEndedIterator<Item = (u32, &Snapshot)> {
        let kept = self.snapshots.iter().filter(|(_, snapshot)| !snapshot.deleted);
        kept.map(|(number, snapshot)| (*number, snapshot))
    }

    /// The snapshots that users can reach, oldest first.
    pub fn existing(&self) -> impl DoubleEndedIterator<Item = (u32, &Snapshot)> {
        self.kept().filter(|(_, snapshot)| !snapshot.name.is_empty() && !self.state.retired)
    }

    /// Whether a recovery has marked the snapshot as damaged.
    #[must_use]
    pub fn is_damaged(&self, number: u32) -> bool {
        self.snapshots.binary_search_by_key(&number, |it| it.0).is_ok_and(|at| self.snapshots[at].1.damaged)
    }

    /// The clones of a snapshot.
    pub fn clones_of(&self, number: u32) -> impl Iterator<Item = FsId> {
        self.clones.iter().filter(move |(of, _)| *of == number).map(|(_, clone)| *clone)
    }

    /// The snapshot of this name.
    #[must_use]
    pub fn named(&self, name: &[u8]) -> Option<(u32, &Snapshot)> {
        self.existing().find(|(_, snapshot)| snapshot.name.as_bytes() == name)
    }
}

fn broken() -> MapError {
    MapError::Inconsistent("a snapshot's key does not parse".to_owned())
}

/// Up to `limit` parsed records of a range.
fn collect<T>(
    map: &dyn OrderedMap,
    (from, to): (&[u8], &[u8]),
    limit: usize,
    parse: impl Fn(&[u8], &[u8]) -> Result<T, MapError>,
) -> Result<Vec<T>, MapError> {
    let mut found = Vec::new();
    if from < to {
        map.scan(from, to, &mut |key, value| {
            found.push(parse(key, value));
            found.len() < limit
        })?;
    }
    found.into_iter().collect()
}

/// Reads a filesystem's catalog, all of which is in slot 0.
///
/// # Errors
/// Those of the map.
pub fn catalog(map: &dyn OrderedMap, fs: FsId) -> Result<Catalog, MapError> {
    let (from, to) = all_of(fs, Slot(0), kind::SNAPSHOT);
    let snapshots = collect(map, (&from, &to), usize::MAX, |key, value| {
        let number = keys::body(key).and_then(|body| body.try_into().ok()).ok_or_else(broken)?;
        Ok((u32::from_be_bytes(number), Snapshot::decode(value)?))
    })?;
    let (from, to) = all_of(fs, Slot(0), kind::SCHEDULE);
    let schedules = collect(map, (&from, &to), usize::MAX, |key, value| {
        let name = keys::body(key).and_then(|body| body.strip_suffix(&[0])).ok_or_else(broken)?;
        Ok((String::from_utf8_lossy(name).into_owned(), Schedule::decode(value)?))
    })?;
    let (from, to) = all_of(fs, Slot(0), crate::clones::keys::kind::PIN);
    let clones = collect(map, (&from, &to), usize::MAX, |key, _| {
        crate::clones::keys::parse_pin(key).ok_or_else(broken)
    })?;
    Ok(Catalog { snapshots, schedules, clones, state: state(map, fs, Slot(0))? })
}

/// The state record in the shard of `slot`.
pub(crate) fn state(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Result<State, MapError> {
    Ok(map.get(&keys::state(fs, slot))?.map(|value| State::decode(&value)).transpose()?.unwrap_or_default())
}

/// The copy of `key` with the lowest number in `numbers`.
pub(crate) fn first_copy(
    map: &dyn OrderedMap,
    key: &[u8],
    numbers: Range<u32>,
) -> Result<Option<(u32, Preserved)>, MapError> {
    let (from, to) = (keys::copy(key, numbers.start), keys::copy(key, numbers.end));
    let found = collect(map, (&from, &to), 1, |copy, value| {
        Ok((keys::parse_copy(copy).ok_or_else(broken)?.1, Preserved::decode(value)?))
    })?;
    Ok(found.into_iter().next())
}

/// The value of `key` in snapshot `number`; with `u32::MAX`, its live value.
///
/// # Errors
/// Those of the map.
pub fn value_in(map: &dyn OrderedMap, key: &[u8], number: u32) -> Result<Option<Bytes>, MapError> {
    match first_copy(map, key, number..u32::MAX)? {
        Some((_, copy)) => Ok(copy.value),
        None => map.get(key),
    }
}

/// A live key that has a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKey {
    /// The live key.
    pub key: Vec<u8>,
    /// The copy's number.
    pub number: u32,
}

/// What a [`ChangedKey`] describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// An inode's record, or that of a part of it.
    Inode(InodeId),
    /// An entry of a directory.
    Entry(InodeId, Name),
    /// A range of a file.
    Extent(InodeId),
    /// An attribute that has a key of its own.
    Attribute(InodeId),
}

impl ChangedKey {
    /// The position that follows it in [`changed_keys`].
    #[must_use]
    pub fn next(&self) -> Bytes {
        [&keys::changed(&self.key, self.number)[..], &[0]].concat().into()
    }

    /// `None` for a key that clients do not see, or that repeats another.
    #[must_use]
    pub fn subject(&self) -> Option<Subject> {
        let ino = whole_of(parse_inode(&self.key)?.ino);
        match keys::kind_of(&self.key) {
            live::INODE | live::PART => Some(Subject::Inode(ino)),
            live::ENTRY_NAME => {
                let name = crate::keys::listed_name(&self.key)?;
                let name = Name::new(name.strip_suffix(b"/").unwrap_or(name).to_vec()).ok()?;
                Some(Subject::Entry(ino, name))
            }
            live::EXTENT => Some(Subject::Extent(ino)),
            live::SYSTEM => None,
            live::XATTR..live::ORPHAN => Some(Subject::Attribute(ino)),
            _ => None,
        }
    }
}

/// Up to `limit` keys of a slot that have a copy with one of `numbers`, from the position `from` on.
///
/// # Errors
/// Those of the map.
pub fn changed_keys(
    map: &dyn OrderedMap,
    (fs, slot): (FsId, Slot),
    numbers: Range<u32>,
    from: &[u8],
    limit: usize,
) -> Result<Vec<ChangedKey>, MapError> {
    let (first, end) =
        (keys::changed_from(fs, slot, numbers.start), keys::changed_from(fs, slot, numbers.end));
    collect(map, (from.max(&first), &end), limit, |changed, _| {
        let (key, number) = keys::parse_changed(changed).ok_or_else(broken)?;
        Ok(ChangedKey { key, number })
    })
}

/// A directory entry, its directory, and the position that follows it.
pub type SlotEntry = (InodeId, Entry, Vec<u8>);

/// Up to `limit` directory entries of a slot, from the position `from` on.
///
/// # Errors
/// Those of the map.
pub fn entries_in(
    map: &dyn OrderedMap,
    (fs, slot): (FsId, Slot),
    from: &[u8],
    limit: usize,
) -> Answer<Vec<SlotEntry>> {
    let (first, end) = all_of(fs, slot, live::ENTRY);
    Ok(collect(map, (from.max(&first), &end), limit, |key, value| {
        let dir = whole_of(parse_inode(key).ok_or_else(broken)?.ino);
        Ok((dir, Entry::decode(value)?, [key, &[0]].concat()))
    })?)
}

/// A named stream's hidden file, the file that it belongs to, and the position that follows it.
pub type SlotStream = (InodeId, InodeId, Vec<u8>);

/// Up to `limit` named streams of a slot, from the position `from` on.
///
/// # Errors
/// Those of the map.
pub fn streams_in(
    map: &dyn OrderedMap,
    (fs, slot): (FsId, Slot),
    from: &[u8],
    limit: usize,
) -> Answer<Vec<SlotStream>> {
    let (first, end) = all_of(fs, slot, live::STREAM);
    Ok(collect(map, (from.max(&first), &end), limit, |key, value| {
        let hidden = crate::queries::stream::Stream::decode(value)?.ino;
        Ok((hidden, parse_inode(key).ok_or_else(broken)?.ino, [key, &[0]].concat()))
    })?)
}
