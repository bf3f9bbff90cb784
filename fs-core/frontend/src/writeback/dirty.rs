//! Dirty data: bytes that are written but not yet durable.

use bytes::Bytes;
use std::collections::BTreeMap;
use types::{ByteRange, FsError, RequestId, Time};

/// Writes shorter than this are copied, so that they do not keep a whole network buffer alive.
const KEEP_BYTES_MIN: usize = 32 * 1024;
/// Approximate memory overhead per run.
const RUN_BYTES: u64 = 128;

/// A file's dirty bytes as non-overlapping runs by offset. The later write wins.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dirty {
    runs: BTreeMap<u64, Bytes>,
    bytes: u64,
    /// One past the last byte written.
    pub(crate) end: u64,
    /// Time of the last write, or the mtime that was set after it. A truncation clears it.
    pub(crate) written: Option<Time>,
    /// When an attribute was last set to its existing value, unless the file has changed in the metadata
    /// store since.
    pub(crate) touched: Option<Time>,
    /// The buffered writes, by client and channel. A channel that has moved on never retries an older
    /// request.
    requests: BTreeMap<Channel, (RequestId, ByteRange)>,
}

/// A client, and one of its channels.
type Channel = (u128, u32);

fn channel(request: &RequestId) -> Channel {
    (request.client, request.channel)
}

impl Dirty {
    pub(crate) fn is_empty(&self) -> bool {
        let has_times = self.written.is_some() || self.touched.is_some();
        self.runs.is_empty() && !has_times && self.requests.is_empty()
    }

    /// The number of dirty bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the dirty data is contiguous from offset 0.
    pub(crate) fn is_from_the_start(&self) -> bool {
        self.bytes == self.end
    }

    /// Approximate memory use.
    pub(crate) fn cost(&self) -> u64 {
        self.bytes + RUN_BYTES * self.runs.len() as u64
    }

    /// The offset at which `request` was written, if it is buffered here.
    ///
    /// # Errors
    /// [`FsError::StaleRequest`] if its channel has since sent a later request.
    pub(crate) fn offset_of(&self, request: &RequestId) -> Result<Option<u64>, FsError> {
        match self.requests.get(&channel(request)) {
            Some((held, _)) if held.sequence > request.sequence => Err(FsError::StaleRequest),
            Some((held, range)) if held == request => Ok(Some(range.offset)),
            _ => Ok(None),
        }
    }

    /// Records that the data at `range` was written by `request`.
    pub(crate) fn note_request(&mut self, request: RequestId, range: ByteRange) {
        if self.offset_of(&request).is_ok() {
            self.requests.insert(channel(&request), (request, range));
        }
    }

    /// Drops the records of the requests that `is_expired` selects, but not their data.
    pub(crate) fn expire_requests(&mut self, is_expired: impl Fn(&RequestId) -> bool) {
        self.requests.retain(|_, (request, _)| !is_expired(request));
    }

    /// The buffered requests and their ranges.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (RequestId, ByteRange)> {
        self.requests.values().copied()
    }

    /// Applies a truncation or extension to `size` that has just happened.
    pub(crate) fn resized(&mut self, size: u64) {
        self.remove(ByteRange { offset: size, end: u64::MAX });
        self.end = self.end.min(size);
        self.written = None;
    }

    /// Puts `data` at `offset`, over whatever was there.
    pub(crate) fn insert(&mut self, offset: u64, data: Bytes) {
        if data.is_empty() {
            return;
        }
        let range = ByteRange::new(offset, data.len() as u64);
        self.remove(range);
        let data = if data.len() < KEEP_BYTES_MIN { Bytes::copy_from_slice(&data) } else { data };
        self.bytes += range.len();
        self.end = self.end.max(range.end);
        self.runs.insert(offset, data);
    }

    /// Discards the bytes in `range`.
    pub(crate) fn remove(&mut self, range: ByteRange) {
        let before = self.runs.range(..range.offset).next_back();
        let reaches = |(offset, data): &(&u64, &Bytes)| *offset + data.len() as u64 > range.offset;
        let met = before.filter(reaches).into_iter().chain(self.runs.range(range.offset..range.end));
        let met = met.map(|(offset, _)| *offset);
        for offset in met.collect::<Vec<_>>() {
            let Some(data) = self.runs.remove(&offset) else { continue };
            let own = ByteRange::new(offset, data.len() as u64);
            self.bytes -= own.len();
            let keep = [
                ByteRange { offset, end: own.end.min(range.offset) },
                ByteRange { offset: offset.max(range.end), end: own.end },
            ];
            for part in keep.into_iter().filter(|part| !part.is_empty()) {
                // Copy, so that the remainder does not keep the whole buffer alive.
                let left = &data[position(part.offset - offset)..position(part.end - offset)];
                self.bytes += part.len();
                self.runs.insert(part.offset, Bytes::copy_from_slice(left));
            }
        }
    }

    /// Overlays `later` on this data.
    pub(crate) fn merge(&mut self, later: Dirty) {
        for (offset, data) in later.runs {
            self.insert(offset, data);
        }
        self.end = self.end.max(later.end);
        self.written = later.written.or(self.written);
        self.touched = later.touched.or(self.touched);
        self.requests.extend(later.requests);
    }

    /// The runs that overlap `range`, clipped to it.
    pub(crate) fn within(&self, range: ByteRange) -> Vec<(u64, Bytes)> {
        let first = self.runs.range(..range.offset).next_back();
        let rest = self.runs.range(range.offset..range.end.max(range.offset));
        first
            .into_iter()
            .chain(rest)
            .filter_map(|(&offset, data)| {
                let from = range.offset.max(offset);
                let to = range.end.min(offset + data.len() as u64);
                (from < to).then(|| (from, data.slice(position(from - offset)..position(to - offset))))
            })
            .collect()
    }

    /// Contiguous stretches, each as its offset and the runs that make it up.
    pub(crate) fn stretches(&self) -> Vec<(u64, Vec<Bytes>)> {
        let mut stretches: Vec<(u64, Vec<Bytes>)> = Vec::new();
        let mut end = None;
        for (&offset, data) in &self.runs {
            match stretches.last_mut() {
                Some((_, runs)) if end == Some(offset) => runs.push(data.clone()),
                _ => stretches.push((offset, vec![data.clone()])),
            }
            end = Some(offset + data.len() as u64);
        }
        stretches
    }
}

/// A position inside a buffer, which is never longer than memory.
pub(crate) fn position(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use env::aligned::joined;
    use proptest::prelude::*;

    #[test]
    fn an_adjacent_write_does_not_copy_the_previous_one() {
        let (first, second) = (Bytes::from(vec![1; KEEP_BYTES_MIN]), Bytes::from(vec![2; KEEP_BYTES_MIN]));
        let mut dirty = Dirty::default();
        dirty.insert(0, first.clone());
        dirty.insert(first.len() as u64, second.clone());
        let stretches = dirty.stretches();
        let places: Vec<_> = stretches[0].1.iter().map(|run| run.as_ptr()).collect();
        assert_eq!(places, [first.as_ptr(), second.as_ptr()]);
    }

    proptest! {
        #[test]
        fn the_later_write_wins(steps in prop::collection::vec((0u64..64, 0usize..24, any::<u8>(), 0u8..3), 0..40)) {
            let mut dirty = Dirty::default();
            let mut model = [None::<u8>; 128];
            for (offset, length, byte, what) in steps {
                let at = offset as usize;
                match what {
                    0 => {
                        dirty.remove(ByteRange::new(offset, length as u64));
                        model[at..at + length].fill(None);
                    }
                    _ => {
                        dirty.insert(offset, vec![byte; length].into());
                        model[at..at + length].fill(Some(byte));
                    }
                }
            }
            let mut seen = [None::<u8>; 128];
            for (offset, data) in dirty.within(ByteRange::new(0, 128)) {
                for (i, byte) in data.iter().enumerate() {
                    seen[offset as usize + i] = Some(*byte);
                }
            }
            prop_assert_eq!(seen, model);
            prop_assert_eq!(dirty.bytes(), model.iter().flatten().count() as u64);
            let stretched: usize = dirty.stretches().into_iter().map(|(_, runs)| joined(runs).len()).sum();
            prop_assert_eq!(stretched as u64, dirty.bytes());
        }
    }
}
