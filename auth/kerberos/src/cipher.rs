//! The AES encryption types: RFC 3962 with SHA-1, and RFC 8009 with SHA-2.
//!
//! MIT's library has them too, but it encrypts 0.11 GB/s, and one message of a context at a time.

use aws_lc_rs::cipher::{
    AES_128, AES_256, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext, UnboundCipherKey,
};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::{hmac, pbkdf2};
use std::num::NonZeroU32;

/// Bytes of an AES block, and of the confounder that precedes a plaintext.
pub(crate) const BLOCK: usize = 16;

/// The last byte of a derivation constant.
const CHECKSUM: u8 = 0x99;
const ENCRYPTION: u8 = 0xaa;
const INTEGRITY: u8 = 0x55;

/// The default count of PBKDF2 (RFC 3962 section 4).
const ITERATIONS: u32 = 4096;

/// An encryption type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Enctype {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    pub(crate) key_bytes: usize,
    tag_bytes: usize,
    hash: hmac::Algorithm,
}

impl Enctype {
    /// `None` for those that are not accepted.
    pub(crate) fn of(number: u32) -> Option<Enctype> {
        let (name, key_bytes, tag_bytes, hash) = match number {
            17 => ("aes128-cts-hmac-sha1-96", 16, 12, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
            18 => ("aes256-cts-hmac-sha1-96", 32, 12, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
            19 => ("aes128-cts-hmac-sha256-128", 16, 16, hmac::HMAC_SHA256),
            20 => ("aes256-cts-hmac-sha384-192", 32, 24, hmac::HMAC_SHA384),
            _ => return None,
        };
        Some(Enctype { number, name, key_bytes, tag_bytes, hash })
    }

    fn is_sha2(self) -> bool {
        self.number >= 19
    }

    fn derive(self, key: &[u8], usage: u32, purpose: u8) -> Result<Vec<u8>, Unspecified> {
        let constant = [&usage.to_be_bytes()[..], &[purpose]].concat();
        if self.is_sha2() {
            let bytes = if purpose == ENCRYPTION { self.key_bytes } else { self.tag_bytes };
            let input = [&[0, 0, 0, 1], &constant[..], &[0], &(bytes as u32 * 8).to_be_bytes()].concat();
            return Ok(hmac::sign(&hmac::Key::new(self.hash, key), &input).as_ref()[..bytes].to_vec());
        }
        self.derive_sha1(key, &constant)
    }

    /// The long-term key of a password, for the types with SHA-1 (RFC 3962 section 4).
    pub(crate) fn string_to_key(self, password: &str, salt: &str) -> Result<Vec<u8>, Unspecified> {
        self.stretch(password, salt, ITERATIONS)
    }

    fn stretch(self, password: &str, salt: &str, iterations: u32) -> Result<Vec<u8>, Unspecified> {
        let (mut key, iterations) =
            (vec![0; self.key_bytes], NonZeroU32::new(iterations).ok_or(Unspecified)?);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA1, iterations, salt.as_bytes(), password.as_bytes(), &mut key);
        self.derive_sha1(&key, b"kerberos")
    }

    fn derive_sha1(self, key: &[u8], constant: &[u8]) -> Result<Vec<u8>, Unspecified> {
        // Each block is the encryption of the one before it, which is CBC over zeros.
        let mut derived = n_fold(constant).to_vec();
        derived.resize(self.key_bytes, 0);
        encrypt_cbc(&EncryptingKey::cbc(aes(key)?)?, &mut derived)?;
        Ok(derived)
    }

    fn mac(self, key: &[u8], usage: u32, purpose: u8) -> Result<Mac, Unspecified> {
        Ok(Mac { key: hmac::Key::new(self.hash, &self.derive(key, usage, purpose)?), bytes: self.tag_bytes })
    }

    /// The keyed checksum of one key usage.
    pub(crate) fn checksum(self, key: &[u8], usage: u32) -> Result<Mac, Unspecified> {
        self.mac(key, usage, CHECKSUM)
    }

    /// The authenticated encryption of one key usage.
    pub(crate) fn cipher(self, key: &[u8], usage: u32) -> Result<Cipher, Unspecified> {
        let derived = self.derive(key, usage, ENCRYPTION)?;
        Ok(Cipher {
            encrypting: EncryptingKey::cbc(aes(&derived)?)?,
            decrypting: DecryptingKey::cbc(aes(&derived)?)?,
            mac: self.mac(key, usage, INTEGRITY)?,
            tags_ciphertext: self.is_sha2(),
        })
    }
}

/// A truncated HMAC.
pub(crate) struct Mac {
    key: hmac::Key,
    bytes: usize,
}

impl Mac {
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> Vec<u8> {
        let mut context = hmac::Context::with_key(&self.key);
        parts.iter().for_each(|part| context.update(part));
        context.sign().as_ref()[..self.bytes].to_vec()
    }

    pub(crate) fn verify(&self, parts: &[&[u8]], tag: &[u8]) -> Result<(), Unspecified> {
        verify_slices_are_equal(&self.sign(parts), tag)
    }
}

/// CBC with ciphertext stealing, and an HMAC.
pub(crate) struct Cipher {
    encrypting: EncryptingKey,
    decrypting: DecryptingKey,
    mac: Mac,
    tags_ciphertext: bool,
}

impl Cipher {
    /// Encrypts `buffer[start..]` in place and appends the tag. That part is a confounder and at least one byte.
    pub(crate) fn encrypt(&self, buffer: &mut Vec<u8>, start: usize) -> Result<(), Unspecified> {
        let (end, length) = (buffer.len(), buffer.len() - start);
        if length <= BLOCK {
            return Err(Unspecified);
        }
        let of_plaintext = (!self.tags_ciphertext).then(|| self.mac.sign(&[&buffer[start..]]));
        buffer.resize(start + length.next_multiple_of(BLOCK), 0);
        encrypt_cbc(&self.encrypting, &mut buffer[start..])?;
        swap_last_blocks(buffer);
        buffer.truncate(end);
        let tag = of_plaintext.unwrap_or_else(|| self.mac.sign(&[&[0; BLOCK], &buffer[start..]]));
        buffer.extend(tag);
        Ok(())
    }

    /// Replaces a ciphertext and its tag with the confounder and the plaintext.
    pub(crate) fn decrypt(&self, buffer: &mut Vec<u8>) -> Result<(), Unspecified> {
        let length =
            buffer.len().checked_sub(self.mac.bytes).filter(|length| *length > BLOCK).ok_or(Unspecified)?;
        let tag = buffer.split_off(length);
        if self.tags_ciphertext {
            self.mac.verify(&[&[0; BLOCK], buffer], &tag)?;
        }
        // The plaintext was padded with zeros, so decrypting the last whole block reveals the stolen bytes.
        let padded = length.next_multiple_of(BLOCK);
        let mut block = buffer[padded - 2 * BLOCK..padded - BLOCK].to_vec();
        self.decrypt_cbc(&mut block)?;
        buffer.extend_from_slice(&block[BLOCK - (padded - length)..]);
        swap_last_blocks(buffer);
        self.decrypt_cbc(buffer)?;
        buffer.truncate(length);
        if self.tags_ciphertext { Ok(()) } else { self.mac.verify(&[buffer], &tag) }
    }

    fn decrypt_cbc(&self, blocks: &mut [u8]) -> Result<(), Unspecified> {
        self.decrypting.decrypt(blocks, DecryptionContext::Iv128([0; BLOCK].into())).map(drop)
    }
}

fn encrypt_cbc(key: &EncryptingKey, blocks: &mut [u8]) -> Result<(), Unspecified> {
    key.less_safe_encrypt(blocks, EncryptionContext::Iv128([0; BLOCK].into())).map(drop)
}

fn aes(key: &[u8]) -> Result<UnboundCipherKey, Unspecified> {
    UnboundCipherKey::new(if key.len() == 16 { &AES_128 } else { &AES_256 }, key)
}

fn swap_last_blocks(buffer: &mut [u8]) {
    let start = buffer.len() - 2 * BLOCK;
    buffer[start..].rotate_left(BLOCK);
}

/// Stretches a constant of at most eight bytes to one block (RFC 3961 section 5.1): copies, each rotated by 13 more
/// bits, are cut into blocks, which are added with end-around carry.
fn n_fold(constant: &[u8]) -> [u8; BLOCK] {
    let bits = 8 * constant.len();
    let value = constant.iter().fold(0, |value, byte| value << 8 | u128::from(*byte));
    let copy = |index: usize| {
        let by = 13 * index % bits;
        ((value >> by) | (value << (bits - by))).to_be_bytes().into_iter().skip(BLOCK - constant.len())
    };
    let copies: Vec<u8> = (0..BLOCK >> constant.len().trailing_zeros()).flat_map(copy).collect();
    let add = |sum: u128, block: &[u8; BLOCK]| {
        let (sum, carry) = sum.overflowing_add(u128::from_be_bytes(*block));
        sum + u128::from(carry)
    };
    copies.as_chunks::<BLOCK>().0.iter().fold(0, add).to_be_bytes()
}

#[cfg(test)]
mod vectors;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_survives_and_every_changed_byte_is_noticed() {
        for enctype in (17..=20).filter_map(Enctype::of) {
            let cipher = enctype.cipher(&vec![7; enctype.key_bytes], 24).unwrap();
            for length in BLOCK + 1..=4 * BLOCK {
                let plain: Vec<u8> = (0..length as u8).collect();
                let mut sealed = plain.clone();
                cipher.encrypt(&mut sealed, 0).unwrap();
                for at in 0..sealed.len() {
                    let mut changed = sealed.clone();
                    changed[at] ^= 1;
                    assert!(cipher.decrypt(&mut changed).is_err());
                    assert!(cipher.decrypt(&mut sealed[..at].to_vec()).is_err());
                }
                cipher.decrypt(&mut sealed).unwrap();
                assert_eq!(sealed, plain);
            }
        }
    }
}
