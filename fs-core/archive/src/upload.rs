//! Uploads a snapshot, beside the table of the previous upload.
//!
//! While the cluster has the snapshot of that upload, the diff names the pages of inodes and the blocks to read.
//! Otherwise all inodes are compared by digest, and a changed file is read whole. Either way only the pages and blocks
//! whose digests differ are written.
//!
//! An unreadable block is marked as such, and every later upload reads its file again.

use crate::format::{
    Attribute, AttributeKind, BLOCK_BYTES, BLOCK_PAGE_BITS, Block, Digest, Entry, INODE_PAGE_BITS, Item,
    List, Node, Page, Rank, Run, Stamp, Summary, Table, UNREAD, digest_of, encode, page_at,
};
use crate::packs::{Fetch, PackReader};
use crate::repository::{Content, PackWriter, Repository};
use crate::{ArchiveError, Progress, Result, damage};
use bytes::Bytes;
use frontend::Frontend;
use namespace::replica::Change;
use namespace::replica::diff::{Cursor, Pass, Span};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::limits::INLINE_FILE_BYTES_MAX;
use types::{ByteRange, Cookie, Cred, Feature, FileId, FileKind, FsError, FsId, InodeId};
use vfs::{Ctx, SeekWhat, Vfs};

/// A list up to this long stays in its node.
const INLINE_BYTES: usize = 1024;
const ENTRIES_PER_PAGE: u32 = 1024;
/// Above the index of every block.
const BLOCKS_END: u64 = u64::MAX / BLOCK_BYTES;
/// The unreadable files that are named.
const NAMES_MAX: usize = 10;
/// How often an upload repeats a failed read before it marks blocks as unreadable, and the pause before each.
const RETRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

struct Upload<'a> {
    files: &'a Frontend,
    ctx: Ctx,
    snapshot: FsId,
    /// From the snapshot of the previous upload to this one.
    span: Option<Span>,
    earlier: PackReader,
    packs: PackWriter<'a>,
    progress: &'a Progress,
    unreadable: Vec<(FileId, String)>,
    retries: u32,
}

/// `base` is the table of an earlier snapshot of the same filesystem, or empty. With `since` it is whole, and
/// that of the older snapshot.
pub(crate) async fn upload(
    files: &Frontend,
    (snapshot, summary, rank): (FsId, Summary, Rank),
    (repository, base): (&Repository, &Table),
    since: Option<(Span, &Summary)>,
    progress: &Progress,
) -> Result<Summary> {
    let (ctx, packs) = (Ctx::new(Cred::root()), PackWriter::new(repository, summary.upload));
    let system = match files.system(&ctx, vfs::System { fs: snapshot }).await {
        Err(FsError::ReadOnly) => None,
        found => Some(found?.dir.ino.0),
    };
    let (span, earlier) = (since.map(|(span, _)| span), PackReader::new(repository));
    let mut upload =
        Upload { files, ctx, snapshot, span, earlier, packs, progress, unreadable: Vec::new(), retries: 0 };
    let pages = match since {
        Some((span, previous)) => upload.changed_pages(span, previous, base).await?,
        None => upload.all_pages(base).await?,
    };
    *progress.unreadable.lock() = upload.unreadable.into_iter().map(|(_, path)| path).collect();
    let (files, bytes) = progress.read();
    upload.packs.finish(&Table { system, pages }, Summary { files, bytes, ..summary }, rank).await
}

impl Upload<'_> {
    async fn all_pages(&mut self, base: &Table) -> Result<Vec<Page>> {
        let (snapshots, mut pages, mut stamps) = (self.files.snapshots(), Vec::new(), Vec::<Stamp>::new());
        for slot in snapshots.snapshot_slots().await? {
            let (mut position, last) =
                (Some(InodeId::new(slot, 0)), InodeId::new(slot, (1 << InodeId::SEQUENCE_BITS) - 1));
            while let Some(ino) = position {
                let (found, next) =
                    snapshots.snapshot_inodes(FileId { fs: self.snapshot, ino }, last).await?;
                for (attr, extents) in found {
                    if stamps.last().is_some_and(|last| (last.ino ^ attr.file.ino.0) >> INODE_PAGE_BITS != 0)
                    {
                        pages.extend(self.inodes(std::mem::take(&mut stamps), base).await?);
                    }
                    stamps.push(Stamp::of(&attr, extents));
                }
                position = next;
                tokio::task::yield_now().await;
            }
        }
        pages.extend(self.inodes(stamps, base).await?);
        Ok(pages)
    }

    async fn changed_pages(&mut self, span: Span, previous: &Summary, base: &Table) -> Result<Vec<Page>> {
        let (snapshots, mut keys) = (self.files.snapshots(), BTreeSet::new());
        keys.extend(base.pages.iter().filter(|page| page.packs.contains(&UNREAD)).map(|page| page.key));
        for slot in snapshots.changed_slots(span).await? {
            let mut cursors =
                vec![Cursor::of_slot(Pass::Removals, slot), Cursor::of_slot(Pass::Additions, slot)];
            while let Some(cursor) = cursors.pop() {
                let page = snapshots.changes(span, &cursor).await?;
                let inodes =
                    page.records.iter().map(Change::ino).chain(page.data.iter().map(|(ino, _)| *ino));
                keys.extend(inodes.map(|ino| namespace::whole_of(ino).0 >> INODE_PAGE_BITS));
                cursors.extend(page.next);
            }
        }
        let mut pages: Vec<Page> =
            base.pages.iter().filter(|page| !keys.contains(&page.key)).cloned().collect();
        let (mut files, mut bytes) = (previous.files, previous.bytes);
        for key in keys {
            for stamp in self.stamps(FsId::snapshot(span.old.unwrap_or_default()), key).await? {
                (files, bytes) = (files.saturating_sub(1), bytes.saturating_sub(stamp.used));
            }
            let stamps = self.stamps(self.snapshot, key).await?;
            pages.extend(self.inodes(stamps, base).await?);
        }
        // What is left is in the pages that stay.
        self.progress.files.fetch_add(files, Ordering::Relaxed);
        self.progress.bytes.fetch_add(bytes, Ordering::Relaxed);
        pages.sort_unstable_by_key(|page| page.key);
        Ok(pages)
    }

    /// The inodes of one page in a snapshot.
    async fn stamps(&self, fs: FsId, key: u64) -> Result<Vec<Stamp>> {
        let ino = InodeId(key << INODE_PAGE_BITS);
        let last = InodeId(ino.0 | ((1 << INODE_PAGE_BITS) - 1));
        let (found, next) = self.files.snapshots().snapshot_inodes(FileId { fs, ino }, last).await?;
        assert!(next.is_none(), "one step reads more inodes than a page has");
        Ok(found.iter().map(|(attr, extents)| Stamp::of(attr, *extents)).collect())
    }

    /// The items of a page of the previous upload. If it is cold, what it lists is uploaded again.
    async fn earlier_items<T: Item>(&self, page: &Page) -> Result<Vec<T>> {
        match self.earlier.page(page, Fetch::Exact).await {
            // Its neighbours are used without being read, so the upload must begin again without them.
            Err(error @ ArchiveError::Damaged(_)) if damage::can_record(self.files) => Err(error),
            Err(error) if error.is_of_object() => {
                tracing::warn!(%error, "a part of the previous upload is unreadable; uploading it again");
                Ok(Vec::new())
            }
            items => items,
        }
    }

    /// The page of these inodes, which have the same key.
    async fn inodes(&mut self, stamps: Vec<Stamp>, base: &Table) -> Result<Option<Page>> {
        let Some(key) = stamps.first().map(|first| first.ino >> INODE_PAGE_BITS) else { return Ok(None) };
        let digest = digest_of(&encode(&stamps)?);
        let earlier: Vec<Node> = match page_at(&base.pages, key) {
            Some(page) if page.digest == digest && !page.packs.contains(&UNREAD) => {
                stamps.iter().for_each(|stamp| self.progress.add(stamp.used));
                return Ok(Some(page.clone()));
            }
            Some(page) => self.earlier_items(page).await?,
            None => Vec::new(),
        };
        let mut nodes = Vec::with_capacity(stamps.len());
        for stamp in stamps {
            let used = stamp.used;
            nodes.push(match earlier.iter().find(|old| old.stamp.ino == stamp.ino) {
                Some(old) if old.stamp == stamp && is_whole(old) => old.clone(),
                old => self.node(stamp, old).await?,
            });
            self.progress.add(used);
        }
        self.write_page(key, digest, &nodes).await.map(Some)
    }

    async fn write_page<T: Item>(&mut self, key: u64, digest: Digest, items: &[T]) -> Result<Page> {
        let blob = self.packs.add(Content::Metadata, &encode(&items)?).await?;
        let packs: BTreeSet<_> = items.iter().flat_map(Item::packs).chain([blob.pack]).collect();
        Ok(Page { key, digest, blob, packs: packs.into_iter().collect() })
    }

    /// Appends `items` to a list: as the page `key`, or inline if they are few and the whole list.
    async fn append<T: Item>(
        &mut self,
        list: &mut List<T>,
        (key, items, is_last): (u64, Vec<T>, bool),
        old: Option<&List<T>>,
    ) -> Result<()> {
        let bytes = encode(&items)?;
        if items.is_empty() {
            return Ok(());
        }
        if is_last && list.pages.is_empty() && bytes.len() <= INLINE_BYTES {
            list.rest = items;
            return Ok(());
        }
        let digest = digest_of(&bytes);
        let page = match old.and_then(|old| page_at(&old.pages, key)) {
            Some(page) if page.digest == digest => page.clone(),
            _ => self.write_page(key, digest, &items).await?,
        };
        list.pages.push(page);
        Ok(())
    }

    async fn node(&mut self, stamp: Stamp, old: Option<&Node>) -> Result<Node> {
        let (files, ctx) = (self.files, &self.ctx.clone());
        let file = FileId { fs: self.snapshot, ino: InodeId(stamp.ino) };
        let system = files.getsystem(ctx, vfs::GetSystem { file }).await?;
        let mut values = Vec::new();
        for (name, vfs::SystemValue { value, fresh }) in system.values {
            let kind = if fresh { AttributeKind::System } else { AttributeKind::Outdated };
            values.push(Attribute { kind, name: Bytes::copy_from_slice(name.as_bytes()), value });
        }
        let mut attributes = List::default();
        for name in files.listxattr(ctx, vfs::ListXattr { file }).await?.names {
            let value = files.getxattr(ctx, vfs::GetXattr { file, name: name.clone() }).await?.value;
            let name = Bytes::copy_from_slice(name.as_bytes());
            values.push(Attribute { kind: AttributeKind::Extended, name, value });
        }
        self.append(&mut attributes, (0, values, true), old.map(|old| &old.attributes)).await?;
        let streams = files.list_streams(ctx, vfs::ListStreams { file, only: None }).await?;
        let mut node = Node {
            retention: system.retention,
            guard: system.guard,
            target: Bytes::new(),
            attributes,
            streams: streams.iter().map(|stream| entry(&stream.name, stream.attr.file)).collect(),
            entries: List::default(),
            blocks: List::default(),
            stamp,
        };
        match (node.stamp.kind, old) {
            (FileKind::Symlink, _) => node.target = files.readlink(ctx, vfs::ReadLink { file }).await?.target,
            (FileKind::Directory, _) => {
                node.entries = self.entries(file, old.map(|old| &old.entries)).await?
            }
            (FileKind::File, Some(old)) if old.stamp.has_data_of(&node.stamp) && is_whole(old) => {
                node.blocks = old.blocks.clone();
            }
            (FileKind::File, _) => {
                let changed = self.changed_blocks(&node.stamp, old).await?;
                node.blocks = self.blocks(file, &changed, old.map(|old| &old.blocks)).await?;
            }
            _ => {}
        }
        Ok(node)
    }

    /// A page ends at an entry that its cookie selects, so a new name changes only its own page.
    async fn entries(&mut self, dir: FileId, old: Option<&List<Entry>>) -> Result<List<Entry>> {
        let (mut list, mut key, mut items, mut after) = (List::default(), 0, Vec::new(), Cookie::START);
        loop {
            let request = vfs::ReadDir { dir, after, limit: ENTRIES_PER_PAGE, attrs: false };
            let found = self.files.readdir(&self.ctx, request).await?;
            for it in found.entries {
                after = it.cookie;
                items.push(entry(&it.name, it.file));
                if after.0.is_multiple_of(256) || items.len() >= 4 * ENTRIES_PER_PAGE as usize {
                    self.append(&mut list, (key, std::mem::take(&mut items), false), old).await?;
                    key = after.0;
                }
            }
            if found.end {
                self.append(&mut list, (key, items, true), old).await?;
                return Ok(list);
            }
        }
    }

    /// The indexes of the blocks that may differ from those of `old`, as ascending ranges.
    async fn changed_blocks(&self, new: &Stamp, old: Option<&Node>) -> Result<Vec<Range<u64>>> {
        let (Some(span), Some(old)) =
            (self.span, old.filter(|old| old.stamp.kind == new.kind && is_whole(old)))
        else {
            return Ok(Vec::from_iter(Some(0..BLOCKS_END)));
        };
        let (snapshots, ino, mut all) = (self.files.snapshots(), InodeId(new.ino), Vec::<Range<u64>>::new());
        let mut add = |offset: u64, end: u64| {
            let range = offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
            match all.last_mut().filter(|last| (last.start..=last.end).contains(&range.start)) {
                Some(last) => last.end = last.end.max(range.end),
                None => all.push(range),
            }
        };
        // A small file's content is in its inode.
        if old.stamp.used.min(new.used) <= INLINE_FILE_BYTES_MAX as u64 {
            add(0, 1);
        }
        let was =
            snapshots.end_of_data(FileId { fs: FsId::snapshot(span.old.unwrap_or_default()), ino }).await?;
        let is = snapshots.end_of_data(FileId { fs: self.snapshot, ino }).await?;
        if was != is {
            add(was.min(is), was.max(is));
        }
        let mut cursors =
            vec![Cursor::of_extents(Pass::Removals, ino), Cursor::of_extents(Pass::Additions, ino)];
        while let Some(cursor) = cursors.pop() {
            let page = snapshots.changes(span, &cursor).await?;
            for change in page.records {
                if let Change::Hole { range, .. } = change {
                    add(range.offset, range.end);
                }
            }
            page.data.iter().for_each(|(_, range)| add(range.offset, range.end));
            cursors.extend(page.next);
        }
        all.sort_unstable_by_key(|range| range.start);
        all.dedup_by(|next, last| {
            let meets = next.start <= last.end;
            last.end = if meets { last.end.max(next.end) } else { last.end };
            meets
        });
        Ok(all)
    }

    /// Names a file that the upload goes on without. Fails if it is better to repeat the upload.
    async fn note_unreadable(&mut self, file: FileId, index: u64) -> Result<()> {
        let block = ByteRange::new(index * BLOCK_BYTES, BLOCK_BYTES);
        // During an outage of the block's store, each further read would wait in vain.
        let may_skip = self.files.supports(Feature::MissingBlocks)
            && !self.files.snapshots().awaits_store(file, block).await?;
        let is_new = self.unreadable.last().is_none_or(|(last, _)| *last != file);
        if !may_skip || (is_new && self.unreadable.len() < NAMES_MAX) {
            let path = frontend::activity::path_of(self.files, file).await;
            let path = path.unwrap_or_else(|| format!("inode {}", file.ino.0));
            if !may_skip {
                return Err(ArchiveError::Conflict(format!("cannot read {path:?}: {}", FsError::Io)));
            }
            tracing::warn!(path, "a file cannot be read, and is archived in part");
            self.unreadable.push((file, path));
        }
        Ok(())
    }

    /// Reads the blocks in the `changed` ranges, and takes the others from `old`.
    async fn blocks(
        &mut self,
        file: FileId,
        changed: &[Range<u64>],
        old: Option<&List<Block>>,
    ) -> Result<List<Block>> {
        let mut reader = BlockReader { files: self.files, ctx: self.ctx.clone(), file, data: 0..0, end: 0 };
        let mut list = List::default();
        let mut next = reader.seek(0, SeekWhat::Data).await?;
        while let Some(key) = next.map(|offset| (offset / BLOCK_BYTES) >> BLOCK_PAGE_BITS) {
            let page = key << BLOCK_PAGE_BITS..(key + 1) << BLOCK_PAGE_BITS;
            next = reader.seek(page.end * BLOCK_BYTES, SeekWhat::Data).await?;
            let [first, end] = [
                changed.partition_point(|it| it.end <= page.start),
                changed.partition_point(|it| it.start < page.end),
            ];
            let mut wanted = &changed[first..end];
            let earlier: Vec<Block> = match old.and_then(|old| page_at(&old.pages, key)) {
                Some(same) if wanted.is_empty() => {
                    list.pages.push(same.clone());
                    continue;
                }
                Some(other) => self.earlier_items(other).await?,
                None => old.map(|old| old.rest.clone()).unwrap_or_default(),
            };
            // The page is new, or cold.
            if earlier.is_empty() {
                wanted = std::slice::from_ref(&page);
            }
            let mut items = earlier.clone();
            items.retain(|block| {
                page.contains(&block.index) && !wanted.iter().any(|it| it.contains(&block.index))
            });
            for range in wanted {
                reader
                    .select(range.start.max(page.start) * BLOCK_BYTES..range.end.min(page.end) * BLOCK_BYTES);
                while let Some((index, runs)) = reader.next().await? {
                    let Some(runs) = runs else {
                        if self.retries < RETRIES {
                            self.retries += 1;
                            tokio::time::sleep(RETRY_PAUSE).await;
                            reader.restart_at(index);
                        } else {
                            self.note_unreadable(file, index).await?;
                            items.push(Block::unread(index));
                            reader.restart_at(index + 1);
                        }
                        continue;
                    };
                    let plain = encode(&runs)?;
                    let digest = digest_of(&plain);
                    let blob = match earlier.iter().find(|block| block.digest == digest) {
                        Some(block) => block.blob,
                        None => self.packs.add(Content::Data, &plain).await?,
                    };
                    items.push(Block { index, digest, blob });
                    tokio::task::yield_now().await;
                }
            }
            items.sort_unstable_by_key(|block| block.index);
            self.append(&mut list, (key, items, next.is_none()), old).await?;
        }
        Ok(list)
    }
}

fn is_whole(node: &Node) -> bool {
    !node.packs().contains(&UNREAD)
}

fn entry(name: &types::Name, file: FileId) -> Entry {
    Entry { name: Bytes::copy_from_slice(name.as_bytes()), ino: file.ino.0 }
}

/// Reads a file block by block, without its holes.
struct BlockReader<'a> {
    files: &'a dyn Vfs,
    ctx: Ctx,
    file: FileId,
    /// The unread part of the current run of data.
    data: Range<u64>,
    /// Where to stop.
    end: u64,
}

impl BlockReader<'_> {
    /// Goes on with a later range of whole blocks.
    fn select(&mut self, range: Range<u64>) {
        self.data = self.data.start.max(range.start)..self.data.end.max(range.start);
        self.end = range.end;
    }

    async fn seek(&self, offset: u64, what: SeekWhat) -> Result<Option<u64>> {
        match self.files.seek(&self.ctx, vfs::Seek { file: self.file, offset, what }).await {
            Err(FsError::NothingThere) => Ok(None),
            found => Ok(Some(found?.offset)),
        }
    }

    fn restart_at(&mut self, index: u64) {
        self.data = index * BLOCK_BYTES..index * BLOCK_BYTES;
    }

    /// The next block's index, and its runs. If it is unreadable, it has none, and [`Self::restart_at`] must follow.
    async fn next(&mut self) -> Result<Option<(u64, Option<Vec<Run>>)>> {
        let (mut index, mut runs) = (None, Vec::new());
        loop {
            if self.data.is_empty() {
                let Some(start) = self.seek(self.data.end, SeekWhat::Data).await? else { break };
                self.data = start..self.seek(start, SeekWhat::Hole).await?.ok_or(FsError::Io)?;
            }
            let offset = self.data.start;
            if offset >= self.end || *index.get_or_insert(offset / BLOCK_BYTES) != offset / BLOCK_BYTES {
                break;
            }
            let within = offset % BLOCK_BYTES;
            let length = (self.data.end - offset).min(BLOCK_BYTES - within) as u32;
            let request = vfs::Read { file: self.file, open: None, offset, length };
            let data = match self.files.read(&self.ctx, request).await {
                Err(FsError::Io) => return Ok(Some((offset / BLOCK_BYTES, None))),
                read => read?.data,
            };
            if length == 0 || data.len() != length as usize {
                return Err(FsError::Io.into());
            }
            self.data.start += u64::from(length);
            runs.push((within as u32, data));
        }
        Ok(index.map(|index| (index, Some(runs))))
    }
}
