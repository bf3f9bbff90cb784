//! Splits reads and writes into requests, and bounds how many are in flight.

use crate::session::Session;
use crate::{FileId, Range, errors};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesOrdered};
use rpc::reads::ReadRequest;
use rustix::io::Errno;
use std::cell::Cell;
use std::io;
use types::limits::{FILE_BYTES_MAX, IO_BYTES_MAX};
use vfs::{Durability, Read, Reply, Vfs, Write, WriteOffset};

/// A window of reads ends at so many requests or bytes.
const WINDOW_REQUESTS: usize = 2048;
const WINDOW_BYTES: usize = 16 << 20;
const WINDOWS_IN_FLIGHT: usize = 2;
const WRITES_IN_FLIGHT: usize = 16;

/// The part of a range that one request reads.
struct Part {
    /// The index of the range.
    range: usize,
    /// The position in its buffer.
    start: usize,
    length: usize,
}

fn checked(session: &Session, file: FileId, offset: u64, length: usize) -> Result<types::FileId, Errno> {
    if offset.saturating_add(length as u64) > FILE_BYTES_MAX {
        Err(Errno::INVAL)
    } else {
        session.key.decode(file)
    }
}

pub(crate) async fn read(session: &Session, ranges: &mut [Range<'_>]) -> io::Result<Vec<io::Result<usize>>> {
    let mut counts: Vec<Result<usize, Errno>> = Vec::with_capacity(ranges.len());
    let mut parts = Vec::new();
    for (range, Range { file, offset, buffer }) in ranges.iter().enumerate() {
        let file = checked(session, *file, *offset, buffer.len());
        counts.push(file.map(|_| 0));
        let Ok(file) = file else { continue };
        // An empty range is sent too, for its errors.
        for start in (0..buffer.len().max(1)).step_by(IO_BYTES_MAX) {
            let length = (buffer.len() - start).min(IO_BYTES_MAX);
            let read = Read { file, open: None, offset: offset + start as u64, length: length as u32 };
            parts.push((Part { range, start, length }, ReadRequest::Read(read)));
        }
    }
    let (mut parts, mut running) = (parts.into_iter(), FuturesOrdered::new());
    loop {
        while running.len() < WINDOWS_IN_FLIGHT && !parts.as_slice().is_empty() {
            let (window, requests) = next_window(&mut parts);
            running.push_back(async move { (window, session.read_many(requests).await) });
        }
        let Some((window, replies)) = running.next().await else { break };
        for (Part { range, start, length }, reply) in window.into_iter().zip(replies?) {
            // An earlier part has failed, or has met the end of the file.
            if counts[range] != Ok(start) {
                continue;
            }
            counts[range] = match reply {
                Ok(Reply::Read(read)) if read.data.len() <= length => {
                    let end = start + read.data.len();
                    ranges[range].buffer[start..end].copy_from_slice(&read.data);
                    Ok(end)
                }
                Ok(_) => Err(Errno::IO),
                Err(error) => Err(errors::errno(error)),
            };
        }
    }
    Ok(counts.into_iter().map(|count| count.map_err(io::Error::from)).collect())
}

fn next_window(parts: &mut impl Iterator<Item = (Part, ReadRequest)>) -> (Vec<Part>, Vec<ReadRequest>) {
    let (mut window, mut requests, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (part, request) in parts.take(WINDOW_REQUESTS) {
        bytes += part.length;
        window.push(part);
        requests.push(request);
        if bytes >= WINDOW_BYTES {
            break;
        }
    }
    (window, requests)
}

/// Each request is durable by itself. An unstable write would have to be replayed after a fail-over, and the next
/// owner does not wait for this client.
pub(crate) async fn write(session: &Session, file: FileId, offset: u64, data: &[u8]) -> io::Result<()> {
    let (file, has_failed) = (checked(session, file, offset, data.len())?, Cell::new(false));
    let writes =
        data.chunks(IO_BYTES_MAX).enumerate().take_while(|_| !has_failed.get()).map(|(index, part)| {
            let offset = WriteOffset::At(offset + (index * IO_BYTES_MAX) as u64);
            let request = Write {
                file,
                open: None,
                offset,
                data: Bytes::copy_from_slice(part),
                durability: Durability::File,
            };
            session.reply(session.vfs.write(&session.ctx, request))
        });
    let (mut replies, mut outcome) =
        (stream::iter(writes).buffer_unordered(WRITES_IN_FLIGHT), io::Result::Ok(()));
    // The requests in flight are awaited after an error too, so that none overtakes the caller's next write.
    while let Some(reply) = replies.next().await {
        outcome = outcome.and(reply.map(drop));
        has_failed.set(outcome.is_err());
    }
    outcome
}
