//! Reads ranges of archived files, for a filesystem that is served while it is restored.

use crate::format::{
    BLOCK_BYTES, BLOCK_PAGE_BITS, Blob, Block, INODE_PAGE_BITS, Node, Run, Table, decode, page_at,
};
use crate::record::{Record, Restore};
use crate::repository::Repository;
use crate::{ArchiveError, Result};
use frontend::{ArchiveReader, ArchivedRuns, ArrivalError};
use futures_util::future::{BoxFuture, try_join_all};
use objects::Stores;
use quick_cache::UnitWeighter;
use quick_cache::sync::Cache;
use serde::de::DeserializeOwned;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use tokio::sync::OnceCell;
use types::ByteRange;

/// Pages of each kind, and blocks, in memory.
const PAGES_CACHED: usize = 512;
const BLOCKS_CACHED: usize = 128;

/// The lists in some blobs. It hashes deterministically, so that a simulation replays.
struct Blobs<T>(Cache<Blob, Arc<Vec<T>>, UnitWeighter, BuildHasherDefault<DefaultHasher>>);

impl<T: DeserializeOwned> Blobs<T> {
    fn new(items: usize) -> Blobs<T> {
        Blobs(Cache::with(items, items as u64, UnitWeighter, Default::default(), Default::default()))
    }

    /// Concurrent reads of a blob share one request.
    async fn read(&self, repository: &Repository, blob: Blob) -> Result<Arc<Vec<T>>> {
        self.0.get_or_insert_async(&blob, async { repository.read(blob).await.map(Arc::new) }).await
    }
}

struct Reader {
    restore: Restore,
    table: OnceCell<Table>,
    nodes: Blobs<Node>,
    blocks: Blobs<Block>,
    runs: Blobs<Run>,
}

/// The [`frontend::OpenArchive`] for a frontend's options.
#[must_use]
pub fn open_archive(record: &[u8]) -> Option<Arc<dyn ArchiveReader>> {
    let restore = decode::<Record>(record).ok()?.restore?;
    let (nodes, blocks, runs) =
        (Blobs::new(PAGES_CACHED), Blobs::new(PAGES_CACHED), Blobs::new(BLOCKS_CACHED));
    Some(Arc::new(Reader { restore, table: OnceCell::new(), nodes, blocks, runs }))
}

/// Fails unless the runs ascend and lie within their block.
pub(crate) fn check_runs(runs: &[Run]) -> Result<()> {
    let end = runs
        .iter()
        .try_fold(0, |end, (at, data)| (u64::from(*at) >= end).then_some(u64::from(*at) + data.len() as u64));
    let invalid = || ArchiveError::Damaged("a block has invalid offsets".to_owned());
    end.filter(|end| *end <= BLOCK_BYTES).map(drop).ok_or_else(invalid)
}

impl Reader {
    async fn read_range(&self, stores: &Stores, ino: u64, range: ByteRange) -> Result<ArchivedRuns> {
        // The store's credentials may have changed since the last read.
        let repository = &Repository::open(stores, &self.restore.place)?;
        let table = self.table.get_or_try_init(|| repository.table(self.restore.summary.upload)).await?;
        let missing = || ArchiveError::Damaged("an inode is missing".to_owned());
        let page = page_at(&table.pages, ino >> INODE_PAGE_BITS).ok_or_else(missing)?;
        let nodes = self.nodes.read(repository, page.blob).await?;
        let node = nodes.iter().find(|node| node.stamp.ino == ino).ok_or_else(missing)?;
        let indexes = range.offset / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        let reads: Vec<_> = indexes.map(|index| self.read_block(repository, node, index, range)).collect();
        Ok(try_join_all(reads).await?.concat())
    }

    /// The data of a block that lie in `range`.
    async fn read_block(
        &self,
        repository: &Repository,
        node: &Node,
        index: u64,
        range: ByteRange,
    ) -> Result<ArchivedRuns> {
        let find =
            |blocks: &[Block]| blocks.iter().find(|block| block.index == index).map(|block| block.blob);
        let blob = match page_at(&node.blocks.pages, index >> BLOCK_PAGE_BITS) {
            Some(page) => find(&self.blocks.read(repository, page.blob).await?),
            None => find(&node.blocks.rest),
        };
        let Some(blob) = blob else { return Ok(Vec::new()) };
        let runs = self.runs.read(repository, blob).await?;
        check_runs(&runs)?;
        let clip = |(at, data): &Run| {
            let start = index * BLOCK_BYTES + u64::from(*at);
            let (from, to) = (start.max(range.offset), (start + data.len() as u64).min(range.end));
            (from < to).then(|| (from, data.slice((from - start) as usize..(to - start) as usize)))
        };
        Ok(runs.iter().filter_map(clip).collect())
    }
}

impl ArchiveReader for Reader {
    fn read<'a>(
        &'a self,
        stores: &'a Stores,
        origin: u64,
        range: ByteRange,
    ) -> BoxFuture<'a, Result<ArchivedRuns, ArrivalError>> {
        Box::pin(async move {
            self.read_range(stores, origin, range).await.map_err(|error| match error {
                ArchiveError::Damaged(why) => ArrivalError::Damaged(why),
                ArchiveError::Store(error) => ArrivalError::Unavailable(error.to_string()),
                error => ArrivalError::Unavailable(error.to_string()),
            })
        })
    }
}
