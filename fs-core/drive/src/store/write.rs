//! Writing and freeing chunks.

use super::commit::{Change, Commit};
use super::{Shared, State, WRITERS_MAX, send};
use crate::chunk::{CHUNK_BLOCKS_MAX, ChunkHeader, ChunkInfo, ChunkKey, verify};
use crate::index::Located;
use crate::journal::Journal;
use crate::service::{DriveError, FREE_MAX, Purpose, WriteChunk, Writer};
use env::AlignedBuf;
use env::block::{IoFuture, SharedBlockFile};
use futures_util::future::join_all;
use std::sync::Arc;
use tokio::sync::mpsc;
use types::limits::BLOCK_BYTES;

pub(super) async fn write(
    shared: &Arc<Shared>,
    commits: mpsc::Sender<Commit>,
    write: WriteChunk,
) -> Result<(), DriveError> {
    check(&write)?;
    if let Some(existing) = existing(shared, &write).await? {
        return same(shared, &existing, &write).await;
    }
    let blocks = (write.data.len() / BLOCK_BYTES) as u32 + 1;
    let budget = shared.writes.clone().acquire_many_owned(blocks).await.map_err(|_| DriveError::Closed)?;
    let file = shared.file()?;
    let (header, fence) = place(shared, &write)?;
    let shared = shared.clone();
    // A task of its own: what has begun ends, also when the asker gives up.
    let task = env::spawn(async move {
        let writes = writes_of(&file, &header, &write);
        let change = Change::Put { header, replace: write.replace, fence };
        // The file must not outlive `shared`, which has the lock.
        drop(file);
        // All writes must have ended before their units may be released.
        let results = join_all(writes).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            shared.state.lock().undo(&change);
            return Err(shared.device(error));
        }
        drop(budget);
        send(&commits, change).await
    });
    task.await.map_err(|_| DriveError::Closed)?
}

/// One write for each run of the chunk.
fn writes_of(file: &SharedBlockFile, header: &ChunkHeader, write: &WriteChunk) -> Vec<IoFuture<()>> {
    let (mut writes, mut rest) = (Vec::new(), &write.data[..]);
    for run in header.located().into_runs() {
        let header_bytes = if writes.is_empty() { BLOCK_BYTES } else { 0 };
        let (data, later) = rest.split_at(run.bytes() - header_bytes);
        rest = later;
        // Direct I/O takes the data where they are only if they start on a block boundary.
        let is_aligned = data.as_ptr().addr().is_multiple_of(BLOCK_BYTES);
        if header_bytes > 0 && !data.is_empty() && is_aligned && matches!(write.purpose, Purpose::Promised) {
            let mut block = AlignedBuf::zeroed(BLOCK_BYTES);
            header.encode(&mut block);
            writes.push(file.write_with_header(run.offset(), block, write.data.slice(..data.len())));
            continue;
        }
        let mut buffer = AlignedBuf::copied(header_bytes, data, 0);
        if header_bytes > 0 {
            header.encode(&mut buffer);
        }
        writes.push(match write.purpose {
            Purpose::Promised => file.write_at(run.offset(), buffer),
            Purpose::Ordinary | Purpose::Essential => file.write_aside(run.offset(), buffer),
        });
    }
    writes
}

pub(super) async fn free(
    shared: &Shared,
    commits: &mpsc::Sender<Commit>,
    keys: Vec<ChunkKey>,
    writer: Writer,
) -> Result<(), DriveError> {
    if keys.len() > FREE_MAX {
        return Err(DriveError::Invalid(format!("{} chunks in one request, {FREE_MAX} at most", keys.len())));
    }
    let known = shared.state.lock().hear(writer)?;
    send(commits, Change::Free { keys, fence: (!known).then_some(writer) }).await
}

fn check(write: &WriteChunk) -> Result<(), DriveError> {
    let blocks = write.data.len() / BLOCK_BYTES;
    if !write.data.len().is_multiple_of(BLOCK_BYTES) || !(1..=CHUNK_BLOCKS_MAX).contains(&blocks) {
        return Err(DriveError::Invalid(format!("a chunk of {} bytes", write.data.len())));
    }
    if !write.shape.is_sane(write.key.chunk.index) {
        return Err(DriveError::Invalid(format!("{:?} for index {}", write.shape, write.key.chunk.index)));
    }
    if !write.verified && !verify(write.key.chunk, 0, &write.data, &write.crcs) {
        return Err(DriveError::Corrupt("data and checksums disagree on arrival".into()));
    }
    Ok(())
}

fn info(write: &WriteChunk) -> ChunkInfo {
    ChunkInfo { key: write.key, shape: write.shape, blocks: (write.data.len() / BLOCK_BYTES) as u16 }
}

/// The chunk that already has the name, unless it is to be replaced.
async fn existing(shared: &Shared, write: &WriteChunk) -> Result<Option<ChunkInfo>, DriveError> {
    {
        let state = shared.state.lock();
        state.check_fence(write.writer)?;
        if state.writing.contains(&write.key) {
            return Err(DriveError::Busy);
        }
    }
    Ok(shared.find(write.key).await?.filter(|_| !write.replace).map(|found| found.info))
}

/// A retry of a write that had its effect is answered well; anything else is a conflict.
async fn same(shared: &Shared, existing: &ChunkInfo, write: &WriteChunk) -> Result<(), DriveError> {
    if *existing != info(write) {
        return Err(DriveError::Conflict);
    }
    let stored = super::read::read(shared, write.key, 0, existing.blocks).await?;
    if stored.crcs == write.crcs { Ok(()) } else { Err(DriveError::Conflict) }
}

/// Takes one run for the chunk, or several if no run is long enough and the drive may split chunks.
fn allocate(state: &mut State, info: ChunkInfo) -> Option<Located> {
    let units = u64::from(info.blocks) + 1;
    if let Some(unit) = state.space.take(units) {
        return Some(Located { info, unit, later_runs: Vec::new() });
    }
    if !state.split_gate.is_open() {
        return None;
    }
    let mut later_runs = state.space.take_runs(units)?;
    let unit = later_runs.remove(0).start;
    // In ascending order the device seeks least, and the index stores the shortest distances.
    later_runs.sort_unstable();
    Some(Located { info, unit, later_runs })
}

/// Takes units and a sequence number.
fn place(shared: &Shared, write: &WriteChunk) -> Result<(Arc<ChunkHeader>, bool), DriveError> {
    let info = info(write);
    let units = u64::from(info.blocks) + 1;
    let mut state = shared.state.lock();
    if state.writing.contains(&write.key) {
        return Err(DriveError::Busy);
    }
    // If that part of the index is not in memory, the committer refuses it.
    if !write.replace && shared.index.peek(write.key).flatten().is_some() {
        return Err(DriveError::Busy);
    }
    let known = state.hear(write.writer)?;
    let held_back = match write.purpose {
        Purpose::Ordinary => shared.held_back(),
        Purpose::Promised => shared.held_back() / 2,
        Purpose::Essential => 0,
    };
    let least = units + held_back;
    if state.space.free() < least {
        return Err(DriveError::NoSpace);
    }
    let chunk = allocate(&mut state, info).ok_or(DriveError::NoSpace)?;
    let records = shared.index.records() + state.writing_records + chunk.records() + WRITERS_MAX;
    if records > Journal::capacity(&shared.layout) {
        state.release(&chunk);
        return Err(DriveError::NoSpace);
    }
    state.writing_records += chunk.records();
    state.writing.insert(write.key);
    let sequence = state.sequence;
    state.sequence += 1;
    let header = ChunkHeader {
        info,
        writer: write.writer.id,
        epoch: write.writer.epoch,
        sequence,
        unit: chunk.unit,
        later_runs: chunk.later_runs,
        incarnation: shared.layout.incarnation,
        crcs: write.crcs.clone(),
    };
    Ok((Arc::new(header), !known))
}
