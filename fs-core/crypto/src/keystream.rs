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
}
