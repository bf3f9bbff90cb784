//! Reads a tree from memory alone: from its memtables, and from those blocks of its tables that are in the block cache.
//!
//! The engine's own reads can wait for the disk in two ways. They load missing blocks on the caller's thread, and they
//! take a lock under which the engine syncs its table list. So each table has a second handle here. That handle shares
//! the block cache, but its file descriptor is a pipe, on which every positioned read fails at once. After such a
//! *miss*, the tree repeats the read with the engine on a disk thread, which also fills the cache.

use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{
    AbstractTree, AnyTree, DescriptorTable, GlobalTableId, InternalValue, KeyRange, Memtable, SeqNo, Slice,
    Table, TreeId,
};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// More than a drive has tables. An evicted descriptor would make the engine open the real file.
const DESCRIPTORS_MAX: usize = 1 << 30;

pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

type Entries<'a> = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// The read needs the disk.
pub(super) struct Miss;

/// The file descriptors of a drive's [`CachedTable`]s.
pub(super) struct NoFiles {
    descriptors: Arc<DescriptorTable>,
    pipe: Arc<File>,
}

impl NoFiles {
    pub(super) fn new() -> io::Result<NoFiles> {
        let pipe = Arc::new(File::from(OwnedFd::from(io::pipe()?.0)));
        Ok(NoFiles { descriptors: Arc::new(DescriptorTable::new(DESCRIPTORS_MAX)), pipe })
    }
}

/// A table as far as it is in the block cache. It neither keeps its file nor deletes it.
struct CachedTable {
    id: GlobalTableId,
    keys: KeyRange,
    /// `None` if it could not be opened. Every read is a miss then, until the tables change.
    handle: Option<Table>,
    descriptors: Arc<DescriptorTable>,
}

impl CachedTable {
    /// Blocks on the disk.
    fn open(tree: TreeId, table: &Table, files: &NoFiles) -> CachedTable {
        let id = GlobalTableId::from((tree, table.id()));
        // What the engine pins never enters the cache, so this handle must pin the same.
        let handle = Table::recover(
            table.path.to_path_buf(),
            table.checksum(),
            table.global_seqno(),
            tree,
            table.cache.clone(),
            Some(files.descriptors.clone()),
            table.pinned_filter_block.is_some(),
            table.pinned_block_index_size() > 0,
        );
        let handle = handle.ok().filter(|handle| handle.id() == table.id());
        if handle.is_some() {
            files.descriptors.insert_for_table(id, files.pipe.clone());
        }
        CachedTable {
            id,
            keys: table.metadata.key_range.clone(),
            handle,
            descriptors: files.descriptors.clone(),
        }
    }
}

impl Drop for CachedTable {
    fn drop(&mut self) {
        if self.handle.is_some() {
            self.descriptors.remove_for_table(&self.id);
        }
    }
}

/// The tables of one version of a tree.
#[derive(Default)]
pub(super) struct CachedTables {
    /// The newest run first. The tables of a run are sorted, and do not overlap.
    runs: Vec<Vec<Arc<CachedTable>>>,
    /// The number of runs in level 0.
    pub(super) overlapping: usize,
    pub(super) bytes: u64,
}

impl CachedTables {
    /// The engine's current tables. `self` must be the latest, because a table may have only one handle. Blocks on the
    /// disk.
    pub(super) fn refreshed(&self, engine: &AnyTree, files: &NoFiles) -> CachedTables {
        let opened = self.runs.iter().flatten().filter(|table| table.handle.is_some());
        let opened: BTreeMap<u64, &Arc<CachedTable>> = opened.map(|it| (it.id.table_id(), it)).collect();
        let cached = |table: &Table| match opened.get(&table.id()) {
            Some(&known) => Arc::clone(known),
            None => Arc::new(CachedTable::open(engine.id(), table, files)),
        };
        let (version, mut runs) = (engine.current_version(), Vec::new());
        for run in version.iter_levels().flat_map(|level| level.iter()) {
            runs.push(run.iter().map(cached).collect::<Vec<_>>());
        }
        let overlapping = version.level(0).map_or(0, |level| level.run_count());
        let bytes = version.iter_tables().map(|table| table.metadata.file_size).sum();
        CachedTables { runs, overlapping, bytes }
    }
}

/// The tables of `run` that do not end before `key`.
fn from_key<'a>(run: &'a [Arc<CachedTable>], key: &[u8]) -> &'a [Arc<CachedTable>] {
    &run[run.partition_point(|table| **table.keys.max() < *key)..]
}

/// What a tree has in memory. It is valid for every moment that begins while it is the tree's latest.
#[derive(Clone)]
pub(super) struct Resident {
    /// The active one, and then the sealed ones from the newest on. The oldest may be in `tables` too.
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) tables: Arc<CachedTables>,
}

impl Resident {
    pub(super) fn sealed_count(&self) -> usize {
        self.memtables.len() - 1
    }

    /// The cell of `key` at a moment.
    pub(super) fn get(&self, key: &[u8], at: SeqNo) -> Result<Option<Slice>, Miss> {
        let cell = |entry: InternalValue| (!entry.is_tombstone()).then_some(entry.value);
        if let Some(entry) = self.memtables.iter().find_map(|memtable| memtable.get(key, at)) {
            return Ok(cell(entry));
        }
        let hash = standard_bloom::Builder::get_hash(key);
        for run in &self.tables.runs {
            let Some(table) = from_key(run, key).first().filter(|it| it.keys.contains_key(key)) else {
                continue;
            };
            if let Some(entry) = table.handle.as_ref().ok_or(Miss)?.get(key, at, hash).map_err(|_| Miss)? {
                return Ok(cell(entry));
            }
        }
        Ok(None)
    }

    /// The keys and cells in `range` at a moment. Nothing is valid after the first miss.
    pub(super) fn range<'a>(
        &'a self,
        range: Bounds<'_>,
        at: SeqNo,
    ) -> impl DoubleEndedIterator<Item = Result<(Slice, Slice), Miss>> + use<'a> {
        let keys = (range.0.map(Slice::from), range.1.map(Slice::from));
        // Errors must pass, or a miss would look like the end of a table.
        let is_visible = move |entry: &lsm_tree::Result<InternalValue>| {
            !entry.as_ref().is_ok_and(|entry| entry.key.seqno >= at)
        };
        let mut sources: Vec<Entries<'a>> = Vec::with_capacity(self.memtables.len() + self.tables.runs.len());
        for run in &self.tables.runs {
            let rest = match range.0 {
                Bound::Included(key) | Bound::Excluded(key) => from_key(run, key),
                Bound::Unbounded => &run[..],
            };
            // The engine would never load a block of a table that begins at an excluded bound.
            let end = match range.1 {
                Bound::Included(key) => rest.partition_point(|table| **table.keys.min() <= *key),
                Bound::Excluded(key) => rest.partition_point(|table| **table.keys.min() < *key),
                Bound::Unbounded => rest.len(),
            };
            let tables = &rest[..end];
            if tables.iter().any(|table| table.handle.is_none()) {
                sources.push(Box::new(std::iter::once(Err(lsm_tree::Error::Unrecoverable))));
            } else if let [table] = tables {
                // Without the adapters below, which are several times as large.
                if let Some(handle) = &table.handle {
                    sources.push(Box::new(handle.range(keys.clone()).filter(is_visible)));
                }
            } else if !tables.is_empty() {
                let (handles, keys) = (tables.iter().filter_map(|table| table.handle.as_ref()), keys.clone());
                sources.push(Box::new(handles.flat_map(move |it| it.range(keys.clone())).filter(is_visible)));
            }
        }
        // The versions of a key are sorted from the highest number down. The engine does not export their type.
        let version = |key: &Slice, number: SeqNo| {
            let mut version = InternalValue::new_tombstone(&[0u8][..], number).key;
            version.user_key = key.clone();
            version
        };
        let lower =
            keys.0.as_ref().map(|key| version(key, if is_included(range.0) { SeqNo::MAX } else { 0 }));
        let upper =
            keys.1.as_ref().map(|key| version(key, if is_included(range.1) { 0 } else { SeqNo::MAX }));
        for memtable in &self.memtables {
            let entries = memtable.items.range((lower.clone(), upper.clone()));
            let visible = entries.filter(move |entry| entry.key().seqno < at);
            sources.push(Box::new(
                visible.map(|entry| {
                    Ok(InternalValue { key: entry.key().clone(), value: entry.value().clone() })
                }),
            ));
        }
        MvccStream::new(Merger::new(sources)).filter_map(|entry| match entry {
            Ok(entry) if entry.is_tombstone() => None,
            Ok(entry) => Some(Ok((entry.key.user_key, entry.value))),
            Err(_) => Some(Err(Miss)),
        })
    }
}

fn is_included(bound: Bound<&[u8]>) -> bool {
    matches!(bound, Bound::Included(_))
}
