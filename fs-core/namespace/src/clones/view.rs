//! Reads a clone's keys: its own, and otherwise those of its bases.

use super::keys;
use super::queries::bases;
use super::records::Base;
use crate::keys::{kind, parse_fs, parse_slot};
use crate::snapshots::keys::{PLACE_BYTES, is_preserved, kind_of};
use crate::snapshots::queries::first_copy;
use crate::snapshots::view::{
    Page, Values, get_beside_copies, in_filesystem, live, preserved, scan, visit_pages,
};
use bytes::Bytes;
use map::{MapError, OrderedMap, Visit};
use std::cell::RefCell;
use std::rc::Rc;
use types::{FsId, Slot};

/// Merges the keys of clones with those of their bases. A clone without bases has been removed, and has no files.
#[derive(Default)]
pub(super) struct Merger {
    /// The slot in whose shard lineage records are read; `None`: that of the first key.
    home: Option<Slot>,
    /// The clone that was read last.
    last: RefCell<Option<(FsId, Rc<[Base]>)>>,
}

/// The clone that a key belongs to.
pub(super) fn clone_of(key: &[u8]) -> Option<FsId> {
    parse_fs(key).filter(|fs| fs.is_clone())
}

impl Merger {
    pub(super) fn at(home: Slot) -> Merger {
        Merger { home: Some(home), last: RefCell::default() }
    }

    /// The bases of the clone that `key` belongs to.
    pub(super) fn bases(&self, map: &dyn OrderedMap, key: &[u8]) -> Result<Rc<[Base]>, MapError> {
        let (Some(fs), Some(slot)) = (clone_of(key), parse_slot(key)) else { return Ok(Rc::default()) };
        if let Some((_, bases)) = self.last.borrow().as_ref().filter(|(last, _)| *last == fs) {
            return Ok(bases.clone());
        }
        let found: Rc<[Base]> = bases(map, fs, self.home.unwrap_or(slot))?.into();
        self.last.replace(Some((fs, found.clone())));
        Ok(found)
    }

    pub(super) fn get(&self, map: &dyn OrderedMap, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if clone_of(key).is_none() || !is_preserved(key) {
            return map.get(key);
        }
        let bases = self.bases(map, key)?;
        if bases.is_empty() {
            return Ok(None);
        }
        match map.get(key)? {
            Some(own) => Ok(Some(own)),
            None => inherited(map, &bases, key),
        }
    }

    /// The live record of the clone itself, or else that of the nearest ancestor that has one.
    pub(super) fn nearest(&self, map: &dyn OrderedMap, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if let Some(own) = map.get(key)? {
            return Ok(Some(own));
        }
        for base in self.bases(map, key)?.iter() {
            if let Some(value) = map.get(&in_filesystem(key, base.fs))? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    pub(super) fn walk(
        &self,
        map: &dyn OrderedMap,
        (from, to): (&[u8], &[u8]),
        ascending: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), MapError> {
        let (Some(fs), Some(place)) =
            (clone_of(from).filter(|_| is_preserved(from)), from.get(..PLACE_BYTES))
        else {
            return scan(map, from, to, ascending, visit);
        };
        let bases = self.bases(map, from)?;
        if bases.is_empty() {
            return Ok(());
        }
        let end = [place, &[kind::REPLAY]].concat();
        let range = (from.to_vec(), to.min(&end).to_vec());
        let mut visit_preserved = |key: &[u8], value: &[u8]| !is_preserved(key) || visit(key, value);
        visit_pages(range, ascending, &mut visit_preserved, |page| read_page(map, fs, &bases, page))
    }
}

/// The value that a clone inherits for `key`, unless it has deleted it.
pub(super) fn inherited(map: &dyn OrderedMap, bases: &[Base], key: &[u8]) -> Result<Option<Bytes>, MapError> {
    let mut key = key.to_vec();
    for base in bases {
        if map.get(&keys::whiteout(&key))?.is_some() {
            return Ok(None);
        }
        key = in_filesystem(&key, base.fs);
        if let Some((_, copy)) = first_copy(map, &key, base.number..u32::MAX)? {
            return Ok(copy.value);
        }
        if let Some(value) = get_beside_copies(map, &key)? {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Reads one page from every layer, nearest first. Each layer may shorten the page.
fn read_page(map: &dyn OrderedMap, fs: FsId, bases: &[Base], page: &mut Page) -> Result<Values, MapError> {
    let mut values = Values::new();
    let mut lay_under = |layer: Values| {
        for (key, value) in layer {
            values.entry(in_filesystem(&key, fs)).or_insert(value);
        }
    };
    lay_under(live(map, page)?);
    for base in bases {
        lay_under(whiteouts(map, page)?);
        page.move_to(base.fs);
        lay_under(preserved(map, base.number, page)?);
        lay_under(live(map, page)?);
    }
    page.move_to(fs);
    Ok(values)
}

fn whiteouts(map: &dyn OrderedMap, page: &mut Page) -> Result<Values, MapError> {
    let mut values = Values::new();
    scan(map, &keys::whiteout(&page.from), &keys::whiteout(&page.to), page.ascending, &mut |key, _| {
        values.extend(keys::parse_whiteout(key).map(|key| (key, None)));
        values.len() < page.limit
    })?;
    if values.len() == page.limit {
        page.end_with(&values);
    }
    Ok(values)
}

/// A map in which clones have the files and the stripe records that they inherit. Other keys pass through.
pub struct CloneView<'a> {
    map: &'a dyn OrderedMap,
    merger: Merger,
}

impl<'a> CloneView<'a> {
    /// A view of `map`, which must hold the stored keys.
    #[must_use]
    pub fn new(map: &'a dyn OrderedMap) -> CloneView<'a> {
        CloneView { map, merger: Merger::default() }
    }
}

impl OrderedMap for CloneView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        match clone_of(key) {
            None => self.map.get(key),
            Some(_) if kind_of(key) == kind::STRIPE => self.merger.nearest(self.map, key),
            Some(_) => self.merger.get(self.map, key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.merger.walk(self.map, (from, to), true, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.merger.walk(self.map, (from, to), false, visit)
    }

    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        if clone_of(key).is_some() { self.get(key) } else { self.map.get_under(key, guard) }
    }
}
