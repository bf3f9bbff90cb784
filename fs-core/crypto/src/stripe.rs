//! Encrypts the blocks of one stripe with AES-256-GCM.
//!
//! A nonce is a block's number, so it is unique only as long as the key is used for a single stripe. Therefore
//! [`StripeCipher::for_writing`] draws the salt itself, and counts the blocks itself.

use crate::{Key, TAG_BYTES};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// With the filesystem's key, it gives the stripe's key.
pub type Salt = [u8; 16];

/// The key of one stripe.
pub struct StripeCipher {
    key: LessSafeKey,
    /// The number of the next block to seal; `None` in a cipher for reading.
    next: Option<u32>,
}

impl StripeCipher {
    /// A key that has never been used, and its salt.
    #[must_use]
    pub fn for_writing(key: &Key) -> (StripeCipher, Salt) {
        let salt = crate::random();
        (StripeCipher { next: Some(0), ..StripeCipher::for_reading(key, &salt) }, salt)
    }

    /// The key of an existing stripe.
    #[must_use]
    #[expect(clippy::expect_used, reason = "the key has the algorithm's length")]
    pub fn for_reading(key: &Key, salt: &Salt) -> StripeCipher {
        let key = UnboundKey::new(&AES_256_GCM, key.derive("stripe", salt).as_bytes());
        StripeCipher { key: LessSafeKey::new(key.expect("a 256-bit key")), next: None }
    }

    /// Encrypts the next block into `out`, and returns its tag. `None` if the lengths differ, or if this cipher is
    /// for reading.
    pub fn seal(&mut self, plain: &[u8], out: &mut [u8]) -> Option<[u8; TAG_BYTES]> {
        let block = self.next?;
        self.next = block.checked_add(1);
        let mut tag = [0; TAG_BYTES];
        self.key.seal_out_of_place_scatter(nonce(block), Aad::empty(), plain, out, &[], &mut tag).ok()?;
        Some(tag)
    }

    /// Decrypts a block into `out`. After `false`, the block is not authentic and `out` must not be used.
    #[must_use]
    pub fn open(&self, block: u32, sealed: &[u8], tag: &[u8], out: &mut [u8]) -> bool {
        tag.len() == TAG_BYTES
            && self.key.open_separate_gather(nonce(block), Aad::empty(), sealed, tag, out).is_ok()
    }
}

fn nonce(block: u32) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 4..].copy_from_slice(&block.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_frozen_and_a_reader_cannot_seal() {
        let mut cipher = StripeCipher::for_reading(&Key::from_bytes(&[7; 32]).unwrap(), &[9; 16]);
        let stored = b"\xc3\x3c\x0e\xb2\x89\x1b\xbc\x08\x33\x1a\xdd\x91\x87\x3c\x16\x24\xc7\x20\x44\x04";
        let (sealed, tag) = stored.split_at(4);
        let mut out = [0; 4];
        assert!(cipher.open(1, sealed, tag, &mut out) && out == *b"text");
        assert!(!cipher.open(0, sealed, tag, &mut out) && !cipher.open(1, sealed, &tag[..8], &mut out));
        assert_eq!(cipher.seal(b"text", &mut out), None);
    }

    /// Long inputs take each processor's vector code. The tag, which covers the ciphertext, is from OpenSSL.
    #[test]
    fn a_long_block_is_frozen() {
        let reader = StripeCipher::for_reading(&Key::from_bytes(&[7; 32]).unwrap(), &[9; 16]);
        let mut cipher = StripeCipher { next: Some(0), ..reader };
        let plain: Vec<u8> = (0..251).cycle().take(5003).collect();
        let (mut sealed, mut opened) = (vec![0; plain.len()], vec![0; plain.len()]);
        let tag = cipher.seal(&plain, &mut sealed).unwrap();
        assert_eq!(hex::encode(tag), "772a37d5070d38a9540644eacf3086a2");
        assert!(cipher.open(0, &sealed, &tag, &mut opened) && opened == plain);
    }
}
