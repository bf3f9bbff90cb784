//! AES-256 in counter mode, for data that must keep their length and are authenticated by other means.

use crate::Key;
use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};

const BLOCK_BYTES: u64 = 16;

/// Encrypts or decrypts `data`, which are at `offset` of a stream. A `nonce` must be used for one stream of a key only.
#[must_use]
#[expect(clippy::expect_used, reason = "the key and the counter have the algorithm's lengths")]
pub fn apply_keystream(key: &Key, nonce: u64, offset: u64, data: &[u8]) -> Vec<u8> {
    let cipher = UnboundCipherKey::new(&AES_256, key.as_bytes()).and_then(EncryptingKey::ctr);
    let counter = (u128::from(nonce) << 64 | u128::from(offset / BLOCK_BYTES)).to_be_bytes();
    let skipped = (offset % BLOCK_BYTES) as usize;
    let mut buffer = [&[0; BLOCK_BYTES as usize][..skipped], data].concat();
    let context = EncryptionContext::Iv128(counter.into());
    cipher.and_then(|cipher| cipher.less_safe_encrypt(&mut buffer, context)).expect("counter mode");
    buffer.drain(..skipped);
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_is_frozen_at_any_offset() {
        let key = Key::from_bytes(&[7; 32]).unwrap();
        assert_eq!(apply_keystream(&key, 5, 30, b"text"), b"\xf7\xb5\x6e\x4e");
    }

    /// Long inputs take each processor's vector code, here across a carry out of the counter's low 32 bits.
    /// The answer is from OpenSSL.
    #[test]
    fn a_long_stream_is_frozen() {
        let key = Key::from_bytes(&[7; 32]).unwrap();
        let plain: Vec<u8> = (0..251).cycle().take(5003).collect();
        let sealed = apply_keystream(&key, 5, ((1 << 32) - 100) * BLOCK_BYTES, &plain);
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &sealed);
        assert_eq!(hex::encode(digest), "f0c3803f8c9a51bf420548ae650af12b9516bf13d2cfbc9d51ab8800c81d5744");
    }
}
