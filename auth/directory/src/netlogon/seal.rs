//! The AES keys, credentials and sealed messages of a secure channel (MS-NRPC 3.1.4.3.1, 3.1.4.4.1, 3.3.4.2).

use aws_lc_rs::cipher::{
    AES_128, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext, UnboundCipherKey,
};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use env::Random;
use std::io;
use std::sync::Arc;

/// HMAC-SHA256 and AES-128, padding and flags.
const ALGORITHMS: [u8; 8] = [0x13, 0, 0x1a, 0, 0xff, 0xff, 0, 0];
/// The algorithms, sequence number, checksum and confounder take 8 bytes each; the rest is zero.
pub(super) const SIGNATURE_BYTES: usize = 56;

fn forged(_: Unspecified) -> io::Error {
    io::Error::other("a sealed message does not verify")
}

fn mac<const N: usize>(key: &[u8; 16], parts: &[&[u8]]) -> [u8; N] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat());
    std::array::from_fn(|at| tag.as_ref()[at])
}

fn twice(half: [u8; 8]) -> [u8; 16] {
    std::array::from_fn(|at| half[at % 8])
}

fn encrypt(key: &[u8; 16], iv: [u8; 8], data: &mut [u8]) -> io::Result<()> {
    let key = UnboundCipherKey::new(&AES_128, key).and_then(EncryptingKey::cfb8).map_err(forged)?;
    key.less_safe_encrypt(data, EncryptionContext::Iv128(twice(iv).into())).map(drop).map_err(forged)
}

fn decrypt(key: &[u8; 16], iv: [u8; 8], data: &mut [u8]) -> io::Result<()> {
    let key = UnboundCipherKey::new(&AES_128, key).and_then(DecryptingKey::cfb8).map_err(forged)?;
    key.decrypt(data, DecryptionContext::Iv128(twice(iv).into())).map(drop).map_err(forged)
}

pub(super) fn session_key(nt_hash: &[u8; 16], client: &[u8; 8], server: &[u8; 8]) -> [u8; 16] {
    mac(nt_hash, &[client, server])
}

pub(super) fn credential(key: &[u8; 16], mut challenge: [u8; 8]) -> io::Result<[u8; 8]> {
    encrypt(key, [0; 8], &mut challenge)?;
    Ok(challenge)
}

/// The client's end of one connection.
pub(super) struct Sealer {
    key: [u8; 16],
    /// Counts the messages of both directions.
    sequence: u32,
    random: Arc<dyn Random>,
    /// The NL_AUTH_MESSAGE of the bind, with the NetBIOS names of domain and computer.
    pub(super) greeting: Vec<u8>,
}

impl Sealer {
    pub(super) fn new(key: [u8; 16], random: Arc<dyn Random>, domain: &str, computer: &str) -> Sealer {
        let greeting = [&[0, 0, 0, 0, 3, 0, 0, 0], format!("{domain}\0{computer}\0").as_bytes()].concat();
        Sealer { key, sequence: 0, random, greeting }
    }

    fn next_sequence(&mut self, direction: u8) -> [u8; 8] {
        let [a, b, c, d] = self.sequence.to_be_bytes();
        self.sequence = self.sequence.wrapping_add(1);
        [a, b, c, d, direction, 0, 0, 0]
    }

    fn sealing_key(&self) -> [u8; 16] {
        self.key.map(|byte| byte ^ 0xf0)
    }

    /// Encrypts `data`, and returns its signature.
    pub(super) fn seal(&mut self, data: &mut [u8]) -> io::Result<Vec<u8>> {
        let mut sequence = self.next_sequence(0x80);
        let mut message = [&self.random.next().to_le_bytes()[..], data].concat();
        let checksum: [u8; 8] = mac(&self.key, &[&ALGORITHMS, &message]);
        encrypt(&self.sealing_key(), sequence, &mut message)?;
        encrypt(&self.key, checksum, &mut sequence)?;
        data.copy_from_slice(&message[8..]);
        Ok([&ALGORITHMS[..], &sequence, &checksum, &message[..8], &[0; SIGNATURE_BYTES - 32]].concat())
    }

    /// Decrypts and verifies the server's next message.
    pub(super) fn unseal(&mut self, data: &[u8], signature: &[u8]) -> io::Result<Vec<u8>> {
        let &[ALGORITHMS, mut sent_sequence, checksum, confounder, ..] = signature.as_chunks::<8>().0 else {
            return Err(forged(Unspecified));
        };
        let (sequence, mut message) = (self.next_sequence(0), [&confounder[..], data].concat());
        decrypt(&self.key, checksum, &mut sent_sequence)?;
        decrypt(&self.sealing_key(), sequence, &mut message)?;
        let expected = [sequence, mac(&self.key, &[&ALGORITHMS, &message])].concat();
        verify_slices_are_equal(&expected, &[sent_sequence, checksum].concat()).map_err(forged)?;
        Ok(message.split_off(8))
    }
}
