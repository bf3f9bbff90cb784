//! Server-side copy (MS-SMB2 3.3.5.15.5 and 3.3.5.15.6) and cloning (MS-FSA 2.1.5.10.4). Within one filesystem both
//! share the source's data instead of copying them.

use super::sparse::is_sparse;
use super::write::write;
use crate::attrs::getattr;
use crate::call::Call;
use crate::config::IO_BYTES_MAX;
use crate::open::{Open, check_range};
use crate::status::io_status;
use crate::times;
use crate::tree::Handle;
use parking_lot::Mutex;
use smb_wire::flags::access;
use smb_wire::fsctl::{self, Chunk, ResumeKey};
use smb_wire::request::{Ioctl, Write};
use smb_wire::{SmbResult, Status};
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use types::limits::BLOCK_BYTES;
use types::{ByteRange, FileKind};
use vfs::{Allocate, AllocateHow, CloneRange, Read};

/// The limits of one request, which are those of Windows.
const CHUNKS_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = IO_BYTES_MAX;
const REQUEST_BYTES_MAX: usize = 16 << 20;
const RESPONSE_BYTES: usize = 12;

/// The opens that clients have asked a resume key for.
pub(crate) type Sources = Arc<Mutex<HashMap<ResumeKey, Weak<Open>>>>;

/// An open's entry in [`Sources`].
pub(crate) struct SourceKey {
    key: ResumeKey,
    sources: Sources,
}

impl Drop for SourceKey {
    fn drop(&mut self) {
        self.sources.lock().remove(&self.key);
    }
}

pub(super) fn resume_key(call: &Call<'_>, open: &Arc<Open>) -> Vec<u8> {
    let source = open.extra.source_key.get_or_init(|| {
        let (mut key, sources) = (ResumeKey::default(), call.server.copy_sources.clone());
        call.server.random.fill(&mut key);
        sources.lock().insert(key, Arc::downgrade(open));
        SourceKey { key, sources }
    });
    fsctl::resume_key(&source.key)
}

pub(super) async fn copy_chunks(
    call: &Call<'_>,
    target: &Open,
    request: &Ioctl,
) -> SmbResult<(Status, Vec<u8>)> {
    if request.output_max < RESPONSE_BYTES {
        return Err(Status::INVALID_PARAMETER);
    }
    let (key, chunks) = fsctl::decode_copy(&request.input)?;
    let source = call.server.copy_sources.lock().get(&key).and_then(Weak::upgrade);
    // Another session may come from an address, or without the encryption, that the source's share refuses.
    let is_own = |source: &Open| source.continuity.session().is_some_and(|own| own.id == call.session.id);
    let source = source.filter(|source| is_own(source) && !source.state.lock().closed);
    let source = &*source.ok_or(Status::OBJECT_NAME_NOT_FOUND)?;
    if chunks.len() > CHUNKS_MAX
        || chunks.iter().any(|chunk| !(1..=CHUNK_BYTES_MAX as u64).contains(&chunk.length))
        || chunks.iter().map(|chunk| chunk.length).sum::<u64>() > REQUEST_BYTES_MAX as u64
    {
        return Ok((
            Status::INVALID_PARAMETER,
            fsctl::copied(CHUNKS_MAX, CHUNK_BYTES_MAX, REQUEST_BYTES_MAX),
        ));
    }
    if source.kind != FileKind::File || target.kind != FileKind::File {
        return Err(Status::ACCESS_DENIED);
    }
    source.require(access::ANY_READ)?;
    target.require(access::ANY_WRITE)?;
    if request.code == fsctl::COPYCHUNK {
        target.require(access::READ_DATA)?;
    }
    // To macOS no chunks mean the whole file with its streams. That is not offered, and must not pass for done.
    if chunks.is_empty() && call.tree.apple.is_client.load(Ordering::Relaxed) {
        return Err(Status::NOT_SUPPORTED);
    }
    let size = getattr(call, source.file).await?.size;
    let is_inside = |chunk: &Chunk| chunk.from.saturating_add(chunk.length) <= size;
    let shares = source.file.fs == target.file.fs && target.access & access::WRITE_DATA != 0;
    let continues = |a: &Chunk, b: &Chunk| {
        let follows = |start: u64, next: u64| start.checked_add(a.length) == Some(next);
        shares && source.file != target.file && follows(a.from, b.from) && follows(a.to, b.to) && is_inside(b)
    };
    let (mut done, mut bytes, mut status) = (0, 0, Status::SUCCESS);
    for run in chunks.chunk_by(continues) {
        let chunk = Chunk { length: run.iter().map(|chunk| chunk.length).sum(), ..run[0] };
        let copied = if !is_inside(&chunk) {
            Err(Status::INVALID_VIEW_SIZE)
        } else if shares && !overlaps(source, target, chunk) {
            clone(call, source, target, chunk).await
        } else {
            copy(call, source, target, chunk).await
        };
        match copied {
            Ok(()) => (done, bytes) = (done + run.len(), bytes + chunk.length as usize),
            // With this status the client would take the counts for limits. The other is not for clients.
            Err(refusal @ (Status::INVALID_PARAMETER | Status::RETRY)) => return Err(refusal),
            Err(refusal) => {
                status = refusal;
                break;
            }
        }
    }
    times::flush(call.server, target).await?;
    Ok((status, fsctl::copied(done, 0, bytes)))
}

/// As on Windows, the target does not grow: bytes beyond its end are left out.
pub(super) async fn duplicate_extents(call: &Call<'_>, target: &Open, input: &[u8]) -> SmbResult<()> {
    let (source, mut chunk) = fsctl::decode_duplicate(input)?;
    let Ok(Handle::File(source)) = call.tree.handle(source) else { return Err(Status::INVALID_HANDLE) };
    source.for_data(access::READ_DATA)?;
    target.for_data(access::WRITE_DATA)?;
    let (from, to) = (getattr(call, source.file).await?, getattr(call, target.file).await?);
    if chunk.length == 0 {
        return Ok(());
    }
    // Clients clone whole clusters, so the last one may reach past the end of the source.
    let end = chunk.from + chunk.length;
    if (end > from.size && end != from.size.next_multiple_of(BLOCK_BYTES as u64))
        || overlaps(&source, target, chunk)
        || (is_sparse(&from) && !is_sparse(&to))
    {
        return Err(Status::NOT_SUPPORTED);
    }
    chunk.length = chunk.length.min(to.size.saturating_sub(chunk.to));
    let length = chunk.length.min(from.size.saturating_sub(chunk.from));
    if length > 0 {
        clone(call, &source, target, Chunk { length, ..chunk }).await?;
    }
    if length < chunk.length {
        let range = ByteRange { offset: chunk.to + length, end: chunk.to + chunk.length };
        let rest =
            Allocate { file: target.file, open: Some(target.core), range, how: AllocateHow::ZeroKeepSize };
        call.vfs.allocate(call.ctx, rest).await.map_err(io_status)?;
        times::note_written(call.server, target);
    }
    times::flush(call.server, target).await
}

fn overlaps(source: &Open, target: &Open, chunk: Chunk) -> bool {
    source.file == target.file && chunk.from.abs_diff(chunk.to) < chunk.length
}

async fn clone(call: &Call<'_>, source: &Open, target: &Open, chunk: Chunk) -> SmbResult<()> {
    check_range(chunk.to, chunk.length)?;
    let request = CloneRange {
        from: source.file,
        from_open: Some(source.core),
        from_offset: chunk.from,
        to: target.file,
        to_open: Some(target.core),
        to_offset: chunk.to,
        length: chunk.length,
    };
    call.vfs.clone_range(call.ctx, request).await.map_err(io_status)?;
    times::note_written(call.server, target);
    Ok(())
}

/// Copies one chunk through memory.
async fn copy(call: &Call<'_>, source: &Open, target: &Open, chunk: Chunk) -> SmbResult<()> {
    let read =
        Read { file: source.file, open: Some(source.core), offset: chunk.from, length: chunk.length as u32 };
    let data = call.vfs.read(call.ctx, read).await.map_err(io_status)?.data;
    if (data.len() as u64) < chunk.length {
        return Err(Status::INVALID_VIEW_SIZE);
    }
    write(call, target, &Write { offset: chunk.to, write_through: false, data }).await.map(drop)
}
