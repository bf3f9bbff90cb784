//! The key operations that a Kerberos client needs (RFC 3961 section 3).

use crate::cipher::{BLOCK, Enctype};
use crate::messages::Protection;

/// A key of one of the two AES types of Active Directory.
pub struct Key {
    enctype: Enctype,
    bytes: Vec<u8>,
}

fn enctype_of(number: u32) -> Option<Enctype> {
    Enctype::of(number).filter(|_| Key::ENCTYPES.contains(&number))
}

impl Key {
    /// The encryption types, the preferred one first.
    pub const ENCTYPES: [u32; 2] = [18, 17];

    /// `None` for another type or a wrong length.
    #[must_use]
    pub fn new(enctype: u32, bytes: &[u8]) -> Option<Key> {
        let enctype = enctype_of(enctype).filter(|enctype| enctype.key_bytes == bytes.len())?;
        Some(Key { enctype, bytes: bytes.to_vec() })
    }

    /// The long-term key of a password.
    #[must_use]
    pub fn from_password(enctype: u32, password: &str, salt: &str) -> Option<Key> {
        Key::new(enctype, &enctype_of(enctype)?.string_to_key(password, salt).ok()?)
    }

    /// A random key of the same type.
    #[must_use]
    pub fn subkey(&self) -> Option<Key> {
        let mut bytes = vec![0; self.bytes.len()];
        aws_lc_rs::rand::fill(&mut bytes).ok()?;
        Some(Key { enctype: self.enctype, bytes })
    }

    /// The number of its encryption type.
    #[must_use]
    pub fn enctype(&self) -> u32 {
        self.enctype.number
    }

    /// The key itself.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Encrypts at least one byte.
    #[must_use]
    pub fn encrypt(&self, usage: u32, plaintext: &[u8]) -> Option<Vec<u8>> {
        let mut buffer = vec![0; BLOCK];
        aws_lc_rs::rand::fill(&mut buffer).ok()?;
        buffer.extend_from_slice(plaintext);
        self.enctype.cipher(&self.bytes, usage).ok()?.encrypt(&mut buffer, 0).ok()?;
        Some(buffer)
    }

    /// `None` unless the ciphertext was made with this key and usage.
    #[must_use]
    pub fn decrypt(&self, usage: u32, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let mut buffer = ciphertext.to_vec();
        self.enctype.cipher(&self.bytes, usage).ok()?.decrypt(&mut buffer).ok()?;
        Some(buffer.split_off(BLOCK))
    }

    /// The type and the value of a keyed checksum (RFC 3962 section 7).
    #[must_use]
    pub fn checksum(&self, usage: u32, message: &[u8]) -> Option<(u32, Vec<u8>)> {
        let kind = if self.enctype.number == 17 { 15 } else { 16 };
        Some((kind, self.enctype.checksum(&self.bytes, usage).ok()?.sign(&[message])))
    }

    /// The client's side of a context with this key, whose first message has the number `sequence`.
    #[must_use]
    pub fn protect_initiator(&self, is_acceptor_subkey: bool, sequence: u64) -> Option<Protection> {
        Protection::of_side(false, self.enctype.number, &self.bytes, is_acceptor_subkey, sequence)
    }
}
