//! Reading data.

use super::may_use::may_use;
use super::use_handle::check_locks;
use crate::inode::active::State;
use crate::metadata_read::Stop;
use crate::writeback::dirty::position;
use crate::writeback::flush::data_error;
use crate::{Frontend, StripeError, read_ahead};
use bytes::Bytes;
use env::AlignedBuf;
use env::aligned::joined;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use map::OrderedMap;
use namespace::queries::content::{Located, Place, locate};
use namespace::queries::inode;
use std::sync::atomic::Ordering;
use types::limits::IO_BYTES_MAX;
use types::{ByteRange, FileId, FsError, FsId};
use vfs::{Ctx, OpenAccess, Read, ReadReply};

/// Runs of one part of a read.
const RUNS_MAX: usize = 1024;
/// Runs of one read that are fetched at the same time.
const RUNS_AT_ONCE: usize = 32;
/// Attempts to locate and read a part whose stripe may have been freed.
const TRIES: usize = 4;

pub(crate) async fn read(fe: &Frontend, ctx: &Ctx, request: Read) -> Result<ReadReply, FsError> {
    let file = request.file;
    fe.maintenance().activity.reads.fetch_add(1, Ordering::Relaxed);
    may_use(fe, ctx, file, request.open, OpenAccess { read: true, write: false }).await?;
    let range = ByteRange::new(request.offset, u64::from(request.length).min(IO_BYTES_MAX as u64));
    check_locks(fe, file, request.open, range, false)?;
    if let Some(ahead) = fe.read_ahead.advance(fe, (file, request.open), range)
        && let Ok(looked) = Box::pin(look(fe, file, ahead)).await
    {
        looked.located.iter().for_each(|run| read_ahead::start(fe, run));
    }
    let reply = read_range(fe, file, range).await?;
    fe.write_back().count_relayed(&direct::metrics::OWNER_READ, reply.data.len());
    Ok(reply)
}

/// Reads without regard to permissions and locks.
pub(super) async fn read_range(fe: &Frontend, file: FileId, range: ByteRange) -> Result<ReadReply, FsError> {
    let (mut parts, mut at, mut size) = (Vec::new(), range.offset, 0);
    // An empty range still tells whether it is at the end.
    loop {
        let part = read_part(fe, file, ByteRange { offset: at, end: range.end }).await?;
        size = size.max(part.size);
        at += part.data.len() as u64;
        let done = part.data.is_empty() || at >= range.end.min(part.size);
        parts.push(part.data);
        if done {
            break;
        }
    }
    parts.retain(|part| !part.is_empty());
    let data = joined(parts);
    Ok(ReadReply { data, end: at >= size })
}

struct Part {
    data: Bytes,
    size: u64,
}

/// A snapshot of where a part of the file is stored.
pub(super) struct Looked {
    pub(super) size: u64,
    pub(super) range: ByteRange,
    pub(super) located: Vec<Located>,
    pub(super) over: Vec<(u64, Bytes)>,
}

pub(super) async fn look(fe: &Frontend, file: FileId, range: ByteRange) -> Result<Looked, Stop> {
    let look = |map: &dyn OrderedMap, waiting: u64| {
        let inode = inode::inode(map, file)?;
        let size = inode.size.max(waiting);
        let range = ByteRange { offset: range.offset, end: range.end.min(size).max(range.offset) };
        let (located, covered) = locate(map, file, &inode, range, RUNS_MAX)?;
        let range = ByteRange { end: range.end.min(covered), ..range };
        Ok(Looked { size, range, located, over: Vec::new() })
    };
    let Some(active) = fe.inodes.find(file) else { return fe.query(|map| look(map, 0)).await };
    let lay_over = |mut looked: Looked, state: &mut State| {
        looked.over.extend(state.in_flight.iter().flat_map(|dirty| dirty.within(looked.range)));
        looked.over.extend(state.dirty.within(looked.range));
        Ok(looked)
    };
    fe.query_with_dirty(&active, State::turn, |map, state| look(map, state.end()), lay_over).await
}

async fn read_part(fe: &Frontend, file: FileId, range: ByteRange) -> Result<Part, FsError> {
    let mut failed: Option<(StripeError, Vec<Located>)> = None;
    for _ in 0..TRIES {
        let looked = fe.unlocked(|| look(fe, file, range)).await?;
        let Looked { size, range, located, over } = looked;
        if range.is_empty() {
            return Ok(Part { data: Bytes::new(), size });
        }
        // A stripe freed since it was located can fail like one whose drives are offline.
        if let Some((error, before)) = failed.take()
            && !matches!(error, StripeError::Gone(_))
            && before == located
        {
            return Err(data_error(error));
        }
        match assemble(fe, file.fs, range, &located, over).await {
            Ok(data) => return Ok(Part { data, size }),
            Err(error) => failed = Some((error, located)),
        }
    }
    Err(failed.map_or(FsError::Io, |(error, _)| data_error(error)))
}

async fn assemble(
    fe: &Frontend,
    fs: FsId,
    range: ByteRange,
    located: &[Located],
    over: Vec<(u64, Bytes)>,
) -> Result<Bytes, StripeError> {
    let whole = |run: &Located| run.range == range && over.is_empty();
    if let [run] = located
        && whole(run)
        && let Some(data) = fetch(fe, fs, run).await?
    {
        return Ok(data);
    }
    let mut buffer = AlignedBuf::zeroed(position(range.len()));
    let mut lay = |offset: u64, data: &[u8]| {
        let at = position(offset - range.offset);
        buffer[at..at + data.len()].copy_from_slice(data);
    };
    let (mut runs, mut fetches) = (located.iter(), FuturesUnordered::new());
    loop {
        while fetches.len() < RUNS_AT_ONCE
            && let Some(run) = runs.next()
        {
            // What a client has just written must not depend on the object store.
            if !(matches!(run.place, Place::Archived(_) | Place::Missing) && covers(&over, run.range)) {
                fetches.push(async move { (run.range.offset, fetch(fe, fs, run).await) });
            }
        }
        let Some((offset, fetched)) = fetches.next().await else { break };
        if let Some(data) = fetched? {
            lay(offset, &data);
        }
    }
    for (offset, data) in over {
        lay(offset, &data);
    }
    Ok(buffer.freeze())
}

/// Whether dirty data cover all of `range`.
fn covers(over: &[(u64, Bytes)], range: ByteRange) -> bool {
    let mut dirty: Vec<_> = over.iter().map(|(offset, data)| (*offset, offset + data.len() as u64)).collect();
    dirty.sort_unstable();
    dirty.into_iter().fold(range.offset, |at, (from, to)| if from <= at { at.max(to) } else { at })
        >= range.end
}

/// The bytes of a run; `None` for zeros.
async fn fetch(fe: &Frontend, fs: FsId, run: &Located) -> Result<Option<Bytes>, StripeError> {
    match &run.place {
        Place::Unwritten => Ok(None),
        Place::Missing => {
            Err(StripeError::Failed("the source of the replica could not read this range".into()))
        }
        Place::Inline(data) => Ok(Some(data.clone())),
        Place::Archived(origin) => {
            Box::pin(fe.archive_restore().read_archived(fs, *origin, run.range)).await.map(Some)
        }
        Place::Stripe { stripe, record, at } => {
            let length = u32::try_from(run.range.len())
                .map_err(|_| StripeError::Failed("an extent is longer than its stripe".into()))?;
            let end = at.checked_add(length).filter(|end| *end <= record.length);
            let end = end.ok_or_else(|| StripeError::Failed("an extent reaches beyond its stripe".into()))?;
            fe.tier().note_read(*stripe);
            if let Some(data) = fe.read_cache.get(*stripe, *at..end) {
                return Ok(Some(data));
            }
            let data = match fe.read_ahead.take(*stripe, *at..end).await {
                Some(data) => data,
                None => fe.encodings().read_plain(*stripe, record, *at..end).await?,
            };
            fe.read_cache.put(*stripe, record.length, *at, &data);
            Ok(Some(data))
        }
    }
}
