//! The changes between two snapshots, slot by slot and page by page, from the index of copies.
//!
//! A position is a key, so it stays valid while sweeps renumber copies, and across restarts. The map must show
//! snapshots as filesystems.

use super::{Change, FileRange, LANES};
use crate::extents::Run;
use crate::keys::{self, kind};
use crate::queries::stream::Stream;
use crate::queries::{Answer, reader};
use crate::records::{Body, EntryName, Extent, Inode, Intent, Record, Source, SystemValue, Xattr};
use crate::snapshots::keys::{PLACE_BYTES, changed, kind_of, parse_changed};
use crate::snapshots::queries::changed_keys;
use crate::snapshots::view::in_filesystem;
use bytes::Bytes;
use map::{MapError, OrderedMap};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{ByteRange, FileId, FsId, InodeId, Name, Slot};

/// A page ends after this many keys, bytes of changes, or bytes of data.
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 128 << 10;
const DATA_BYTES_MAX: u64 = 64 << 20;
/// New extents that are compared with an old one at a time.
const RUNS_MAX: usize = 64;
/// The first and last kinds that are sent. The entries by cookie follow from those by name.
const KINDS: [(u8, u8); 3] =
    [(kind::INODE, kind::PART), (kind::ENTRY_NAME, kind::EXTENT), (kind::XATTR, kind::INTENT)];

/// Two snapshots of a filesystem, by their numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// The live filesystem.
    pub fs: FsId,
    /// `None` stands for an empty filesystem.
    pub old: Option<u32>,
    /// The later one.
    pub new: u32,
}

/// A slot's removals come first, so that no limit is exceeded on the way and inodes are empty when they go.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Pass {
    /// What only the older snapshot has, except inodes.
    Removals,
    /// Inodes, and then all that is new or different.
    Additions,
}

/// A position in a diff.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// The pass.
    pub pass: Pass,
    /// The slot.
    pub slot: Slot,
    /// The next key and the end, each from its kind on.
    from: Bytes,
    to: Bytes,
}

impl Cursor {
    /// Covers a whole slot.
    #[must_use]
    pub fn of_slot(pass: Pass, slot: Slot) -> Cursor {
        Cursor { pass, slot, from: Bytes::new(), to: Bytes::from_static(&[0xff]) }
    }

    /// Covers the extents of one file.
    #[must_use]
    pub fn of_extents(pass: Pass, ino: InodeId) -> Cursor {
        let (from, to) = keys::extents(FileId { fs: FsId(0), ino }, 0, u64::MAX);
        Cursor { pass, slot: ino.slot(), from: from_kind(&from), to: from_kind(&to) }
    }

    /// The position after all that this covers.
    #[must_use]
    pub fn end(&self) -> Cursor {
        Cursor { from: self.to.clone(), ..self.clone() }
    }
}

fn from_kind(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[PLACE_BYTES..])
}

/// A part of a diff.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Changes {
    /// In the order in which they are applied.
    pub records: Vec<Change>,
    /// The ranges whose data may differ, ascending. They are written after the records.
    pub data: Vec<FileRange>,
    /// Where to go on.
    pub next: Option<Cursor>,
}

struct Differ<'a> {
    map: &'a dyn OrderedMap,
    span: Span,
    pass: Pass,
    page: Changes,
    bytes: usize,
    data_bytes: u64,
    /// The first key that is not dealt with. Keys are those of the live filesystem.
    next: Vec<u8>,
    is_within_extent: bool,
}

fn broken() -> MapError {
    MapError::Broken("a key of a snapshot does not parse".to_owned())
}

/// The slots of the lane that begins at `first` in which the snapshots may differ. The map holds the stored keys.
///
/// # Errors
/// Those of the map.
pub fn changed_slots(map: &dyn OrderedMap, span: Span, first: Slot) -> Answer<Vec<Slot>> {
    let last = Slot(first.0.saturating_add(u16::MAX / LANES as u16));
    let (end, mut slots, mut next) = (keys::slot_from(FsId(0), last).1, Vec::new(), Some(first));
    while let Some(from) = next {
        let mut used = None;
        map.scan(&from.0.to_be_bytes(), &end, &mut |key, _| {
            used = keys::parse_slot(key);
            false
        })?;
        let Some(slot) = used else { break };
        let may_differ = match span.old {
            Some(old) => !changed_keys(map, (span.fs, slot), old..span.new, &[], 1)?.is_empty(),
            None => true,
        };
        slots.extend(may_differ.then_some(slot));
        next = slot.0.checked_add(1).filter(|next| *next <= last.0).map(Slot);
    }
    Ok(slots)
}

/// The page at a position.
///
/// # Errors
/// Those of the map.
pub fn changes(map: &dyn OrderedMap, span: Span, cursor: &Cursor) -> Answer<Changes> {
    let first = keys::all_in(span.fs, cursor.slot).0;
    let [from, to] = [&cursor.from, &cursor.to].map(|rest| [&first[..PLACE_BYTES], &rest[..]].concat());
    let candidates = candidates(map, span, cursor.slot, (&from, &to))?;
    let (pass, page) = (cursor.pass, Changes::default());
    let mut differ =
        Differ { map, span, pass, page, bytes: 0, data_bytes: 0, next: from, is_within_extent: false };
    differ.rest_of_extent()?;
    for key in &candidates {
        if !differ.is_full() && *key >= differ.next {
            differ.key(key)?;
        }
    }
    if differ.is_full() || candidates.len() == KEYS_MAX {
        differ.page.next = Some(Cursor { from: from_kind(&differ.next), ..cursor.clone() });
    }
    Ok(differ.page)
}

/// The first keys of a range that may differ.
fn candidates(
    map: &dyn OrderedMap,
    span: Span,
    slot: Slot,
    (from, to): (&[u8], &[u8]),
) -> Answer<BTreeSet<Vec<u8>>> {
    let (mut numbers, mut least) = (Vec::new(), span.old);
    while let Some(first) = least {
        let number = changed_keys(map, (span.fs, slot), first..span.new, &[], 1)?.pop().map(|it| it.number);
        numbers.extend(number);
        least = number.map(|number| number + 1);
    }
    let mut found = BTreeSet::new();
    // Returns whether a scan should go on.
    let mut offer = |key: Vec<u8>| {
        found.insert(key.clone());
        found.len() <= KEYS_MAX || found.pop_last() != Some(key)
    };
    for (first, last) in KINDS {
        let (first, end) = (keys::all_of(span.fs, slot, first).0, keys::all_of(span.fs, slot, last).1);
        let (from, to) = (from.max(&first), to.min(&end));
        if from >= to {
            continue;
        }
        if span.old.is_none() {
            let [from, to] = [from, to].map(|key| in_filesystem(key, FsId::snapshot(span.new)));
            map.scan(&from, &to, &mut |key, _| offer(in_filesystem(key, span.fs)))?;
        }
        for &number in &numbers {
            map.scan(&changed(from, number), &changed(to, number), &mut |index, _| {
                parse_changed(index).is_none_or(|(key, _)| offer(key))
            })?;
        }
    }
    Ok(found)
}

impl Differ<'_> {
    fn is_full(&self) -> bool {
        self.is_within_extent || self.bytes >= BYTES_MAX || self.data_bytes >= DATA_BYTES_MAX
    }

    fn push(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.page.records.push(change);
    }

    fn hole(&mut self, ino: InodeId, offset: u64, end: u64) {
        if offset < end {
            self.push(Change::Hole { ino, range: ByteRange { offset, end } });
        }
    }

    fn value(&self, key: &[u8], number: Option<u32>) -> Result<Option<Bytes>, MapError> {
        number.map_or(Ok(None), |number| self.map.get(&in_filesystem(key, FsId::snapshot(number))))
    }

    fn run_at(&self, number: Option<u32>, ino: InodeId, offset: u64) -> Answer<Option<Run>> {
        let Some(number) = number else { return Ok(None) };
        Ok(reader(self.map, FsId::snapshot(number)).runs(ino, ByteRange::new(offset, 1), 1)?.pop())
    }

    /// A page may begin within an extent: the last one has ended there, or destaging has joined extents since.
    fn rest_of_extent(&mut self) -> Answer<()> {
        let place = keys::unfolded_at(&self.next).filter(|_| kind_of(&self.next) == kind::EXTENT);
        let Some((FileId { ino, .. }, offset @ 1..)) = place else { return Ok(()) };
        let side = if self.pass == Pass::Removals { self.span.old } else { Some(self.span.new) };
        let run = self.run_at(side, ino, offset)?.filter(|run| run.offset < offset);
        match run.and_then(|run| run.clip(ByteRange { offset, end: u64::MAX })) {
            Some(rest) => self.extent(ino, &rest),
            None => Ok(()),
        }
    }

    /// `run` is an old extent among the removals, and a new one among the additions.
    fn extent(&mut self, ino: InodeId, run: &Run) -> Answer<()> {
        let ByteRange { mut offset, mut end } = run.range();
        if self.pass == Pass::Removals {
            let runs = reader(self.map, FsId::snapshot(self.span.new)).runs(ino, run.range(), RUNS_MAX)?;
            for new in &runs {
                self.hole(ino, offset, new.offset);
                offset = new.range().end;
            }
            if runs.len() == RUNS_MAX && offset < end {
                (end, self.is_within_extent) = (offset, true);
            }
            self.hole(ino, offset, end);
        } else if self.run_at(self.span.old, ino, offset)?.and_then(|old| old.clip(run.range())).as_ref()
            != Some(run)
        {
            // Otherwise it is what a write has left of an old extent.
            if run.extent.source == Source::Unwritten {
                self.hole(ino, offset, end);
            } else {
                self.data_bytes += run.extent.length;
                self.page.data.push((ino, run.range()));
            }
        }
        self.next = keys::extent(FileId { fs: self.span.fs, ino }, end);
        Ok(())
    }

    fn key(&mut self, key: &[u8]) -> Answer<()> {
        let (old, new) = (self.value(key, self.span.old)?, self.value(key, Some(self.span.new))?);
        let FileId { fs, ino } = keys::parse_inode(key).ok_or_else(broken)?;
        self.next = [key, &[0]].concat();
        match (kind_of(key), self.pass) {
            (kind::EXTENT, pass) => {
                let offset = keys::extent_offset(key).ok_or_else(broken)?;
                self.next = keys::extent(FileId { fs, ino }, offset + 1);
                if let Some(value) = if pass == Pass::Removals { old } else { new } {
                    self.extent(ino, &Run { offset, extent: Extent::decode(&value)? })?;
                }
            }
            _ if old == new => {}
            (kind::INODE | kind::PART, Pass::Additions) => self.push(Change::Inode { ino, record: new }),
            (kind::INODE | kind::PART, Pass::Removals) => {
                // Content that has left the inode is sent again as extents.
                if let Some((old, new)) = old.zip(new)
                    && Inode::decode(&new)?.may_have_extents()
                    && let Body::File(body) = Inode::decode(&old)?.body
                {
                    self.hole(ino, 0, body.inline.map_or(0, |content| content.len() as u64));
                }
            }
            (_, pass) if new.is_some() == (pass == Pass::Additions) => {
                self.push(change_of(key, ino, new.as_deref())?)
            }
            _ => {}
        }
        Ok(())
    }
}

fn change_of(key: &[u8], ino: InodeId, value: Option<&[u8]>) -> Result<Change, MapError> {
    let name = || keys::system_name(key).ok_or_else(broken);
    Ok(match kind_of(key) {
        kind::ENTRY_NAME => {
            let listed = keys::listed_name(key).ok_or_else(broken)?;
            let name =
                Name::new(listed.strip_suffix(b"/").unwrap_or(listed).to_vec()).map_err(|_| broken())?;
            match value.map(EntryName::decode).transpose()? {
                Some(entry) => Change::Link { ino, name, target: entry.ino, kind: entry.kind },
                None => Change::Unlink { ino, name, is_directory: listed.ends_with(b"/") },
            }
        }
        kind::XATTR => {
            let value = value.map(Xattr::decode).transpose()?.map(|it| it.value);
            Change::Xattr { ino, name: keys::xattr_name(key).ok_or_else(broken)?, value }
        }
        kind::SYSTEM => {
            let value = value.map(SystemValue::decode).transpose()?.map(|it| (it.content, it.value));
            Change::System { ino, name: name()?, value }
        }
        kind::STREAM => Change::Stream {
            ino,
            name: name()?,
            hidden: value.map(Stream::decode).transpose()?.map(|it| it.ino),
        },
        kind::ORPHAN => Change::Orphan { ino, exists: value.is_some() },
        kind::INTENT => {
            let intent = value.map(Intent::decode).transpose()?;
            Change::Intent { ino, deletes: intent.map(|it| matches!(it, Intent::Delete { .. })) }
        }
        _ => return Err(broken()),
    })
}
