//! The bytes of an object: a header, then each stripe in blocks with checksums (`docs/formats/tier.md`).

use bytes::{BufMut, Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};
use namespace::tier::records::Object;
use std::ops::Range;
use types::StripeId;

pub(super) const HEADER: &[u8; 16] = b"plexus-tier 1\n\0\0";
const BLOCK: u32 = 16 << 10;
const CHECKSUM: u32 = 4;
const FRAME: u64 = (BLOCK + CHECKSUM) as u64;

/// The object's key in its store.
pub(super) fn key(object: &Object) -> String {
    key_of(object.fs.0, &object.nonce)
}

fn key_of(fs: u32, nonce: &[u8; 16]) -> String {
    format!("{}{:032x}", directory(fs), u128::from_be_bytes(*nonce))
}

/// The beginning of the keys of a filesystem's objects.
pub(super) fn directory(fs: u32) -> String {
    format!("tier/{fs}/")
}

/// Bytes that `length` bytes take with their checksums.
pub(super) fn framed_length(length: u32) -> u64 {
    u64::from(length) + u64::from(length.div_ceil(BLOCK) * CHECKSUM)
}

/// The length of the object.
pub(super) fn length(object: &Object) -> u64 {
    HEADER.len() as u64 + object.members.iter().map(|member| framed_length(member.length)).sum::<u64>()
}

/// Covers the block's identity, so that bytes from another place or object do not pass.
fn checksum(nonce: &[u8; 16], stripe: StripeId, block: u32, data: &[u8]) -> [u8; 4] {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in [&nonce[..], &stripe.0.to_le_bytes(), &block.to_le_bytes(), data] {
        digest.update(part);
    }
    (digest.finalize() as u32).to_le_bytes()
}

/// A stripe's stored bytes as they are in the object.
pub(super) fn frame(nonce: &[u8; 16], stripe: StripeId, data: &[u8]) -> Bytes {
    let mut framed =
        BytesMut::with_capacity(data.len() + data.len().div_ceil(BLOCK as usize) * CHECKSUM as usize);
    for (index, block) in (0..).zip(data.chunks(BLOCK as usize)) {
        framed.put_slice(block);
        framed.put_slice(&checksum(nonce, stripe, index, block));
    }
    framed.freeze()
}

/// The bytes of the object that are needed for `range` of a stripe; `None` if it has no such bytes.
pub(super) fn locate(object: &Object, stripe: StripeId, range: &Range<u32>) -> Option<Range<u64>> {
    let at = object.members.binary_search_by_key(&stripe, |member| member.stripe).ok()?;
    let length = object.members[at].length;
    let before = object.members[..at].iter().map(|member| framed_length(member.length)).sum::<u64>();
    let start = HEADER.len() as u64 + before;
    let end = (u64::from(range.end.div_ceil(BLOCK)) * FRAME).min(framed_length(length));
    (range.start < range.end && range.end <= length)
        .then(|| start + u64::from(range.start / BLOCK) * FRAME..start + end)
}

/// Verifies the bytes that [`locate`] has named, and returns `range` of the stripe.
pub(super) fn unframe(
    nonce: &[u8; 16],
    stripe: StripeId,
    range: &Range<u32>,
    framed: &[u8],
) -> Option<Bytes> {
    let mut data = BytesMut::with_capacity(range.len());
    for (index, frame) in (range.start / BLOCK..).zip(framed.chunks(FRAME as usize)) {
        let (block, stored) = frame.split_last_chunk::<4>()?;
        if *stored != checksum(nonce, stripe, index, block) {
            return None;
        }
        let from = range.start.saturating_sub(index * BLOCK) as usize;
        let to = (range.end.saturating_sub(index * BLOCK) as usize).min(block.len());
        data.put_slice(block.get(from..to)?);
    }
    (data.len() == range.len()).then(|| data.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use namespace::tier::records::{Member, ObjectState};
    use proptest::prelude::*;

    const NONCE: [u8; 16] = [7; 16];

    #[test]
    fn version_1_is_frozen() {
        assert_eq!(key_of(3, &NONCE), "tier/3/07070707070707070707070707070707");
        assert_eq!(frame(&NONCE, StripeId(9), b"abc"), b"abc\xb6\xcb\xcc\x33"[..]);
        assert_eq!(
            (HEADER, framed_length(16_384), framed_length(16_385)),
            (b"plexus-tier 1\n\0\0", 16_388, 16_393)
        );
    }

    proptest! {
        #[test]
        fn a_range_comes_back_unless_a_byte_has_changed(
            length in 1..4 * BLOCK, from in 0..4 * BLOCK, bytes in 1..3 * BLOCK, flip: usize,
        ) {
            let range = from % length..length.min(from % length + bytes);
            let (stripe, data) = (StripeId(2), (0..length).map(|at| (at % 251) as u8).collect::<Vec<u8>>());
            let members = vec![Member { stripe: StripeId(1), length: 5 }, Member { stripe, length }];
            let (fs, store, state) = (types::FsId(1), String::new(), ObjectState::Stored);
            let object = Object { fs, store, nonce: NONCE, created: 0, state, members };
            let whole = [&HEADER[..], &frame(&NONCE, StripeId(1), b"first"), &frame(&NONCE, stripe, &data)].concat();
            prop_assert_eq!(whole.len() as u64, super::length(&object));
            let at = locate(&object, stripe, &range).unwrap();
            let mut framed = whole[at.start as usize..at.end as usize].to_vec();
            let read = unframe(&NONCE, stripe, &range, &framed).unwrap();
            prop_assert_eq!(&read[..], &data[range.start as usize..range.end as usize]);
            prop_assert_eq!(unframe(&NONCE, StripeId(1), &range, &framed), None);
            framed[flip % (at.end - at.start) as usize] ^= 1;
            prop_assert_eq!(unframe(&NONCE, stripe, &range, &framed), None);
        }
    }
}
