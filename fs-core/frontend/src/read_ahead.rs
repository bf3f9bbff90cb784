//! Read-ahead. A client keeps one or two MiB of a file in flight, which occupies one or two drives. So the owner
//! detects sequential readers, and reads the following extents in *segments* of up to 1 MiB.
//!
//! A segment is a range of a stripe, and stripes never change. A reader locates its bytes as always, and only then
//! looks for segments, so they are never stale. Each has a task that reads it, and drops it once it is used or too old.

use crate::Frontend;
use bytes::Bytes;
use env::aligned::joined;
use namespace::queries::content::{Located, Place};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use types::{ByteRange, FileId, StripeId};
use vfs::OpenId;

/// Segments end at multiples of this in the file, as large reads do, which then need no copy.
const SEGMENT_BYTES: u64 = 1 << 20;
/// Shorter reads and extents are ignored.
const BYTES_MIN: u64 = 32 << 10;
/// Clients send reads in parallel, so a read may be this far out of order.
const REORDER_BYTES: u64 = 8 << 20;
/// A stream gets this fraction of what it has recently read, which bounds the waste when it stops.
const DEPTH_DIVISOR: u64 = 4;
/// It gets at most so many full stripes.
const DEPTH_STRIPES: u64 = 8;
/// With more readers, the drives are busy without read-ahead.
const STREAMS_MAX: usize = 64;
/// All segments together take at most a quarter of the size of the read cache, and at most this.
const MEMORY_MAX: u64 = 256 << 20;
/// How long a segment waits for its reader: four times as long as that needs at a steady rate.
const SEGMENT_TTL: Duration = Duration::from_secs(2);

type Reader = (FileId, Option<OpenId>);

/// Reads of one reader that are close to each other.
struct Stream {
    reader: Reader,
    /// The highest offset that was read, and up to where read-ahead has begun.
    end: u64,
    ahead: u64,
    /// The bytes read, and by how much `end` has advanced. Both are halved every second.
    bytes: u64,
    advance: u64,
    halved: Instant,
}

impl Stream {
    /// Notes a read, and returns how far to read ahead.
    fn depth_after(&mut self, read: ByteRange) -> u64 {
        let seconds = self.halved.elapsed().as_secs();
        self.halved += Duration::from_secs(seconds);
        self.bytes = (self.bytes >> seconds.min(63)) + read.len();
        self.advance = (self.advance >> seconds.min(63)) + read.end.saturating_sub(self.end);
        self.end = self.end.max(read.end);
        // A reader that skips parts advances by more than it reads, and one that reads parts again by less.
        if self.bytes.abs_diff(self.advance) <= self.bytes / 4 { self.bytes / DEPTH_DIVISOR } else { 0 }
    }
}

struct Segment {
    range: Range<u32>,
    /// Closed without data if the read has failed.
    data: watch::Receiver<Option<Bytes>>,
    /// The bytes that readers have taken.
    used: watch::Sender<u64>,
}

/// By stripe and offset.
type Segments = BTreeMap<(StripeId, u32), Arc<Segment>>;

pub(crate) struct ReadAhead {
    /// The most recent first.
    streams: Mutex<VecDeque<Stream>>,
    segments: Arc<Mutex<Segments>>,
    /// A permit for each byte.
    memory: Arc<Semaphore>,
}

impl ReadAhead {
    pub(crate) fn new(cache_bytes: u64) -> ReadAhead {
        let memory = Arc::new(Semaphore::new((cache_bytes / 4).min(MEMORY_MAX) as usize));
        ReadAhead { streams: Mutex::default(), segments: Arc::default(), memory }
    }

    /// Notes a read. Returns the range of the file that the caller should locate and pass to [`start`].
    pub(crate) fn advance(&self, fe: &Frontend, reader: Reader, read: ByteRange) -> Option<ByteRange> {
        // Small files would displace the streams.
        if read.offset == 0 || read.len() < BYTES_MIN {
            return None;
        }
        let depth_max = DEPTH_STRIPES * fe.stripes.stripe_bytes_max() as u64;
        let mut streams = self.streams.lock();
        let known = streams.iter().position(|it| it.reader == reader).and_then(|at| streams.remove(at));
        let new =
            || Stream { reader, end: read.offset, ahead: 0, bytes: 0, advance: 0, halved: Instant::now() };
        let mut stream = known.filter(|it| it.end.abs_diff(read.offset) <= REORDER_BYTES).unwrap_or_else(new);
        let depth = stream.depth_after(read).min(depth_max);
        let offset = stream.ahead.max(stream.end);
        let affordable = offset.saturating_add(self.memory.available_permits() as u64);
        let end = stream.end.saturating_add(depth).min(affordable) / SEGMENT_BYTES * SEGMENT_BYTES;
        let range = (depth >= SEGMENT_BYTES && end > offset).then_some(ByteRange { offset, end });
        stream.ahead = range.map_or(stream.ahead, |range| range.end);
        streams.truncate(STREAMS_MAX - 1);
        streams.push_front(stream);
        range
    }

    /// The bytes of `range`, if segments have all of them. Waits for those that are being read.
    pub(crate) async fn take(&self, stripe: StripeId, range: Range<u32>) -> Option<Bytes> {
        let (mut parts, mut at) = (Vec::new(), range.start);
        while at < range.end {
            let segment = self.segment_at(stripe, at)?;
            let mut arrival = segment.data.clone();
            let data = Option::clone(&*arrival.wait_for(Option::is_some).await.ok()?)?;
            let (origin, end) = (segment.range.start, segment.range.end.min(range.end));
            parts.push(data.slice((at - origin) as usize..(end - origin) as usize));
            segment.used.send_modify(|used| *used += u64::from(end - at));
            at = end;
        }
        Some(joined(parts))
    }

    fn segment_at(&self, stripe: StripeId, at: u32) -> Option<Arc<Segment>> {
        let segments = self.segments.lock();
        let (_, segment) = segments.range((stripe, 0)..=(stripe, at)).next_back()?;
        segment.range.contains(&at).then(|| segment.clone())
    }
}

/// Begins to read a run, if it is on the drives. The tier has a read-ahead of its own.
pub(crate) fn start(fe: &Frontend, run: &Located) {
    let Place::Stripe { stripe, record, at } = &run.place else { return };
    let fits = u64::from(*at) + run.range.len() <= u64::from(record.length);
    if record.is_tiered() || run.range.len() < BYTES_MIN || !fits {
        return;
    }
    let (stripe, mut offset) = (*stripe, run.range.offset);
    let in_stripe = |offset: u64| at + (offset - run.range.offset) as u32;
    while offset < run.range.end {
        let end = run.range.end.min((offset + 1).next_multiple_of(SEGMENT_BYTES));
        let (range, length) = (in_stripe(offset)..in_stripe(end), end - offset);
        offset = end;
        if fe.read_cache.has(stripe, range.start) || fe.read_ahead.segment_at(stripe, range.start).is_some() {
            continue;
        }
        let Ok(memory) = fe.read_ahead.memory.clone().try_acquire_many_owned(length as u32) else { return };
        let ((arrived, data), (used, mut uses)) = (watch::channel(None), watch::channel(0));
        let (key, segments) = ((stripe, range.start), fe.read_ahead.segments.clone());
        segments.lock().insert(key, Arc::new(Segment { range: range.clone(), data, used }));
        let (fe, record) = (fe.clone(), record.clone());
        env::spawn(async move {
            // After an error the reader reads the range itself, and reports it.
            let read = fe.encodings().read_plain(stripe, &record, range).await.ok();
            // A segment that waits must not keep the frontend from closing.
            drop(fe);
            if read.is_some() {
                arrived.send_replace(read);
                let _ = timeout(SEGMENT_TTL, uses.wait_for(|used| *used >= length)).await;
            }
            segments.lock().remove(&key);
            drop(memory);
        });
    }
}
