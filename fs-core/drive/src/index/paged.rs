//! An index within a memory budget: segments of adjacent chunks, each in memory or in a scratch file.
//!
//! Any task may read the index. A reader takes a segment from the file without keeping it, since the kernel caches
//! the file. Only one task changes, loads and evicts segments, so those that it has loaded stay until it trims. The
//! lock is never held during I/O.

#[cfg(test)]
mod tests;

use super::scratch::{Scratch, Stored};
use super::{Located, PackedIndex};
use crate::chunk::ChunkKey;
use env::BlockError;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use tokio::sync::Notify;

/// The most chunks of a segment. Tests have few chunks, and want many segments.
const SEGMENT_CHUNKS: usize = if cfg!(test) { 16 } else { 1024 };
/// Adjacent segments with fewer chunks than this are joined.
const SMALL_CHUNKS: usize = SEGMENT_CHUNKS / 4;
/// The memory that is counted for each of [`Located::records`] in memory, and for any segment.
const CHUNK_BYTES: usize = 24;
const SEGMENT_BYTES: usize = 128;

/// Memory of which each index gets an equal part.
struct Budget {
    bytes: usize,
    count: AtomicUsize,
    indexes: Mutex<Vec<Weak<PagedIndex>>>,
}

/// The budget of an index, and the directory for what exceeds it.
#[derive(Clone)]
pub(crate) struct Paging {
    directory: PathBuf,
    budget: Arc<Budget>,
}

impl Paging {
    /// With a budget that its clones share.
    pub(crate) fn new(directory: &Path, bytes: usize) -> Paging {
        let budget = Budget { bytes, count: AtomicUsize::new(0), indexes: Mutex::default() };
        Paging { directory: directory.into(), budget: Arc::new(budget) }
    }

    /// With the budget of all drives of this process.
    pub(crate) fn of_drive(directory: &Path) -> Paging {
        static SHARED: LazyLock<Paging> =
            LazyLock::new(|| Paging::new(Path::new(""), env::share::index_bytes()));
        Paging { directory: directory.into(), budget: SHARED.budget.clone() }
    }
}

pub(crate) struct PagedIndex {
    segments: Mutex<Segments>,
    /// `None` keeps everything in memory.
    paging: Option<Paging>,
    scratch: Arc<Scratch>,
    has_warned: AtomicBool,
    /// Notified when a further index leaves this one over its part of the budget.
    pub(crate) squeezed: Notify,
}

/// Each segment is in one of the maps, under the first key that may be in it. One has [`ChunkKey::FIRST`].
struct Segments {
    resident: BTreeMap<ChunkKey, PackedIndex>,
    stored: BTreeMap<ChunkKey, Arc<Stored>>,
    chunks: usize,
    /// The sum of [`Located::records`] over all segments, and over the stored segments.
    records: usize,
    stored_records: usize,
    /// The segment that was evicted last. They take turns.
    evicted: ChunkKey,
}

impl Segments {
    /// The segment for a key.
    fn find(&self, key: ChunkKey) -> ChunkKey {
        let resident = self.resident.range(..=key).next_back().map(|it| *it.0);
        resident.max(self.stored.range(..=key).next_back().map(|it| *it.0)).unwrap_or(ChunkKey::FIRST)
    }

    fn before(&self, first: ChunkKey) -> Option<ChunkKey> {
        let resident = self.resident.range(..first).next_back().map(|it| *it.0);
        resident.max(self.stored.range(..first).next_back().map(|it| *it.0))
    }

    fn after(&self, first: ChunkKey) -> Option<ChunkKey> {
        let later = (Excluded(first), Unbounded);
        let resident = self.resident.range(later).next().map(|it| *it.0);
        resident.into_iter().chain(self.stored.range(later).next().map(|it| *it.0)).min()
    }

    /// A stored segment that a change of `key` needs: its own, or a small one that it may join.
    fn absent(&self, key: ChunkKey) -> Option<(ChunkKey, Arc<Stored>)> {
        let first = self.find(key);
        let stored = |first: ChunkKey| Some((first, self.stored.get(&first)?.clone()));
        stored(first).or_else(|| stored(self.before(first)?).filter(|(_, it)| it.chunks < SMALL_CHUNKS))
    }

    /// Inserts `new`, or else removes `key`, and returns the former chunk. `None` if the segment is not in memory.
    fn change(&mut self, key: ChunkKey, new: Option<&Located>) -> Option<Option<Located>> {
        let first = self.find(key);
        let segment = self.resident.get_mut(&first)?;
        let old = match new {
            Some(chunk) => segment.insert(chunk.clone()),
            None => segment.remove(&key),
        };
        let length = segment.len();
        self.chunks = self.chunks + usize::from(new.is_some()) - usize::from(old.is_some());
        self.records += new.map_or(0, Located::records);
        self.records -= old.as_ref().map_or(0, Located::records);
        if length > SEGMENT_CHUNKS {
            self.split(first, key);
        } else if new.is_none() && length < SMALL_CHUNKS {
            self.join(first);
        }
        Some(old)
    }

    fn split(&mut self, first: ChunkKey, added: ChunkKey) {
        let is_last = self.after(first).is_none();
        let Some(segment) = self.resident.get_mut(&first) else { return };
        // A checkpoint arrives in order, and leaves full segments.
        let upper: Vec<Located> = if is_last && segment.list(added, 2).len() == 1 {
            segment.remove(&added).into_iter().collect()
        } else {
            let mut lower: Vec<Located> = segment.all().collect();
            let upper = lower.split_off(SEGMENT_CHUNKS / 2);
            *segment = packed(lower);
            upper
        };
        if let Some(key) = upper.first().map(|chunk| chunk.info.key) {
            self.resident.insert(key, packed(upper));
        }
    }

    /// Adds a small segment to the one before it, if that is in memory and either small too or gains nothing.
    fn join(&mut self, first: ChunkKey) {
        let Some(to) = self.before(first) else { return };
        let Some((lower, upper)) = self.resident.get(&to).zip(self.resident.get(&first)) else { return };
        if lower.len() < SMALL_CHUNKS || upper.len() == 0 {
            let joined = packed(lower.all().chain(upper.all()).collect());
            self.resident.insert(to, joined);
            self.resident.remove(&first);
        }
    }

    fn bytes(&self) -> usize {
        (self.records - self.stored_records) * CHUNK_BYTES
            + (self.resident.len() + self.stored.len()) * SEGMENT_BYTES
    }

    fn next_to_evict(&mut self) -> Option<(ChunkKey, Vec<Located>)> {
        let next = self.resident.range((Excluded(self.evicted), Unbounded)).next();
        let (first, segment) = next.or(self.resident.first_key_value())?;
        self.evicted = *first;
        Some((*first, segment.all().collect()))
    }
}

fn records_of(chunks: &[Located]) -> usize {
    chunks.iter().map(Located::records).sum()
}

fn packed(chunks: Vec<Located>) -> PackedIndex {
    let mut index = PackedIndex::default();
    for chunk in chunks {
        index.insert(chunk);
    }
    index
}

impl PagedIndex {
    pub(crate) fn new(paging: Option<&Paging>) -> Arc<PagedIndex> {
        let resident = BTreeMap::from([(ChunkKey::FIRST, PackedIndex::default())]);
        let segments = Segments {
            resident,
            stored: BTreeMap::new(),
            chunks: 0,
            records: 0,
            stored_records: 0,
            evicted: ChunkKey::FIRST,
        };
        let index = Arc::new(PagedIndex {
            segments: Mutex::new(segments),
            paging: paging.cloned(),
            scratch: Arc::default(),
            has_warned: AtomicBool::new(false),
            squeezed: Notify::new(),
        });
        if let Some(Paging { budget, .. }) = paging {
            budget.count.fetch_add(1, Ordering::Relaxed);
            let mut others = budget.indexes.lock();
            others.retain(|other| other.strong_count() > 0);
            for other in others.iter().filter_map(Weak::upgrade).filter(|other| other.is_over_budget()) {
                other.squeezed.notify_one();
            }
            others.push(Arc::downgrade(&index));
        }
        index
    }

    pub(crate) fn len(&self) -> usize {
        self.segments.lock().chunks
    }

    /// Records that its chunks take in a checkpoint of the journal.
    pub(crate) fn records(&self) -> usize {
        self.segments.lock().records
    }

    /// Whether [`PagedIndex::trim`] has work.
    pub(crate) fn is_over_budget(&self) -> bool {
        let Some(Paging { budget, .. }) = &self.paging else { return false };
        let segments = self.segments.lock();
        !segments.resident.is_empty()
            && segments.bytes() > budget.bytes / budget.count.load(Ordering::Relaxed).max(1)
    }

    /// Runs work that may use the file. That happens on another thread, so that a drive that hangs blocks no runtime.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&PagedIndex) -> Result<T, BlockError> + Send + 'static,
    ) -> Result<T, BlockError> {
        let is_resident = self.segments.lock().stored.is_empty();
        if is_resident && !self.is_over_budget() {
            return work(self.as_ref());
        }
        let index = self.clone();
        tokio::task::spawn_blocking(move || work(&index)).await.unwrap_or(Err(BlockError::Gone))
    }

    /// [`PagedIndex::get`] that does not block.
    pub(crate) async fn find(self: &Arc<Self>, key: ChunkKey) -> Result<Option<Located>, BlockError> {
        match self.peek(key) {
            Some(found) => Ok(found),
            None => Box::pin(self.run(move |index| index.get(key))).await,
        }
    }

    /// The result of [`PagedIndex::get`], if it is known without the file.
    pub(crate) fn peek(&self, key: ChunkKey) -> Option<Option<Located>> {
        let segments = self.segments.lock();
        Some(segments.resident.get(&segments.find(key))?.get(&key))
    }

    /// Blocks on the disk unless the key's segment is in memory.
    pub(crate) fn get(&self, key: ChunkKey) -> Result<Option<Located>, BlockError> {
        let (mut found, _) = self.list_segment(key, 1)?;
        Ok(found.pop().filter(|chunk| chunk.info.key == key))
    }

    /// Up to `limit` chunks from `from` on, in order. May block on the disk.
    pub(crate) fn list(&self, from: ChunkKey, limit: usize) -> Result<Vec<Located>, BlockError> {
        let (mut found, mut next) = (Vec::new(), Some(from));
        while let Some(from) = next.filter(|_| found.len() < limit) {
            let (chunks, after) = self.list_segment(from, limit - found.len())?;
            found.extend(chunks);
            next = after;
        }
        Ok(found)
    }

    /// Also returns where the next segment begins.
    fn list_segment(
        &self,
        from: ChunkKey,
        limit: usize,
    ) -> Result<(Vec<Located>, Option<ChunkKey>), BlockError> {
        let segments = self.segments.lock();
        let first = segments.find(from);
        let next = segments.after(first);
        let Some(stored) = segments.stored.get(&first).cloned() else {
            return Ok((segments.resident[&first].list(from, limit), next));
        };
        drop(segments);
        Ok((stored.read()?.into_iter().filter(|chunk| chunk.info.key >= from).take(limit).collect(), next))
    }

    /// Reads what a change of `key` needs. Until the next trim, nothing blocks for that key.
    pub(crate) fn load(&self, key: ChunkKey) -> Result<(), BlockError> {
        loop {
            let Some((first, stored)) = self.segments.lock().absent(key) else { return Ok(()) };
            let chunks = stored.read()?;
            let (records, segment) = (records_of(&chunks), packed(chunks));
            let mut segments = self.segments.lock();
            segments.stored.remove(&first);
            segments.stored_records -= records;
            segments.resident.insert(first, segment);
        }
    }

    /// Returns the chunk that had its key.
    pub(crate) fn insert(&self, chunk: &Located) -> Result<Option<Located>, BlockError> {
        self.change(chunk.info.key, Some(chunk))
    }

    pub(crate) fn remove(&self, key: ChunkKey) -> Result<Option<Located>, BlockError> {
        self.change(key, None)
    }

    fn change(&self, key: ChunkKey, new: Option<&Located>) -> Result<Option<Located>, BlockError> {
        loop {
            if let Some(old) = self.segments.lock().change(key, new) {
                return Ok(old);
            }
            self.load(key)?;
        }
    }

    /// Evicts segments until the budget is kept. Blocks on the disk. What cannot be written stays in memory.
    pub(crate) fn trim(&self) {
        while let Some(paging) = self.paging.as_ref().filter(|_| self.is_over_budget()) {
            let Some((first, chunks)) = self.segments.lock().next_to_evict() else { return };
            let stored = match self.scratch.store(&paging.directory, &chunks) {
                Ok(stored) => stored,
                Err(error) => {
                    if !self.has_warned.swap(true, Ordering::Relaxed) {
                        let path = paging.directory.display();
                        tracing::warn!(%error, %path, "cannot page out the chunk index; it exceeds its memory budget");
                    }
                    return;
                }
            };
            let mut segments = self.segments.lock();
            segments.resident.remove(&first);
            if !chunks.is_empty() || first == ChunkKey::FIRST {
                segments.stored_records += records_of(&chunks);
                segments.stored.insert(first, Arc::new(stored));
            }
        }
    }

    /// Closes the file, so that the drive can be unmounted. Lookups in it fail from now on.
    pub(crate) fn close(&self) {
        self.scratch.close();
    }
}

impl Drop for PagedIndex {
    fn drop(&mut self) {
        if let Some(paging) = &self.paging {
            paging.budget.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
