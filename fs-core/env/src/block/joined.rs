//! Several block files as one. Each keeps its own engine, and a sync goes to those that have been written.

use super::{BlockError, BlockFile, IoFuture, SharedBlockFile, check_range, check_transfer, concatenated};
use crate::AlignedBuf;
use bytes::Bytes;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;

pub(super) struct JoinedFile {
    /// No future holds a strong reference, so dropping this closes the files.
    parts: Arc<[Part]>,
    length: u64,
}

struct Part {
    start: u64,
    file: SharedBlockFile,
    writes: Arc<Writes>,
}

/// Counters instead of a dirty flag: a sync must not skip a file because another sync of it is still in flight.
struct Writes {
    ended: AtomicU64,
    /// The value of `ended` when a successful sync began.
    durable: AtomicU64,
}

impl Part {
    /// Counts a write to this part when it ends.
    fn counted(&self, written: IoFuture<()>) -> IoFuture<()> {
        let writes = self.writes.clone();
        Box::pin(async move {
            let result = written.await;
            writes.ended.fetch_add(1, Ordering::SeqCst);
            result
        })
    }
}

impl JoinedFile {
    pub(super) fn new(files: Vec<SharedBlockFile>) -> JoinedFile {
        let (mut parts, mut length) = (Vec::new(), 0);
        for file in files {
            // An earlier process may have left writes that are not durable.
            let writes = Arc::new(Writes { ended: AtomicU64::new(1), durable: AtomicU64::new(0) });
            let start = length;
            length += file.len();
            parts.push(Part { start, file, writes });
        }
        JoinedFile { parts: parts.into(), length }
    }

    /// The parts that a valid range touches, each with the range in its file.
    fn split(&self, offset: u64, length: u64) -> Vec<(&Part, Range<u64>)> {
        let mut pieces = Vec::new();
        for part in self.parts.iter() {
            let (from, to) = (offset.max(part.start), (offset + length).min(part.start + part.file.len()));
            if from < to {
                pieces.push((part, from - part.start..to - part.start));
            }
        }
        pieces
    }

    fn write(
        &self,
        offset: u64,
        data: AlignedBuf,
        write: impl Fn(&SharedBlockFile, u64, AlignedBuf) -> IoFuture<()>,
    ) -> IoFuture<()> {
        if let Err(error) = check_transfer(self.length, offset, data.len()) {
            return Box::pin(std::future::ready(Err(error)));
        }
        let counted = |part: &Part, at: u64, data: AlignedBuf| part.counted(write(&part.file, at, data));
        let pieces = self.split(offset, data.len() as u64);
        if let [(part, range)] = &pieces[..] {
            return counted(part, range.start, data);
        }
        let (mut writing, mut rest) = (Vec::new(), &data[..]);
        for (part, range) in pieces {
            let (piece, after) = rest.split_at((range.end - range.start) as usize);
            writing.push(counted(part, range.start, AlignedBuf::padded_copy(piece)));
            rest = after;
        }
        Box::pin(all(writing))
    }
}

/// Runs the operations concurrently until all have ended, and returns the first error.
async fn all(mut operations: Vec<IoFuture<()>>) -> Result<(), BlockError> {
    let mut failure = None;
    std::future::poll_fn(|context| {
        operations.retain_mut(|operation| {
            let Poll::Ready(result) = operation.as_mut().poll(context) else { return true };
            failure = failure.take().or(result.err());
            false
        });
        if operations.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    failure.map_or(Ok(()), Err)
}

async fn sync_written(parts: Weak<[Part]>) -> Result<(), BlockError> {
    let mut syncs: Vec<IoFuture<()>> = Vec::new();
    for part in parts.upgrade().ok_or(BlockError::Gone)?.iter() {
        let ended = part.writes.ended.load(Ordering::SeqCst);
        if part.writes.durable.load(Ordering::SeqCst) < ended {
            let (synced, writes) = (part.file.sync(), part.writes.clone());
            syncs.push(Box::pin(async move {
                synced.await?;
                writes.durable.fetch_max(ended, Ordering::SeqCst);
                Ok(())
            }));
        }
    }
    all(syncs).await
}

impl BlockFile for JoinedFile {
    fn len(&self) -> u64 {
        self.length
    }

    fn read_at(&self, offset: u64, length: usize) -> IoFuture<AlignedBuf> {
        if let Err(error) = check_transfer(self.length, offset, length) {
            return Box::pin(std::future::ready(Err(error)));
        }
        let pieces = self.split(offset, length as u64).into_iter();
        let mut reads: Vec<IoFuture<AlignedBuf>> = pieces
            .map(|(part, range)| part.file.read_at(range.start, (range.end - range.start) as usize))
            .collect();
        if reads.len() == 1 {
            return reads.remove(0);
        }
        Box::pin(async move {
            let (mut data, mut at) = (AlignedBuf::used(length), 0);
            for read in reads {
                let piece = read.await?;
                data[at..at + piece.len()].copy_from_slice(&piece);
                at += piece.len();
            }
            Ok(data)
        })
    }

    fn write_at(&self, offset: u64, data: AlignedBuf) -> IoFuture<()> {
        self.write(offset, data, |file, at, data| file.write_at(at, data))
    }

    fn write_aside(&self, offset: u64, data: AlignedBuf) -> IoFuture<()> {
        self.write(offset, data, |file, at, data| file.write_aside(at, data))
    }

    fn write_with_header(&self, offset: u64, header: AlignedBuf, data: Bytes) -> IoFuture<()> {
        let length = header.len() + data.len();
        if check_transfer(self.length, offset, length).is_ok()
            && let [(part, range)] = &self.split(offset, length as u64)[..]
        {
            return part.counted(part.file.write_with_header(range.start, header, data));
        }
        self.write_at(offset, concatenated(&header, &data))
    }

    fn sync(&self) -> IoFuture<()> {
        Box::pin(sync_written(Arc::downgrade(&self.parts)))
    }

    fn write_synced(&self, offset: u64, data: AlignedBuf) -> IoFuture<()> {
        // The sync covers the earlier writes to the other files too.
        let (written, parts) = (self.write_at(offset, data), Arc::downgrade(&self.parts));
        Box::pin(async move {
            written.await?;
            sync_written(parts).await
        })
    }

    fn discard(&self, offset: u64, length: u64) -> IoFuture<()> {
        if let Err(error) = check_range(self.length, offset, length) {
            return Box::pin(std::future::ready(Err(error)));
        }
        let pieces = self.split(offset, length).into_iter();
        Box::pin(all(pieces
            .map(|(part, range)| part.file.discard(range.start, range.end - range.start))
            .collect()))
    }
}
