//! A segment of the index in memory: pages of packed chunks, found by the first key that may be in them.

use super::Located;
use super::record::{Reader, write};
use crate::chunk::ChunkKey;
use std::collections::BTreeMap;
use std::ops::Range;

/// Bytes of a page, unless a chunk in many runs needs more. Of a larger one more is read for each
/// look-up, of smaller ones there are more.
const PAGE_BYTES: usize = 512;
/// Room for three chunks, more than are written at once.
const CHANGE_BYTES: usize = 128;

/// About ten bytes a chunk.
pub(crate) struct PackedIndex {
    /// By a key that no chunk of the page is below. The first page's is below all, and it stays.
    pages: BTreeMap<ChunkKey, Vec<u8>>,
    count: usize,
    /// The last chunk of all: what comes after it needs no search.
    last: Option<Located>,
    /// What a change writes, kept for the next one.
    changed: Vec<u8>,
}

impl Default for PackedIndex {
    fn default() -> PackedIndex {
        PackedIndex {
            pages: BTreeMap::from([(ChunkKey::FIRST, Vec::new())]),
            count: 0,
            last: None,
            changed: Vec::with_capacity(CHANGE_BYTES),
        }
    }
}

impl PackedIndex {
    pub(super) fn get(&self, key: &ChunkKey) -> Option<Located> {
        let (_, page) = self.pages.range(..=key).next_back()?;
        Reader::new(page).seek(key).filter(|chunk| chunk.info.key == *key)
    }

    pub(super) fn insert(&mut self, chunk: Located) -> Option<Located> {
        let key = chunk.info.key;
        if self.last.as_ref().is_none_or(|last| last.info.key < key) {
            self.append(chunk);
            return None;
        }
        self.change(&key, Some(chunk))
    }

    pub(super) fn remove(&mut self, key: &ChunkKey) -> Option<Located> {
        self.change(key, None)
    }

    pub(super) fn list(&self, from: ChunkKey, limit: usize) -> Vec<Located> {
        let first = self.pages.range(..=from).next_back().map_or(from, |(key, _)| *key);
        let chunks = self.pages.range(first..).flat_map(|(_, page)| Reader::new(page));
        chunks.skip_while(|chunk| chunk.info.key < from).take(limit).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// All chunks, in order.
    pub(crate) fn all(&self) -> impl Iterator<Item = Located> + Clone {
        self.pages.values().flat_map(|page| Reader::new(page))
    }

    /// Bytes that it takes, without what the allocator adds.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let entry = size_of::<(ChunkKey, Vec<u8>)>();
        self.pages.values().map(|page| page.len() + 2 * entry).sum()
    }

    /// Adds a chunk behind all others. The page that it goes to keeps room for further ones until it is full.
    fn append(&mut self, chunk: Located) {
        if let Some(mut last) = self.pages.last_entry() {
            let page = last.get_mut();
            let end = page.len();
            write(self.last.as_ref(), &chunk, page);
            if page.len() > PAGE_BYTES {
                page.truncate(end);
                page.shrink_to_fit();
                let mut page = Vec::new();
                write(None, &chunk, &mut page);
                self.pages.insert(chunk.info.key, page);
            }
        }
        self.last = Some(chunk);
        self.count += 1;
    }

    /// Puts `new` in the place of what has the key, or takes that out.
    fn change(&mut self, key: &ChunkKey, new: Option<Located>) -> Option<Located> {
        let (&first, page) = self.pages.range_mut(..=key).next_back()?;
        let mut reader = Reader::new(page);
        let (mut before, mut begin) = (None, 0);
        let mut after = loop {
            match reader.next() {
                Some(chunk) if chunk.info.key < *key => (before, begin) = (Some(chunk), reader.at),
                other => break other,
            }
        };
        let old = after.take_if(|chunk| chunk.info.key == *key);
        if old.is_some() {
            after = reader.next();
        } else if new.is_none() {
            return None;
        }
        let end = reader.at;
        self.changed.clear();
        let mut previous = before.as_ref();
        for chunk in new.iter().chain(&after) {
            write(previous.replace(chunk), chunk, &mut self.changed);
        }
        splice(page, begin..end, &self.changed);
        let length = page.len();
        self.count = self.count + usize::from(new.is_some()) - usize::from(old.is_some());
        if length > PAGE_BYTES {
            self.split(first);
        } else if new.is_none() && length < PAGE_BYTES / 4 {
            self.join(first);
        }
        if self.last.as_ref().is_some_and(|last| last.info.key == *key) {
            self.last = new.or_else(|| Reader::new(self.pages.last_key_value()?.1).last());
        }
        old
    }

    /// Makes two pages of one.
    fn split(&mut self, first: ChunkKey) {
        let Some(page) = self.pages.get_mut(&first) else { return };
        let mut reader = Reader::new(page);
        let mut begin = 0;
        while let Some(chunk) = reader.next() {
            if begin >= page.len() / 2 {
                self.changed.clear();
                write(None, &chunk, &mut self.changed);
                let rest = [&self.changed, &page[reader.at..]].concat();
                page.truncate(begin);
                page.shrink_to_fit();
                self.pages.insert(chunk.info.key, rest);
                return;
            }
            begin = reader.at;
        }
    }

    /// Adds a page to the one before it, if there is one and both are small enough.
    fn join(&mut self, first: ChunkKey) {
        let Some(page) = self.pages.get(&first) else { return };
        let Some((&to, before)) = self.pages.range(..first).next_back() else { return };
        if !page.is_empty() && before.len() + page.len() > PAGE_BYTES * 3 / 4 {
            return;
        }
        let mut reader = Reader::new(page);
        self.changed.clear();
        if let Some(chunk) = reader.next() {
            write(Reader::new(before).last().as_ref(), &chunk, &mut self.changed);
        }
        let joined = [&before[..], &self.changed, &page[reader.at..]].concat();
        self.pages.remove(&first);
        self.pages.insert(to, joined);
    }
}

/// Puts `new` in the place of a part of a page, which takes no more memory than it needs.
fn splice(page: &mut Vec<u8>, part: Range<usize>, new: &[u8]) {
    let mut changed = Vec::with_capacity(page.len() - part.len() + new.len());
    changed.extend_from_slice(&page[..part.start]);
    changed.extend_from_slice(new);
    changed.extend_from_slice(&page[part.end..]);
    *page = changed;
}
