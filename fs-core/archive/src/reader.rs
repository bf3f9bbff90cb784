//! Reads ranges of archived files, for a filesystem that is served while it is restored.

use crate::format::{
    BLOCK_BYTES, BLOCK_PAGE_BITS, Block, Digest, INODE_PAGE_BITS, Item, Node, Page, Run, Table, decode,
    page_at,
};
use crate::packs::{Fetch, PackReader};
use crate::record::{Record, Restore};
use crate::repository::Repository;
use crate::{ArchiveError, Result};
use bytes::Bytes;
use frontend::{ArchiveReader, ArchivedRuns, ArrivalError};
use futures_util::future::{BoxFuture, try_join_all};
use namespace::arrival::Archived;
use objects::Stores;
use quick_cache::UnitWeighter;
use quick_cache::sync::Cache;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use tokio::sync::OnceCell;
use types::ByteRange;

/// Pages of each kind, and blocks, in memory.
const PAGES_CACHED: usize = 512;
const BLOCKS_CACHED: usize = 128;

/// The lists in some blobs, by the digest that each was checked against. Concurrent reads of a blob share one
/// request. It hashes deterministically, so that a simulation replays.
struct Blobs<T>(Cache<Digest, Arc<Vec<T>>, UnitWeighter, BuildHasherDefault<DefaultHasher>>);

impl<T> Blobs<T> {
    fn new(items: usize) -> Blobs<T> {
        Blobs(Cache::with(items, items as u64, UnitWeighter, Default::default(), Default::default()))
    }
}

impl<T: Item> Blobs<T> {
    async fn page(&self, packs: &PackReader, page: &Page) -> Result<Arc<Vec<T>>> {
        self.0
            .get_or_insert_async(&page.digest, async { packs.page(page, Fetch::Window).await.map(Arc::new) })
            .await
    }
}

struct Source {
    packs: PackReader,
    table: Table,
}

struct Reader {
    restore: Restore,
    source: OnceCell<Source>,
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
    Some(Arc::new(Reader { restore, source: OnceCell::new(), nodes, blocks, runs }))
}

/// The data of the block `index` that lie in `range`. They are copied, so that a few bytes keep no block in memory.
fn clip(index: u64, runs: &[Run], range: ByteRange) -> ArchivedRuns {
    let clip = |(at, data): &Run| {
        let start = index * BLOCK_BYTES + u64::from(*at);
        let (from, to) = (start.max(range.offset), (start + data.len() as u64).min(range.end));
        (from < to)
            .then(|| (from, Bytes::copy_from_slice(&data[(from - start) as usize..(to - start) as usize])))
    };
    runs.iter().filter_map(clip).collect()
}

impl Reader {
    async fn source(&self, stores: &Stores) -> Result<&Source> {
        let open = || async {
            let repository = Repository::open(stores, &self.restore.place)?;
            let table = repository.table(self.restore.summary.upload).await?;
            Ok(Source { packs: PackReader::new(&repository), table })
        };
        self.source.get_or_try_init(open).await
    }

    /// `None` for a hole.
    async fn find_block(&self, source: &Source, ino: u64, index: u64) -> Result<Option<Block>> {
        let missing = || ArchiveError::Damaged("an inode is missing".to_owned());
        let page = page_at(&source.table.pages, ino >> INODE_PAGE_BITS).ok_or_else(missing)?;
        let nodes = self.nodes.page(&source.packs, page).await?;
        let node = nodes.iter().find(|node| node.stamp.ino == ino).ok_or_else(missing)?;
        let find = |blocks: &[Block]| blocks.iter().find(|block| block.index == index).copied();
        Ok(match page_at(&node.blocks.pages, index >> BLOCK_PAGE_BITS) {
            Some(page) => find(&self.blocks.page(&source.packs, page).await?),
            None => find(&node.blocks.rest),
        })
    }

    /// The data of a block that lie in `range`.
    async fn read_block(
        &self,
        source: &Source,
        ino: u64,
        index: u64,
        range: ByteRange,
    ) -> Result<ArchivedRuns> {
        let Some(block) = self.find_block(source, ino, index).await? else { return Ok(Vec::new()) };
        let read = async { source.packs.block(block, Fetch::Exact).await.map(Arc::new) };
        Ok(clip(index, &self.runs.0.get_or_insert_async(&block.digest, read).await?, range))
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
            let source = self.source(stores).await?;
            let indexes = range.offset / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
            let reads: Vec<_> = indexes.map(|index| self.read_block(source, origin, index, range)).collect();
            Ok(try_join_all(reads).await?.concat())
        })
    }

    fn read_parts<'a>(
        &'a self,
        stores: &'a Stores,
        parts: &'a [Archived],
    ) -> BoxFuture<'a, Result<Vec<Result<ArchivedRuns, ArrivalError>>, ArrivalError>> {
        Box::pin(async move {
            let source = self.source(stores).await?;
            let (mut results, mut blocks, mut positions) =
                (vec![Ok(Vec::new()); parts.len()], Vec::new(), Vec::new());
            for (at, part) in parts.iter().enumerate() {
                let index = part.range.offset / BLOCK_BYTES;
                assert!(part.range.end.div_ceil(BLOCK_BYTES) <= index + 1, "a part lies within one block");
                match self.find_block(source, part.origin, index).await {
                    Ok(None) => {}
                    Ok(Some(block)) => {
                        blocks.push(block);
                        positions.push(at);
                    }
                    Err(ArchiveError::Damaged(why)) => results[at] = Err(ArrivalError::Damaged(why)),
                    Err(error) => return Err(error.into()),
                }
            }
            let receive = |block: usize, runs: Result<Vec<Run>>| {
                let at = positions[block];
                results[at] =
                    runs.map(|runs| clip(blocks[block].index, &runs, parts[at].range)).map_err(Into::into);
            };
            source.packs.blocks(&blocks, receive).await?;
            Ok(results)
        })
    }
}

impl From<ArchiveError> for ArrivalError {
    fn from(error: ArchiveError) -> ArrivalError {
        match error {
            ArchiveError::Damaged(why) => ArrivalError::Damaged(why),
            ArchiveError::Store(error) => ArrivalError::Unavailable(error.to_string()),
            error => ArrivalError::Unavailable(error.to_string()),
        }
    }
}
