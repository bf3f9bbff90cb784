//! Shows snapshots and `.snapshots` directories as filesystems of their own, so that every query works on them.

use super::keys::{self, PLACE_BYTES, kind_of};
use super::queries::{first_copy, state};
use super::records::Preserved;
use crate::keys::{kind, parse_fs, parse_slot};
use crate::records::{Body, Inode, Record};
use bytes::Bytes;
use map::{MapError, OrderedMap, Visit};
use std::cell::Cell;
use std::collections::BTreeMap;
use types::{FsId, Slot, Time};

/// Keys merged at once. The first page is short, because many scans need only one key.
const FIRST_PAGE: usize = 4;
const PAGE_MAX: usize = 256;

/// The live filesystem behind a snapshot or a `.snapshots` directory.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// Its ID.
    pub fs: FsId,
    /// When its list of snapshots last changed, or any later time.
    pub changed: Time,
}

/// A map in which the keys of snapshots and `.snapshots` directories exist. Live keys pass through, except
/// that a replica's files are those of the snapshot that it shows.
pub struct SnapshotView<'a> {
    map: &'a dyn OrderedMap,
    origin: &'a dyn Fn(FsId) -> Option<Origin>,
    /// The last ID read that is not live.
    seen: Cell<Option<FsId>>,
    /// The last state record read of a replica: its place, and the snapshot that it shows.
    shown: Cell<Option<((FsId, Slot), u32)>>,
}

pub(crate) fn in_filesystem(key: &[u8], fs: FsId) -> Vec<u8> {
    let mut key = key.to_vec();
    if let Some(bytes) = key.get_mut(2..6) {
        bytes.copy_from_slice(&fs.0.to_be_bytes());
    }
    key
}

/// A live value, from the same view as the key's copies.
pub(crate) fn get_beside_copies(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<Bytes>, MapError> {
    if kind_of(key) != kind::PART {
        return map.get(key);
    }
    // The map below may answer a `get` of a part from a later view than it has the copies from.
    let mut found = None;
    map.scan(key, &[key, &[0]].concat(), &mut |_, value| {
        found = Some(Bytes::copy_from_slice(value));
        false
    })?;
    Ok(found)
}

impl<'a> SnapshotView<'a> {
    /// `origin` returns `None` for a snapshot that does not exist, and for a live filesystem that is no replica.
    #[must_use]
    pub fn new(map: &'a dyn OrderedMap, origin: &'a dyn Fn(FsId) -> Option<Origin>) -> SnapshotView<'a> {
        SnapshotView { map, origin, seen: Cell::new(None), shown: Cell::new(None) }
    }

    /// Whether a snapshot that was read does not exist now. Its copies may have been swept during the read, so
    /// the result must be discarded.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.seen.get().is_some_and(|fs| (self.origin)(fs).is_none())
    }

    fn origin_of(&self, fs: FsId) -> Option<Origin> {
        self.seen.set(Some(fs));
        (self.origin)(fs)
    }

    /// The snapshot that stands in for a live key. It is read from the key's shard, so that all owners switch to the
    /// next one in the same transaction.
    fn shown(&self, key: &[u8]) -> Result<Option<u32>, MapError> {
        let replica = parse_fs(key).filter(|fs| keys::is_preserved(key) && (self.origin)(*fs).is_some());
        let Some(place) = replica.zip(parse_slot(key).map(keys::state_slot)) else { return Ok(None) };
        let number = match self.shown.get() {
            Some((known, number)) if known == place => number,
            _ => state(self.map, place.0, place.1)?.replication.shown,
        };
        self.shown.set(Some((place, number)));
        Ok((number != 0).then_some(number))
    }

    fn get_in_snapshot(&self, key: &[u8], number: u32) -> Result<Option<Bytes>, MapError> {
        if keys::is_preserved(key)
            && let Some((_, copy)) = first_copy(self.map, key, number..u32::MAX)?
        {
            return Ok(copy.value);
        }
        get_beside_copies(self.map, key)
    }

    /// A `.snapshots` directory is its directory without entries, extended attributes and write permissions.
    fn get_in_listing(&self, key: &[u8], changed: Time) -> Result<Option<Bytes>, MapError> {
        if kind_of(key) != kind::INODE {
            return Ok(None);
        }
        let Some(value) = self.get(key)? else { return Ok(None) };
        let mut inode = Inode::decode(&value)?;
        let Body::Directory(directory) = &mut inode.body else { return Ok(None) };
        directory.split = None;
        inode.mode.0 &= 0o555;
        // One link says that the number of subdirectories is unknown.
        (inode.links, inode.size, inode.xattrs) = (inode.links.min(1), 0, 0);
        inode.mtime = changed;
        inode.advance_ctime(changed);
        inode.change = inode.change.saturating_add(changed.next_change(0));
        Ok(Some(inode.encode()))
    }

    fn walk(&self, from: &[u8], to: &[u8], ascending: bool, visit: &mut Visit<'_>) -> Result<(), MapError> {
        let Some(fs) = parse_fs(from).filter(|fs| !fs.is_live()) else {
            let Some(number) = self.shown(from)? else { return scan(self.map, from, to, ascending, visit) };
            let end = [&from[..PLACE_BYTES], &[keys::kind::COPY]].concat();
            return self.merge(number, (from.to_vec(), to.min(&end).to_vec()), ascending, visit);
        };
        let (Some(origin), Some(place)) = (self.origin_of(fs), from.get(..PLACE_BYTES)) else {
            return Ok(());
        };
        let end = [place, &[keys::kind::COPY]].concat();
        let (from, to) = (in_filesystem(from, origin.fs), in_filesystem(to.min(&end), origin.fs));
        let mut visit = |key: &[u8], value: &[u8]| visit(&in_filesystem(key, fs), value);
        match fs.snapshot_number() {
            Some(number) => self.merge(number, (from, to), ascending, &mut visit),
            None => Ok(()),
        }
    }

    /// Visits the live keys of a range with the copies for snapshot `number` laid over them, page by page.
    fn merge(
        &self,
        number: u32,
        range: (Vec<u8>, Vec<u8>),
        ascending: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), MapError> {
        visit_pages(range, ascending, visit, |page| {
            let mut values = live(self.map, page)?;
            values.extend(preserved(self.map, number, page)?);
            Ok(values)
        })
    }
}

/// The keys of a page. `None` hides the key in the layers below.
pub(crate) type Values = BTreeMap<Vec<u8>, Option<Bytes>>;

/// Visits a range page by page. `read` may shorten the page.
pub(crate) fn visit_pages(
    (mut from, mut to): (Vec<u8>, Vec<u8>),
    ascending: bool,
    visit: &mut Visit<'_>,
    read: impl Fn(&mut Page) -> Result<Values, MapError>,
) -> Result<(), MapError> {
    let mut limit = FIRST_PAGE;
    while from < to {
        let mut page = Page { from: from.clone(), to: to.clone(), ascending, limit };
        let values = read(&mut page)?;
        let mut keys = values.range(page.from.clone()..page.to.clone());
        let mut emit =
            |(key, value): (&Vec<u8>, &Option<Bytes>)| value.as_ref().is_none_or(|value| visit(key, value));
        if !(if ascending { keys.all(&mut emit) } else { keys.rev().all(&mut emit) }) {
            break;
        }
        if ascending {
            from = page.to;
        } else {
            to = page.from;
        }
        limit = PAGE_MAX.min(limit * 4);
    }
    Ok(())
}

/// The live keys of a page. Shortens the page if there are too many.
pub(crate) fn live(map: &dyn OrderedMap, page: &mut Page) -> Result<Values, MapError> {
    let mut values = Values::new();
    scan(map, &page.from, &page.to, page.ascending, &mut |key, value| {
        values.insert(key.to_vec(), Some(Bytes::copy_from_slice(value)));
        values.len() < page.limit
    })?;
    if values.len() == page.limit {
        page.end_with(&values);
    }
    Ok(values)
}

/// The values that the [`copies`] of a page preserve for snapshot `number`.
pub(crate) fn preserved(map: &dyn OrderedMap, number: u32, page: &mut Page) -> Result<Values, MapError> {
    let found = copies(map, number, page)?.into_iter().filter_map(|(key, copy)| Some((key, copy?.1)));
    found.map(|(key, copy)| Preserved::decode(&copy).map(|copy| (key, copy.value))).collect()
}

/// The keys of a page that have any copy, each with its first one from `number` on. Shortens the page if
/// there are too many.
fn copies(map: &dyn OrderedMap, number: u32, page: &mut Page) -> Result<Copies, MapError> {
    let (mut copies, mut is_full, mut is_broken) = (Copies::new(), false, false);
    let (from, to) = keys::copies_between(&page.from, &page.to);
    scan(map, &from, &to, page.ascending, &mut |copy, value| {
        let Some((key, of)) = keys::parse_copy(copy) else {
            is_broken = true;
            return false;
        };
        if key < page.from || key >= page.to {
            return true;
        }
        is_full = copies.len() == page.limit && !copies.contains_key(&key);
        if !is_full {
            let first = copies.entry(key).or_default();
            if of >= number && first.as_ref().is_none_or(|(other, _)| of < *other) {
                *first = Some((of, Bytes::copy_from_slice(value)));
            }
        }
        !is_full
    })?;
    if is_broken {
        return Err(MapError::Inconsistent("the key of a copy does not parse".to_owned()));
    }
    if is_full {
        page.end_with(&copies);
    }
    Ok(copies)
}

type Copies = BTreeMap<Vec<u8>, Option<(u32, Bytes)>>;

/// The part of a range that one step of a merge covers.
pub(crate) struct Page {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
    pub(crate) ascending: bool,
    pub(crate) limit: usize,
}

impl Page {
    /// Makes it the same range of another filesystem.
    pub(crate) fn move_to(&mut self, fs: FsId) {
        (self.from, self.to) = (in_filesystem(&self.from, fs), in_filesystem(&self.to, fs));
    }

    /// Shortens the page to end with the last of these keys, in the direction of the scan.
    pub(crate) fn end_with<V>(&mut self, keys: &BTreeMap<Vec<u8>, V>) {
        match (self.ascending, keys.first_key_value(), keys.last_key_value()) {
            (true, _, Some((last, _))) => self.to = [&last[..], &[0]].concat(),
            (false, Some((first, _)), _) => self.from.clone_from(first),
            _ => {}
        }
    }
}

pub(crate) fn scan(
    map: &dyn OrderedMap,
    from: &[u8],
    to: &[u8],
    ascending: bool,
    visit: &mut Visit<'_>,
) -> Result<(), MapError> {
    if ascending { map.scan(from, to, visit) } else { map.scan_back(from, to, visit) }
}

impl OrderedMap for SnapshotView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let Some(fs) = parse_fs(key).filter(|fs| !fs.is_live()) else {
            return self
                .shown(key)?
                .map_or_else(|| self.map.get(key), |number| self.get_in_snapshot(key, number));
        };
        let Some(origin) = self.origin_of(fs) else { return Ok(None) };
        let key = in_filesystem(key, origin.fs);
        match fs.snapshot_number() {
            Some(number) => self.get_in_snapshot(&key, number),
            None => self.get_in_listing(&key, origin.changed),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(from, to, true, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(from, to, false, visit)
    }

    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        if parse_fs(key).is_some_and(|fs| !fs.is_live()) || self.shown(key)?.is_some() {
            self.get(key)
        } else {
            self.map.get_under(key, guard)
        }
    }
}
