//! Turns a stripe's plain bytes into its stored bytes and back: each block is compressed, then encrypted.
//!
//! The block lengths and the tags go into the stripe's record, so the stored bytes are never longer than the plain ones.

use bytes::Bytes;
use crypto::{Key, StripeCipher, TAG_BYTES};
use env::aligned::AlignedBuf;
use namespace::encoding::{BLOCK_BYTES, Codec, Encoding};
use std::ops::Range;

/// A block is stored compressed if that saves 1/`BLOCK_GAIN` of it.
const BLOCK_GAIN: usize = 8;
/// After a block that does not compress, up to this many are stored without a try.
const SKIPPED_MAX: usize = 8;
const ZSTD_LEVEL: i32 = 1;
/// Blocks between two yields to other tasks.
const BLOCKS_PER_TURN: usize = 8;

/// Compresses successive blocks, and backs off while they do not shrink.
struct Compressor {
    zstd: Option<zstd::bulk::Compressor<'static>>,
    scratch: Vec<u8>,
    /// Blocks still to skip, and how many to skip after the next failure.
    skip: usize,
    back_off: usize,
}

impl Compressor {
    fn new(codec: Codec) -> Option<Compressor> {
        let zstd = match codec {
            Codec::None => return None,
            Codec::Lz4 => None,
            Codec::Zstd => Some(zstd::bulk::Compressor::new(ZSTD_LEVEL).ok()?),
        };
        let scratch = vec![0; lz4_flex::block::get_maximum_output_size(BLOCK_BYTES)];
        Some(Compressor { zstd, scratch, skip: 0, back_off: 0 })
    }

    /// `None` if it does not pay.
    fn compress(&mut self, block: &[u8]) -> Option<&[u8]> {
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        let length = match &mut self.zstd {
            Some(zstd) => zstd.compress_to_buffer(block, &mut self.scratch[..]).ok(),
            None => lz4_flex::block::compress_into(block, &mut self.scratch).ok(),
        };
        let most = block.len() - block.len().div_ceil(BLOCK_GAIN);
        let Some(length) = length.filter(|length| (1..=most).contains(length)) else {
            self.skip = self.back_off;
            self.back_off = (2 * self.back_off).clamp(1, SKIPPED_MAX);
            return None;
        };
        self.back_off = 0;
        Some(&self.scratch[..length])
    }
}

/// The stored bytes, with their encoding unless they are the plain ones. `key` comes with its id.
pub(super) async fn encode(
    plain: Bytes,
    codec: Codec,
    key: Option<(u64, &Key)>,
) -> Result<(Bytes, Option<Box<Encoding>>), &'static str> {
    let mut compressor = Compressor::new(codec);
    if compressor.is_none() && key.is_none() {
        return Ok((plain, None));
    }
    let mut cipher = key.map(|(_, key)| StripeCipher::for_writing(key));
    let (mut stored, mut end) = (AlignedBuf::used(plain.len()), 0);
    let (mut lengths, mut tags) = (Vec::new(), Vec::new());
    for (number, block) in plain.chunks(BLOCK_BYTES).enumerate() {
        let compressed = compressor.as_mut().and_then(|compressor| compressor.compress(block));
        // Shorter than a block, which has 2^16 bytes.
        lengths.extend((compressed.map_or(0, <[u8]>::len) as u16).to_be_bytes());
        let block = compressed.unwrap_or(block);
        let out = &mut stored[end..end + block.len()];
        match &mut cipher {
            Some((cipher, _)) => tags.extend(cipher.seal(block, out).ok_or("the cipher failed")?),
            None => out.copy_from_slice(block),
        }
        end += block.len();
        if number % BLOCKS_PER_TURN == BLOCKS_PER_TURN - 1 {
            tokio::task::yield_now().await;
        }
    }
    let is_compressed = end < plain.len();
    if !is_compressed && key.is_none() {
        return Ok((plain, None));
    }
    let encoding = Encoding {
        // A stripe is at most 16 MiB long.
        stored_length: end as u32,
        codec: if is_compressed { codec } else { Codec::None },
        lengths: if is_compressed { lengths.into() } else { Bytes::new() },
        key: key.map_or(0, |(id, _)| id),
        salt: cipher.map(|(_, salt)| salt).unwrap_or_default(),
        tags: tags.into(),
    };
    Ok((stored.freeze().slice(..end), Some(Box::new(encoding))))
}

/// The blocks that hold a range of a stripe's plain bytes.
pub(super) struct Span<'a> {
    encoding: &'a Encoding,
    length: usize,
    blocks: Range<usize>,
    wanted: Range<usize>,
}

impl<'a> Span<'a> {
    /// `length` is the stripe's plain length. `None` if the range or the record is impossible.
    pub(super) fn new(encoding: &'a Encoding, length: u32, wanted: Range<u32>) -> Option<Span<'a>> {
        let (length, wanted) = (length as usize, wanted.start as usize..wanted.end as usize);
        let count = length.div_ceil(BLOCK_BYTES);
        let fits = encoding.lengths.len() == if encoding.codec == Codec::None { 0 } else { 2 * count }
            && encoding.tags.len() == if encoding.key == 0 { 0 } else { TAG_BYTES * count }
            && wanted.start < wanted.end
            && wanted.end <= length;
        let blocks = wanted.start / BLOCK_BYTES..wanted.end.div_ceil(BLOCK_BYTES);
        let span = Span { encoding, length, blocks, wanted };
        (fits && span.stored_sum(0..count) == encoding.stored_length as usize).then_some(span)
    }

    fn plain_length(&self, block: usize) -> usize {
        (self.length - block * BLOCK_BYTES).min(BLOCK_BYTES)
    }

    fn compressed_length(&self, block: usize) -> Option<usize> {
        let bytes = self.encoding.lengths.get(2 * block..)?.first_chunk()?;
        Some(usize::from(u16::from_be_bytes(*bytes))).filter(|length| *length > 0)
    }

    fn stored_sum(&self, blocks: Range<usize>) -> usize {
        blocks.map(|block| self.compressed_length(block).unwrap_or_else(|| self.plain_length(block))).sum()
    }

    /// The stored bytes that [`Span::decode`] needs.
    pub(super) fn stored(&self) -> Range<u32> {
        // Both are within `stored_length`.
        self.stored_sum(0..self.blocks.start) as u32..self.stored_sum(0..self.blocks.end) as u32
    }

    /// The wanted bytes; `None` if any block is not authentic or does not decompress.
    pub(super) fn decode(&self, mut stored: &[u8], key: Option<&Key>) -> Option<Bytes> {
        let cipher = match self.encoding.key {
            0 => None,
            _ => Some(StripeCipher::for_reading(key?, &self.encoding.salt)),
        };
        let first = self.blocks.start * BLOCK_BYTES;
        let mut plain = AlignedBuf::used((self.blocks.end * BLOCK_BYTES).min(self.length) - first);
        let (mut scratch, mut zstd) = (Vec::new(), None);
        for (block, out) in self.blocks.clone().zip(plain.chunks_mut(BLOCK_BYTES)) {
            let compressed = self.compressed_length(block);
            let mut input;
            (input, stored) = stored.split_at_checked(compressed.unwrap_or(out.len()))?;
            if let Some(cipher) = &cipher {
                scratch.resize(compressed.unwrap_or(0), 0);
                let tag = &self.encoding.tags[block * TAG_BYTES..][..TAG_BYTES];
                let opened = if compressed.is_some() { &mut scratch[..] } else { &mut *out };
                cipher.open(block as u32, input, tag, opened).then_some(())?;
                input = &scratch;
            } else if compressed.is_none() {
                out.copy_from_slice(input);
            }
            if compressed.is_some() && decompress(self.encoding.codec, &mut zstd, input, out)? != out.len() {
                return None;
            }
        }
        let wanted = self.wanted.start - first..self.wanted.end - first;
        // A small slice would keep all the blocks allocated.
        let is_small = 2 * wanted.len() < plain.len();
        Some(if is_small { Bytes::copy_from_slice(&plain[wanted]) } else { plain.freeze().slice(wanted) })
    }
}

fn decompress(
    codec: Codec,
    zstd: &mut Option<zstd::bulk::Decompressor<'static>>,
    input: &[u8],
    out: &mut [u8],
) -> Option<usize> {
    match codec {
        Codec::None => None,
        Codec::Lz4 => lz4_flex::block::decompress_into(input, out).ok(),
        Codec::Zstd => {
            if zstd.is_none() {
                *zstd = zstd::bulk::Decompressor::new().ok();
            }
            zstd.as_mut()?.decompress_to_buffer(input, out).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use env::{Random, SeededRandom};

    /// Text, noise and text again, with a short last block.
    fn mixed() -> Bytes {
        let mut noise = vec![0; 2 * BLOCK_BYTES];
        SeededRandom::new(1).fill(&mut noise);
        [&b"text ".repeat(30_000)[..], &noise, &b"more ".repeat(70_001)].concat().into()
    }

    fn read(
        stored: &[u8],
        encoding: &Encoding,
        key: &Key,
        length: usize,
        range: Range<u32>,
    ) -> Option<Bytes> {
        let span = Span::new(encoding, length as u32, range)?;
        span.decode(&stored[span.stored().start as usize..span.stored().end as usize], Some(key))
    }

    #[tokio::test]
    async fn every_range_comes_back_under_every_encoding() {
        let (plain, key) = (mixed(), Key::generate());
        let edges =
            [0, 1, 65_535, 65_536, 65_537, 200_000, 300_000, plain.len() as u32 - 1, plain.len() as u32];
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
            for with in [None, Some((key.id(), &key))] {
                let (stored, encoding) = encode(plain.clone(), codec, with).await.unwrap();
                assert_eq!(stored.len() < plain.len(), codec != Codec::None);
                let Some(encoding) = encoding else { continue };
                for (from, to) in edges.iter().flat_map(|a| edges.map(|b| (*a, b))).filter(|(a, b)| a < b) {
                    let found = read(&stored, &encoding, &key, plain.len(), from..to);
                    assert!(found == Some(plain.slice(from as usize..to as usize)), "{codec:?} {from}..{to}");
                }
            }
        }
    }

    #[tokio::test]
    async fn noise_is_stored_as_it_is() {
        let mut noise = vec![0; 300_000];
        SeededRandom::new(2).fill(&mut noise);
        let (stored, encoding) = encode(noise.clone().into(), Codec::Zstd, None).await.unwrap();
        assert!(stored == noise && encoding.is_none());
    }

    #[tokio::test]
    async fn a_changed_ciphertext_or_record_is_never_returned() {
        let (plain, key) = (mixed(), Key::generate());
        let all = 0..plain.len() as u32;
        let (stored, encoding) = encode(plain.clone(), Codec::Lz4, Some((key.id(), &key))).await.unwrap();
        let encoding = *encoding.unwrap();
        for at in (0..stored.len()).step_by(9973) {
            let mut changed = stored.to_vec();
            changed[at] ^= 1;
            assert!(read(&changed, &encoding, &key, plain.len(), all.clone()).is_none(), "byte {at}");
        }
        assert!(read(&stored, &encoding, &Key::generate(), plain.len(), all.clone()).is_none());
        for changed in [
            Encoding { salt: [0; 16], ..encoding.clone() },
            Encoding { tags: encoding.tags.slice(1..), ..encoding.clone() },
            Encoding { lengths: vec![0xff; encoding.lengths.len()].into(), ..encoding.clone() },
        ] {
            assert!(read(&stored, &changed, &key, plain.len(), all.clone()).is_none());
        }
    }
}
