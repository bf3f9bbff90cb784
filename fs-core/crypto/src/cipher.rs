//! Encrypts independent messages under one long-lived key.
//!
//! AES-256-GCM-SIV (RFC 8452) derives a key for each nonce, so random nonces are safe for far more messages than
//! with GCM. A repeated nonce would reveal only whether two messages are equal.

use crate::{Key, TAG_BYTES};
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// A key, ready for one purpose.
pub struct Cipher(LessSafeKey);

impl Cipher {
    /// The bytes that [`Cipher::seal`] adds.
    pub const OVERHEAD: usize = NONCE_LEN + TAG_BYTES;

    /// Ciphers of different purposes cannot open each other's messages.
    #[must_use]
    #[expect(clippy::expect_used, reason = "the key has the algorithm's length")]
    pub fn new(key: &Key, purpose: &str) -> Cipher {
        let key = UnboundKey::new(&AES_256_GCM_SIV, key.derive(purpose, &[]).as_bytes());
        Cipher(LessSafeKey::new(key.expect("a 256-bit key")))
    }

    /// The ciphertext, its tag and a random nonce. `context` is authenticated but not stored.
    #[must_use]
    #[expect(clippy::expect_used, reason = "fails only for messages over 64 GiB")]
    pub fn seal(&self, context: &[u8], plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = crate::random();
        let mut sealed = Vec::with_capacity(plain.len() + Cipher::OVERHEAD);
        sealed.extend_from_slice(plain);
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut sealed)
            .expect("a message of a possible length");
        sealed.extend_from_slice(&nonce);
        sealed
    }

    /// `None` if the key or the context is another, or any bit has changed.
    #[must_use]
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (rest, nonce) = sealed.split_last_chunk::<NONCE_LEN>()?;
        let (mut plain, nonce) = (rest.to_vec(), Nonce::assume_unique_for_key(*nonce));
        let length = self.0.open_in_place(nonce, Aad::from(context), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unchanged_message_opens() {
        let key = Key::generate();
        let cipher = Cipher::new(&key, "a");
        let sealed = cipher.seal(b"context", b"text");
        assert_eq!(cipher.open(b"context", &sealed).unwrap(), b"text");
        assert_ne!(cipher.seal(b"context", b"text"), sealed);
        assert_eq!(cipher.open(b"other", &sealed), None);
        assert_eq!(Cipher::new(&key, "b").open(b"context", &sealed), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(cipher.open(b"context", &changed), None);
            assert_eq!(cipher.open(b"context", &sealed[..at]), None);
        }
    }

    #[test]
    fn the_stored_form_is_frozen() {
        let cipher = Cipher::new(&Key::from_bytes(&[7; 32]).unwrap(), "a");
        let sealed = b"\x6e\xaf\x51\xa0\x4e\x60\x41\x5e\x18\xef\xa3\x1f\x81\x18\x72\x1d\
            \x27\xa9\x3c\x15\x00\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b";
        assert_eq!(cipher.open(b"context", sealed).unwrap(), b"text");
    }
}
