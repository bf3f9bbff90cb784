//! Consecutive bytes in several buffers, so that a run of writes is cut into chunks without being joined first.

use bytes::Bytes;
use env::AlignedBuf;
use std::ops::Range;
use std::sync::Arc;

/// A range of a list of buffers. Cloning and slicing copy nothing.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    /// Each buffer, after the total length of those before it.
    buffers: Arc<[(usize, Bytes)]>,
    range: Range<usize>,
}

impl Parts {
    /// The number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.range.len()
    }

    /// Whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    /// Takes the first `length` bytes, or all if there are fewer.
    #[must_use]
    pub fn take_front(&mut self, length: usize) -> Parts {
        let start = self.range.start;
        self.range.start += length.min(self.len());
        Parts { buffers: self.buffers.clone(), range: start..self.range.start }
    }

    /// The bytes in one buffer. They are copied only if they lie in several.
    #[must_use]
    pub fn joined(&self) -> Bytes {
        self.contiguous().unwrap_or_else(|| env::aligned::copy_of(&self.slices().collect::<Vec<_>>()))
    }

    /// Like [`Self::joined`], with zeros up to `length`, which must be no less than [`Self::len`].
    pub(crate) fn padded(&self, length: usize) -> Bytes {
        if let Some(whole) = self.contiguous().filter(|whole| whole.len() == length) {
            return whole;
        }
        let (mut copy, mut at) = (AlignedBuf::used(length), 0);
        for slice in self.slices() {
            copy[at..at + slice.len()].copy_from_slice(slice);
            at += slice.len();
        }
        copy[at..].fill(0);
        copy.freeze()
    }

    /// The buffers from the one that holds the first byte.
    fn remaining(&self) -> &[(usize, Bytes)] {
        &self.buffers[self.buffers.partition_point(|(at, buffer)| *at + buffer.len() <= self.range.start)..]
    }

    fn contiguous(&self) -> Option<Bytes> {
        let (at, buffer) = self.remaining().first()?;
        let (start, end) = (self.range.start - *at, self.range.end - *at);
        (end <= buffer.len()).then(|| buffer.slice(start..end))
    }

    fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let (start, end) = (self.range.start, self.range.end);
        let buffers = self.remaining().iter().take_while(move |(at, _)| *at < end);
        buffers.map(move |(at, buffer)| &buffer[start.saturating_sub(*at)..buffer.len().min(end - *at)])
    }
}

impl FromIterator<Bytes> for Parts {
    fn from_iter<I: IntoIterator<Item = Bytes>>(buffers: I) -> Parts {
        let mut length: usize = 0;
        let positioned = buffers.into_iter().map(|buffer| {
            let at = length;
            length += buffer.len();
            (at, buffer)
        });
        let buffers = positioned.collect();
        Parts { buffers, range: 0..length }
    }
}

impl From<Bytes> for Parts {
    fn from(buffer: Bytes) -> Parts {
        std::iter::once(buffer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cauchy, StripePlace};
    use types::{GroupId, StripeId};

    #[test]
    fn every_range_has_its_bytes() {
        let all = b"abcdefgh";
        let parts: Parts = ["", "abc", "", "d", "efgh", ""].into_iter().map(Bytes::from).collect();
        for start in 0..=all.len() {
            for length in 0..=all.len() {
                let mut rest = parts.clone();
                assert_eq!(rest.take_front(start).len(), start);
                let (taken, end) = (rest.take_front(length), all.len().min(start + length));
                assert_eq!(&taken.joined()[..], &all[start..end]);
                assert_eq!(&rest.joined()[..], &all[end..]);
                let mut padded = all[start..end].to_vec();
                padded.resize(length, 0);
                assert_eq!(&taken.padded(length)[..], &padded[..]);
            }
        }
    }

    #[test]
    fn a_buffer_that_holds_a_chunk_is_not_copied() {
        let buffers = [(1_u8, 8192_usize), (2, 5000), (3, 3000)].map(|(byte, n)| Bytes::from(vec![byte; n]));
        let scheme = "2+1".parse().unwrap();
        let place =
            StripePlace { stripe: StripeId(1), group: GroupId(0), scheme, cells: 0b111, length: 16192 };
        let codec = Cauchy::default();
        let chunks = place.encode(&codec, buffers.iter().cloned().collect()).unwrap();
        assert_eq!(chunks[0].0.as_ptr(), buffers[0].as_ptr());
        assert!(chunks == place.encode(&codec, env::aligned::copy_of(&buffers).into()).unwrap());
    }
}
