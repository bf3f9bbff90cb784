//! An outgoing record, and the stream that it is written to.

use super::TURN_BYTES;
use crate::supplied::Stream;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

pub(super) const HEADER_BYTES: usize = 8;
/// A payload of this size is queued by reference. A smaller one is copied, so that many share one vector of a write.
const SHARED_FROM: usize = 16 << 10;
const VECTORS_MAX: usize = 16;

/// The data of a record, behind space for its header.
#[derive(Default)]
pub(super) struct Record {
    pieces: VecDeque<Piece>,
    data_bytes: usize,
}

#[derive(Default)]
struct Piece {
    copied: Vec<u8>,
    /// Follows `copied`.
    shared: Bytes,
}

impl Record {
    pub(super) fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// Appends the first `bytes` of `head` and `payload`.
    pub(super) fn append(&mut self, head: [&[u8]; 2], payload: &Bytes, bytes: usize) {
        let of_head = bytes.min(head[0].len() + head[1].len());
        let is_shared = bytes - of_head >= SHARED_FROM;
        let mut left = if is_shared { of_head } else { bytes };
        let is_first = self.pieces.is_empty();
        if self.pieces.back().is_none_or(|last| !last.shared.is_empty()) {
            self.pieces.push_back(Piece::default());
        }
        let last = self.pieces.len() - 1;
        let piece = &mut self.pieces[last];
        piece.copied.reserve(HEADER_BYTES + left);
        if is_first {
            piece.copied.extend_from_slice(&[0; HEADER_BYTES]);
        }
        for part in [head[0], head[1], &payload[..]] {
            let taken = left.min(part.len());
            piece.copied.extend_from_slice(&part[..taken]);
            left -= taken;
        }
        if is_shared {
            piece.shared = payload.slice(..bytes - of_head);
        }
        self.data_bytes += bytes;
    }
}

/// A connection's stream, with the record that is being written to it.
pub(super) struct Transport {
    pub(super) stream: Box<dyn Stream>,
    pieces: VecDeque<Piece>,
    /// Bytes of the first piece.
    written: usize,
    /// A record has begun, and has not been flushed.
    pub(super) is_busy: bool,
    /// The error of a write outside the pump, until the pump has seen it.
    error: Option<io::Error>,
}

impl Transport {
    pub(super) fn new(stream: Box<dyn Stream>) -> Transport {
        Transport { stream, pieces: VecDeque::new(), written: 0, is_busy: false, error: None }
    }

    /// Completes the header of `record`, which may have no data, and takes its pieces.
    pub(super) fn begin(&mut self, record: &mut Record, credit: usize) {
        debug_assert!(!self.is_busy && self.pieces.is_empty(), "records must not interleave");
        if record.pieces.is_empty() {
            record.pieces.push_back(Piece { copied: vec![0; HEADER_BYTES], shared: Bytes::new() });
        }
        let length = std::mem::take(&mut record.data_bytes);
        let header = &mut record.pieces[0].copied;
        header[..4].copy_from_slice(&(credit as u32).to_le_bytes());
        header[4..HEADER_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
        std::mem::swap(&mut self.pieces, &mut record.pieces);
        self.is_busy = true;
    }

    /// Makes the next [`Transport::poll_send`] return `error`, so that a failed write is not repeated.
    pub(super) fn fail(&mut self, error: io::Error) {
        (self.is_busy, self.error) = (true, Some(error));
    }

    /// Writes and flushes the record that has begun.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Err(error));
        }
        let mut in_turn = 0;
        while !self.pieces.is_empty() {
            if in_turn >= TURN_BYTES {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            in_turn += ready!(self.poll_write(cx))?;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.is_busy = false;
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let (mut vectors, mut count, mut skip) = ([IoSlice::new(&[]); VECTORS_MAX], 0, self.written);
        for piece in self.pieces.iter().take(VECTORS_MAX / 2) {
            for part in [&piece.copied[..], &piece.shared[..]] {
                let from = skip.min(part.len());
                skip -= from;
                if from < part.len() {
                    vectors[count] = IoSlice::new(&part[from..]);
                    count += 1;
                }
            }
        }
        let bytes = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, &vectors[..count]))?;
        if bytes == 0 {
            return Poll::Ready(Err(ErrorKind::WriteZero.into()));
        }
        self.written += bytes;
        while let Some(length) = self.pieces.front().map(|piece| piece.copied.len() + piece.shared.len())
            && self.written >= length
        {
            self.written -= length;
            self.pieces.pop_front();
        }
        Poll::Ready(Ok(bytes))
    }
}
