//! The B+tree that holds the keys of one group in encrypted pages. Pages are numbered, so the LSM sees no name.
//!
//! Pages are split when they grow and dropped when they are empty, but never joined. The LSM's commits and snapshots
//! make a change of several pages atomic.

use super::{Sealed, behind};
use bytes::Bytes;
use map::{MapError, Visit, WriteSet};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Each change rewrites a leaf, so pages are small.
const PAGE_BYTES: usize = if cfg!(test) { 48 } else { 1024 };
const ROOT: u64 = 0;

/// The rest of a key after its group's prefix, and its new value or its deletion.
pub(super) type Change<'a> = (&'a [u8], &'a Option<Bytes>);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Page {
    is_inner: bool,
    /// In the root: the highest page number used so far.
    last: u64,
    /// In a leaf, the rests of keys with their values. In an inner page, the lowest rest of each child with its
    /// number; the first child takes everything below the second.
    entries: Vec<(Bytes, Bytes)>,
}

impl Page {
    /// The entry of an inner page whose child covers `rest`.
    fn child_for(&self, rest: &[u8]) -> usize {
        self.entries.get(1..).map_or(0, |others| others.partition_point(|(low, _)| &low[..] <= rest))
    }

    /// Itself, or several pages of about equal size. An inner page is cut only after two entries, so that a tree of
    /// long keys still narrows towards its root.
    fn split(self) -> Vec<Page> {
        let size = |(key, value): &(Bytes, Bytes)| key.len() + value.len();
        let total: usize = self.entries.iter().map(size).sum();
        let target = total.div_ceil(total.div_ceil(PAGE_BYTES).max(1));
        let (least, is_inner) = (1 + usize::from(self.is_inner), self.is_inner);
        let (mut pages, mut filled): (Vec<Page>, _) = (Vec::new(), 0);
        for entry in self.entries {
            let bytes = size(&entry);
            match pages.last_mut() {
                Some(page) if page.entries.len() < least || filled + bytes / 2 <= target => {
                    page.entries.push(entry);
                    filled += bytes;
                }
                _ => {
                    pages.push(Page { is_inner, last: 0, entries: vec![entry] });
                    filled = bytes;
                }
            }
        }
        pages
    }
}

/// The keys of `store` that begin with `prefix`.
pub(super) struct Group<'a> {
    pub(super) store: Sealed<'a>,
    pub(super) prefix: &'a [u8],
}

impl Group<'_> {
    /// No name begins with a NUL.
    fn page_key(&self, number: u64) -> Vec<u8> {
        [self.prefix, &[0], &number.to_be_bytes()].concat()
    }

    fn broken(&self, what: &str) -> MapError {
        MapError::Broken(format!("a page of the keys at {} {what}", self.prefix.escape_ascii()))
    }

    fn page(&self, number: u64) -> Result<Option<Page>, MapError> {
        let key = self.page_key(number);
        self.store.raw.get(&key)?.map(|stored| self.decode(&key, &stored)).transpose()
    }

    fn decode(&self, key: &[u8], stored: &[u8]) -> Result<Page, MapError> {
        let plain = self.store.open(key, stored)?.ok_or_else(|| self.broken("is not encrypted"))?;
        postcard::from_bytes(&plain).map_err(|_| self.broken("does not decode"))
    }

    fn number(&self, child: &[u8]) -> Result<u64, MapError> {
        child.try_into().map(u64::from_be_bytes).map_err(|_| self.broken("names no child"))
    }

    fn child(&self, child: &[u8]) -> Result<Page, MapError> {
        self.page(self.number(child)?)?.ok_or_else(|| self.broken("is missing"))
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let Some(mut page) = self.page(ROOT)? else { return self.store.raw.get(key) };
        let rest = &key[self.prefix.len()..];
        while page.is_inner {
            let (_, child) = page.entries.get(page.child_for(rest)).ok_or_else(|| self.broken("is empty"))?;
            page = self.child(child)?;
        }
        let found = page.entries.binary_search_by(|(other, _)| other[..].cmp(rest)).ok();
        Ok(found.map(|at| page.entries.swap_remove(at).1))
    }

    /// Visits the group's keys in `from..to`. Returns whether `visit` wants more.
    pub(super) fn walk(
        &self,
        from: &[u8],
        to: &[u8],
        is_back: bool,
        visit: &mut Visit<'_>,
    ) -> Result<bool, MapError> {
        let Some(rests) = self.rests(from, to) else { return Ok(true) };
        if let Some(root) = self.page(ROOT)? {
            return self.walk_page(&root, rests, is_back, visit);
        }
        let end = behind(self.prefix);
        let (from, to) = (from.max(self.prefix), to.min(&end));
        let mut goes_on = true;
        let mut each = |key: &[u8], value: &[u8]| {
            goes_on = visit(key, value);
            goes_on
        };
        match is_back {
            true => self.store.raw.scan_back(from, to, &mut each)?,
            false => self.store.raw.scan(from, to, &mut each)?,
        }
        Ok(goes_on)
    }

    /// As [`Group::walk`], but without a read of the LSM, if its entry `key` is the group's only page. Otherwise `None`.
    pub(super) fn walk_only_page(
        &self,
        (key, stored): (&[u8], &[u8]),
        (from, to): (&[u8], &[u8]),
        is_back: bool,
        visit: &mut Visit<'_>,
    ) -> Result<Option<bool>, MapError> {
        let Some(rests) = self.rests(from, to).filter(|_| key == self.page_key(ROOT)) else {
            return Ok(None);
        };
        let root = self.decode(key, stored)?;
        (!root.is_inner).then(|| self.walk_page(&root, rests, is_back, visit)).transpose()
    }

    /// The bounds of the group's part of `from..to`, without the prefix. `None` if that part is empty.
    fn rests<'a>(&self, from: &'a [u8], to: &'a [u8]) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let overlaps = from.max(self.prefix) < to.min(&behind(self.prefix));
        overlaps.then(|| (from.strip_prefix(self.prefix).unwrap_or_default(), to.strip_prefix(self.prefix)))
    }

    fn walk_page(
        &self,
        page: &Page,
        (from, to): (&[u8], Option<&[u8]>),
        is_back: bool,
        visit: &mut Visit<'_>,
    ) -> Result<bool, MapError> {
        let position = |rest: &[u8]| page.entries.partition_point(|(other, _)| &other[..] < rest);
        let (first, end) = match page.is_inner {
            true => (page.child_for(from), to.map(|to| page.child_for(to) + 1)),
            false => (position(from), to.map(position)),
        };
        let mut entries =
            page.entries.get(first..end.unwrap_or(page.entries.len())).unwrap_or_default().iter();
        while let Some((rest, value)) = if is_back { entries.next_back() } else { entries.next() } {
            let goes_on = match page.is_inner {
                true => self.walk_page(&self.child(value)?, (from, to), is_back, visit)?,
                false => visit(&[self.prefix, rest].concat(), value),
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds to `out` what the sorted `changes` do to the pages. A group of plain keys is moved into pages.
    pub(super) fn write(&self, changes: &[Change<'_>], out: &mut WriteSet) -> Result<(), MapError> {
        let before = self.page(ROOT)?;
        let mut root = before.clone().unwrap_or_default();
        if before.is_none() {
            self.store.raw.scan(self.prefix, &behind(self.prefix), &mut |key, value| {
                out.record(key, None);
                let rest = Bytes::copy_from_slice(&key[self.prefix.len()..]);
                root.entries.push((rest, Bytes::copy_from_slice(value)));
                true
            })?;
        }
        let mut edit = Edit { group: self, last: root.last, pages: BTreeMap::new() };
        let root = edit.apply(root, changes)?;
        let root = edit.as_root(root)?;
        if root != before {
            edit.pages.insert(ROOT, root);
        }
        self.record(edit.pages, out)
    }

    /// Adds to `out` a new tree of the entries in all leaves that exist. The others may be lost, or older than their parents.
    pub(super) fn rebuild(&self, out: &mut WriteSet) -> Result<(), MapError> {
        let (mut pages, mut entries) =
            (BTreeMap::<u64, Option<Page>>::new(), BTreeMap::<Bytes, Bytes>::new());
        self.store.raw.scan(&self.page_key(ROOT), &[self.prefix, &[1]].concat(), &mut |key, _| {
            pages.extend(key.last_chunk::<8>().map(|number| (u64::from_be_bytes(*number), None)));
            true
        })?;
        for number in pages.keys() {
            let Some(leaf) = self.page(*number)?.filter(|page| !page.is_inner) else { continue };
            if *number == ROOT && pages.len() == 1 {
                return Ok(());
            }
            entries.extend(leaf.entries);
        }
        if pages.is_empty() {
            return Ok(());
        }
        let mut edit = Edit { group: self, last: ROOT, pages };
        let root = edit.as_root(Page { entries: entries.into_iter().collect(), ..Page::default() })?;
        edit.pages.insert(ROOT, root);
        self.record(edit.pages, out)
    }

    fn record(&self, pages: BTreeMap<u64, Option<Page>>, out: &mut WriteSet) -> Result<(), MapError> {
        for (number, page) in pages {
            let key = self.page_key(number);
            let plain = page.map(|page| postcard::to_vec(&page)).transpose();
            let plain = plain.map_err(|_| self.broken("does not encode"))?;
            out.record(&key, plain.map(|plain| self.store.seal(&key, &plain)));
        }
        Ok(())
    }
}

/// The pages that one write changes or, with `None`, drops.
struct Edit<'a> {
    group: &'a Group<'a>,
    last: u64,
    pages: BTreeMap<u64, Option<Page>>,
}

impl Edit<'_> {
    /// The page after `changes`; it may be empty or too large.
    fn apply(&mut self, page: Page, mut changes: &[Change<'_>]) -> Result<Page, MapError> {
        if !page.is_inner {
            let mut entries: BTreeMap<Bytes, Bytes> = page.entries.into_iter().collect();
            for (rest, change) in changes {
                match change {
                    Some(value) => entries.insert(Bytes::copy_from_slice(rest), value.clone()),
                    None => entries.remove(*rest),
                };
            }
            return Ok(Page { entries: entries.into_iter().collect(), ..page });
        }
        let mut entries = Vec::with_capacity(page.entries.len());
        for (at, (low, child)) in page.entries.iter().enumerate() {
            let is_own =
                |(rest, _): &Change<'_>| page.entries.get(at + 1).is_none_or(|next| *rest < &next.0[..]);
            let own;
            (own, changes) = changes.split_at(changes.partition_point(is_own));
            if own.is_empty() {
                entries.push((low.clone(), child.clone()));
                continue;
            }
            let before = self.group.child(child)?;
            let mut parts = self.apply(before.clone(), own)?.split().into_iter();
            let first = parts.next();
            if first.is_some() {
                entries.push((low.clone(), child.clone()));
            }
            if first != Some(before) {
                self.pages.insert(self.group.number(child)?, first);
            }
            entries.extend(parts.map(|part| self.add(part)));
        }
        Ok(Page { entries, ..page })
    }

    /// Numbers a new page, which is not empty, and returns its entry for its parent.
    fn add(&mut self, page: Page) -> (Bytes, Bytes) {
        self.last += 1;
        let low = page.entries[0].0.clone();
        self.pages.insert(self.last, Some(page));
        (low, Bytes::copy_from_slice(&self.last.to_be_bytes()))
    }

    /// Makes the tree lower or higher until `root` fits; `None` if it is empty.
    fn as_root(&mut self, mut root: Page) -> Result<Option<Page>, MapError> {
        while let (true, [(_, only)]) = (root.is_inner, &root.entries[..]) {
            root = match self.pages.insert(self.group.number(only)?, None).flatten() {
                Some(changed) => changed,
                None => self.group.child(only)?,
            };
        }
        let mut parts = root.split();
        while parts.len() > 1 {
            let entries = parts.into_iter().map(|part| self.add(part)).collect();
            parts = Page { is_inner: true, last: 0, entries }.split();
        }
        Ok(parts.pop().map(|root| Page { last: self.last, ..root }))
    }
}
