//! Lets commands change a clone as if it had all its keys.
//!
//! A clone's usage counters count only the records that it stores. So the first change of an inherited inode or
//! extent first adds it to them, and the command then counts its change as in any filesystem.

use super::keys;
use super::records::{Usage, Whiteout};
use super::view::{Merger, clone_of, inherited};
use crate::inodes::{Step, Work};
use crate::keys::{kind, parse_slot};
use crate::records::{Account, Counters, Extent, Inode, Record, Source};
use crate::snapshots::keys::{is_preserved, kind_of};
use bytes::Bytes;
use map::{MapError, OrderedMap, OrderedMapMut, Visit};
use std::cell::RefCell;
use types::{FsId, Slot, StripeId};

/// Whether an extent of `fs` in this stripe is inherited, and so has no reference. `map` is a command's.
pub(crate) fn is_inherited(map: &dyn OrderedMap, fs: FsId, stripe: StripeId) -> Result<bool, MapError> {
    Ok(fs.is_clone() && map.get(&crate::keys::stripe(fs, stripe))?.is_none())
}

/// The state that a command shares with the [`Layer`] under it.
pub(crate) struct Inheritance {
    /// `None` if the command works on the stored keys.
    merger: Option<Merger>,
    /// Writes cannot fail, so the first error waits here until the command has run.
    failure: RefCell<Option<MapError>>,
    /// What the usage counters gain by inherited records.
    adopted: RefCell<Vec<(Slot, Account)>>,
}

impl Inheritance {
    pub(crate) fn new(home: Slot, merges: bool) -> Inheritance {
        let merger = merges.then(|| Merger::at(home));
        Inheritance { merger, failure: RefCell::default(), adopted: RefCell::default() }
    }

    /// The command's result, unless a write failed.
    pub(crate) fn finish<T>(&self, work: &mut Work<'_>, result: Step<T>) -> Step<T> {
        if let Some(failure) = self.failure.take() {
            return Err(failure.into());
        }
        for (slot, account) in self.adopted.take() {
            let gained = work.gain(slot);
            *gained = gained.plus(&account);
        }
        result
    }
}

/// A map in which clones have the keys that they inherit.
pub(crate) struct Layer<'a> {
    pub(crate) map: &'a mut dyn OrderedMapMut,
    pub(crate) inheritance: &'a Inheritance,
}

impl<'a> Layer<'a> {
    fn merger(&self, key: &[u8]) -> Option<&'a Merger> {
        self.inheritance.merger.as_ref().filter(|_| clone_of(key).is_some())
    }

    fn before_write(&mut self, key: &[u8], deletes: bool) {
        if let Some(merger) = self.merger(key)
            && is_preserved(key)
            && let Err(error) = self.replace(merger, key, deletes)
        {
            self.inheritance.failure.borrow_mut().get_or_insert(error);
        }
    }

    fn replace(&mut self, merger: &Merger, key: &[u8], deletes: bool) -> Result<(), MapError> {
        let is_first = matches!(kind_of(key), kind::INODE | kind::EXTENT) && self.map.get(key)?.is_none();
        if !is_first && !deletes {
            return Ok(());
        }
        let Some(value) = inherited(self.map, &merger.bases(self.map, key)?, key)? else { return Ok(()) };
        if deletes {
            self.map.put(&keys::whiteout(key), Whiteout.encode());
        }
        match (is_first, clone_of(key), parse_slot(key)) {
            (true, Some(fs), Some(slot)) if kind_of(key) == kind::INODE => self.adopt_inode(fs, slot, &value),
            (true, _, Some(slot)) => self.adopt_extent(slot, &value),
            _ => Ok(()),
        }
    }

    fn adopt_inode(&mut self, fs: FsId, slot: Slot, value: &[u8]) -> Result<(), MapError> {
        let used = Inode::decode(value)?.used;
        self.inheritance.adopted.borrow_mut().push((slot, Account { used, ..Account::default() }));
        let key = crate::keys::counters(fs, slot);
        let mut counters = self.get(&key)?.map(|it| Counters::decode(&it)).transpose()?.unwrap_or_default();
        counters.inodes = counters.inodes.saturating_add(1);
        self.map.put(&key, counters.encode());
        let key = keys::replaced(fs, slot);
        let replaced = self.map.get(&key)?.map(|it| Usage::decode(&it)).transpose()?.unwrap_or_default();
        self.map.put(&key, replaced.plus(Usage { inodes: 1, used }).encode());
        Ok(())
    }

    fn adopt_extent(&mut self, slot: Slot, value: &[u8]) -> Result<(), MapError> {
        let Extent { length, source } = Extent::decode(value)?;
        let account = match source {
            Source::Inline(_) => Account { unfolded: 1, unfolded_bytes: length, ..Account::default() },
            Source::Unwritten => Account { reserved: length, ..Account::default() },
            Source::Piece { .. } | Source::Archived { .. } | Source::Missing => return Ok(()),
        };
        self.inheritance.adopted.borrow_mut().push((slot, account));
        Ok(())
    }

    /// A clone's inode numbers in a slot begin after the last one that its origin has given out.
    fn counters(&self, merger: &Merger, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if let Some(own) = self.map.get(key)? {
            return Ok(Some(own));
        }
        let nearest = merger.nearest(self.map, key)?.map(|value| Counters::decode(&value)).transpose()?;
        Ok(nearest.map(|nearest| Counters { inode: nearest.inode, ..Counters::default() }.encode()))
    }
}

impl OrderedMap for Layer<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        match self.merger(key) {
            None => self.map.get(key),
            Some(merger) if kind_of(key) == kind::COUNTERS => self.counters(merger, key),
            Some(merger) => merger.get(self.map, key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        match self.merger(from) {
            None => self.map.scan(from, to, visit),
            Some(merger) => merger.walk(self.map, (from, to), true, visit),
        }
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        match self.merger(from) {
            None => self.map.scan_back(from, to, visit),
            Some(merger) => merger.walk(self.map, (from, to), false, visit),
        }
    }

    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        if self.merger(key).is_some() { self.get(key) } else { self.map.get_under(key, guard) }
    }
}

impl OrderedMapMut for Layer<'_> {
    fn put(&mut self, key: &[u8], value: Bytes) {
        self.before_write(key, false);
        self.map.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.before_write(key, true);
        self.map.delete(key);
    }
}
