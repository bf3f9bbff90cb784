//! Reads pages and blocks from packs with few requests, and checks each against its digest.
//!
//! A caller that knows many blocks in advance gets neighbours in one request. One that walks an archive reads through
//! aligned windows. A window is fetched at most once, so that no order of reads multiplies the traffic.

use crate::format::{BLOCK_BYTES, Blob, Block, Item, PackId, Page, Run, decode, digest_of};
use crate::repository::Repository;
use crate::{ArchiveError, Result};
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::OnceCell;

const WINDOW_BYTES: u64 = 1 << 20;
const WINDOWS_CACHED: usize = 32;
/// Beyond this many, a window may be fetched again.
const WINDOWS_REMEMBERED: usize = 1 << 18;
/// Blocks are read in one request if at most this many bytes lie between them.
const GAP_BYTES_MAX: u64 = 64 << 10;
const REQUESTS_AT_ONCE: usize = 16;

type WindowId = (PackId, u64);
type Window = Arc<OnceCell<Bytes>>;

#[derive(Default)]
struct Windows {
    /// The most recently used is last.
    cached: VecDeque<(WindowId, Window)>,
    fetched: BTreeSet<WindowId>,
}

impl Windows {
    /// `None` if the window has been evicted.
    fn get(&mut self, id: WindowId) -> Option<Window> {
        if self.fetched.len() >= WINDOWS_REMEMBERED {
            self.fetched.clear();
        }
        let window = match self.cached.iter().position(|(other, _)| *other == id) {
            Some(at) => self.cached.remove(at)?.1,
            None => self.fetched.insert(id).then(Window::default)?,
        };
        if self.cached.len() == WINDOWS_CACHED {
            self.cached.pop_front();
        }
        self.cached.push_back((id, window.clone()));
        Some(window)
    }
}

/// Whether a read also fetches the blobs around its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fetch {
    Exact,
    Window,
}

/// Neighbouring blocks of a pack, by their positions in the caller's list.
struct Span {
    pack: PackId,
    range: Range<u64>,
    members: Vec<usize>,
}

fn spans(blocks: &[Block]) -> Vec<Span> {
    let (mut order, mut spans) = ((0..blocks.len()).collect::<Vec<_>>(), Vec::<Span>::new());
    order.sort_by_key(|at| (blocks[*at].blob.pack, blocks[*at].blob.offset));
    for at in order {
        let (pack, range) = (blocks[at].blob.pack, blocks[at].blob.range());
        match spans
            .last_mut()
            .filter(|last| last.pack == pack && range.start <= last.range.end + GAP_BYTES_MAX)
        {
            Some(last) => {
                last.range.end = last.range.end.max(range.end);
                last.members.push(at);
            }
            None => spans.push(Span { pack, range, members: vec![at] }),
        }
    }
    spans
}

/// As much of a blob as lies in `bytes`, which begin at `start` in its pack.
fn part_of(blob: Blob, start: u64, bytes: &[u8]) -> &[u8] {
    let at = |offset: u64| offset.saturating_sub(start).min(bytes.len() as u64) as usize;
    &bytes[at(blob.range().start)..at(blob.range().end)]
}

/// Fails unless the runs ascend and lie within their block.
pub(crate) fn check_runs(runs: &[Run]) -> Result<()> {
    let end = runs
        .iter()
        .try_fold(0, |end, (at, data)| (u64::from(*at) >= end).then_some(u64::from(*at) + data.len() as u64));
    let invalid = || ArchiveError::Damaged("a block has invalid offsets".to_owned());
    end.filter(|end| *end <= BLOCK_BYTES).map(drop).ok_or_else(invalid)
}

pub(crate) struct PackReader {
    pub(crate) repository: Repository,
    windows: Mutex<Windows>,
}

impl PackReader {
    pub(crate) fn new(repository: &Repository) -> PackReader {
        PackReader { repository: repository.clone(), windows: Mutex::default() }
    }

    pub(crate) async fn page<T: Item>(&self, page: &Page, fetch: Fetch) -> Result<Vec<T>> {
        let open = |sealed: &[u8]| {
            let plain = self.repository.open_blob(page.blob, sealed)?;
            let items = decode::<Vec<T>>(&plain).ok();
            let items = items.filter(|items| T::digest(items, &plain) == Ok(page.digest));
            items.ok_or_else(|| {
                self.repository.damaged_pack(page.blob.pack, "has a page that does not match its digest")
            })
        };
        self.read(page.blob, fetch, open).await
    }

    pub(crate) async fn block(&self, block: Block, fetch: Fetch) -> Result<Vec<Run>> {
        self.read(block.blob, fetch, |sealed| self.open_block(block, sealed)).await
    }

    fn open_block(&self, block: Block, sealed: &[u8]) -> Result<Vec<Run>> {
        let plain = self.repository.open_blob(block.blob, sealed)?;
        if digest_of(&plain) != block.digest {
            return Err(self
                .repository
                .damaged_pack(block.blob.pack, "has a block that does not match its digest"));
        }
        let runs: Vec<Run> = decode(&plain)?;
        check_runs(&runs).map(|()| runs)
    }

    async fn read<T>(&self, blob: Blob, fetch: Fetch, open: impl Fn(&[u8]) -> Result<T>) -> Result<T> {
        // What is damaged in a window is read again, since the object may have been repaired.
        if fetch == Fetch::Window
            && let Some(sealed) = self.through_windows(blob).await?
            && let Ok(value) = open(&sealed)
        {
            return Ok(value);
        }
        open(&self.repository.read_pack(blob.pack, blob.range()).await?)
    }

    #[env::boxed]
    async fn through_windows(&self, blob: Blob) -> Result<Option<Vec<u8>>> {
        let mut sealed = Vec::new();
        for index in blob.range().start / WINDOW_BYTES..blob.range().end.div_ceil(WINDOW_BYTES) {
            let Some(window) = self.windows.lock().get((blob.pack, index)) else { return Ok(None) };
            let start = index * WINDOW_BYTES;
            let read = || self.repository.read_pack(blob.pack, start..start + WINDOW_BYTES);
            sealed.extend_from_slice(part_of(blob, start, window.get_or_try_init(read).await?));
        }
        Ok(Some(sealed))
    }

    /// Passes the position of each block to `receive`, with its runs or its damage.
    pub(crate) async fn blocks(
        &self,
        blocks: &[Block],
        mut receive: impl FnMut(usize, Result<Vec<Run>>),
    ) -> Result<()> {
        let spans = spans(blocks);
        // The first request goes alone, so that a failing store gets no others.
        let (first, rest) = spans.split_at(spans.len().min(1));
        for spans in [first, rest] {
            let reads: Vec<_> = spans.iter().map(|span| self.read_span(span)).collect();
            let mut reads = futures_util::stream::iter(reads).buffered(REQUESTS_AT_ONCE);
            while let Some((span, read)) = reads.next().await {
                for &at in &span.members {
                    let runs = match &read {
                        Ok(bytes) => {
                            self.open_block(blocks[at], part_of(blocks[at].blob, span.range.start, bytes))
                        }
                        Err(damage @ ArchiveError::Damaged(_)) => Err(damage.clone()),
                        Err(error) => return Err(error.clone()),
                    };
                    receive(at, runs);
                    tokio::task::yield_now().await;
                }
            }
        }
        Ok(())
    }

    async fn read_span<'a>(&self, span: &'a Span) -> (&'a Span, Result<Bytes>) {
        (span, self.repository.read_pack(span.pack, span.range.clone()).await)
    }
}
