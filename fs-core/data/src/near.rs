//! Reads parity in the reader's zone in the place of data in other zones.
//!
//! Computing a block takes that block of D chunks. So this saves traffic only where D chunks are read anyway: for
//! a whole stripe, and for any part of a mirrored one.

use crate::{Codec, DataError, StripePlace};
use bytes::Bytes;
use std::ops::Range;
use types::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX};

const BLOCK: u32 = BLOCK_BYTES as u32;

/// A read that uses some parity.
pub struct NearRead {
    /// The D chunks to fetch. Each stands for the data chunk of its position.
    pub chunks: Vec<usize>,
    /// The blocks to fetch of each.
    pub blocks: Range<u16>,
    place: StripePlace,
    length: usize,
    /// The bytes of the first block that are not wanted.
    skipped: usize,
}

impl NearRead {
    /// Plans the read of a range that is in the stripe and not empty; `None` if parity saves nothing. `is_near`
    /// returns whether a chunk is ready in the reader's zone.
    #[must_use]
    pub fn plan(place: &StripePlace, range: Range<u32>, is_near: impl Fn(usize) -> bool) -> Option<NearRead> {
        let data = place.scheme.data();
        if (data > 1 && range != (0..place.length)) || place.chunk_length() as usize > CHUNK_BYTES_MAX {
            return None;
        }
        let mut parity = (data..place.scheme.width()).filter(|index| is_near(*index)).peekable();
        parity.peek()?;
        let chunks: Vec<usize> = (0..data)
            .map(|index| if is_near(index) { index } else { parity.next().unwrap_or(index) })
            .collect();
        // A chunk has at most 256 blocks.
        let blocks = (range.start / BLOCK) as u16..range.end.min(place.chunk_length()).div_ceil(BLOCK) as u16;
        let (length, skipped) = (range.len(), (range.start % BLOCK) as usize);
        let uses_parity = chunks.iter().any(|index| *index >= data);
        uses_parity.then_some(NearRead { chunks, blocks, place: *place, length, skipped })
    }

    /// The parts of the range, from the verified blocks of [`NearRead::chunks`] in that order.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn decode(&self, codec: &dyn Codec, mut fetched: Vec<Bytes>) -> Result<Vec<Bytes>, DataError> {
        let mut present: Vec<Option<&[u8]>> = vec![None; self.place.scheme.width()];
        for (index, bytes) in self.chunks.iter().zip(&fetched) {
            present[*index] = Some(&bytes[..]);
        }
        let missing: Vec<usize> = (0..fetched.len()).filter(|index| present[*index].is_none()).collect();
        let made = codec.reconstruct(self.place.scheme, &present, &missing);
        let made = made.map_err(|error| DataError::Invalid(error.to_string()))?;
        for (index, bytes) in missing.into_iter().zip(made) {
            fetched[index] = bytes.into();
        }
        let mut left = self.length;
        for bytes in &mut fetched {
            *bytes = bytes.slice(self.skipped..bytes.len().min(self.skipped + left));
            left -= bytes.len();
        }
        Ok(fetched)
    }
}
