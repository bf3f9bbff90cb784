//! Signs and encrypts the messages of an established context (RFC 4121 section 4.2).
//!
//! The sequence numbers of received tokens are not checked: RPCSEC_GSS has its own, SPNEGO sends one token, and
//! the LDAP client checks them itself.

use crate::cipher::{BLOCK, Cipher, Enctype, Mac};
use std::sync::atomic::{AtomicU64, Ordering};

const HEADER: usize = 16;
const MIC: [u8; 2] = [4, 4];
const WRAP: [u8; 2] = [5, 4];

const SENT_BY_ACCEPTOR: u8 = 1;
const SEALED: u8 = 2;
const ACCEPTOR_SUBKEY: u8 = 4;

const ACCEPTOR_SEAL: u32 = 22;
const ACCEPTOR_SIGN: u32 = 23;
const INITIATOR_SEAL: u32 = 24;
const INITIATOR_SIGN: u32 = 25;

/// One side of a context. Any number of threads can use it at once.
pub struct Protection {
    key: Vec<u8>,
    /// [`SENT_BY_ACCEPTOR`] or 0.
    side_flag: u8,
    /// [`ACCEPTOR_SUBKEY`] or 0.
    subkey_flag: u8,
    sequence: AtomicU64,
    signing: Mac,
    verifying: Mac,
    sealing: Cipher,
    unsealing: Cipher,
}

impl Protection {
    pub(crate) fn new(accepted: &crate::gss::Accepted) -> Option<Protection> {
        let crate::gss::Accepted { enctype, key, is_acceptor_subkey, send_sequence, .. } = accepted;
        Protection::of_side(true, *enctype, key, *is_acceptor_subkey, *send_sequence)
    }

    pub(crate) fn of_side(
        is_acceptor: bool,
        enctype: u32,
        key: &[u8],
        is_acceptor_subkey: bool,
        sequence: u64,
    ) -> Option<Protection> {
        let enctype = Enctype::of(enctype).filter(|enctype| enctype.key_bytes == key.len())?;
        let (acceptor, initiator) = ((ACCEPTOR_SIGN, ACCEPTOR_SEAL), (INITIATOR_SIGN, INITIATOR_SEAL));
        let ((sign, seal), (verify, unseal)) =
            if is_acceptor { (acceptor, initiator) } else { (initiator, acceptor) };
        Some(Protection {
            key: key.to_vec(),
            side_flag: if is_acceptor { SENT_BY_ACCEPTOR } else { 0 },
            subkey_flag: if is_acceptor_subkey { ACCEPTOR_SUBKEY } else { 0 },
            sequence: sequence.into(),
            signing: enctype.checksum(key, sign).ok()?,
            verifying: enctype.checksum(key, verify).ok()?,
            sealing: enctype.cipher(key, seal).ok()?,
            unsealing: enctype.cipher(key, unseal).ok()?,
        })
    }

    /// The key from which SMB derives its own: 16 or 32 bytes.
    #[must_use]
    pub fn session_key(&self) -> &[u8] {
        &self.key
    }

    fn header(&self, kind: [u8; 2], flags: u8, filler: [u8; 5]) -> Vec<u8> {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        [&kind[..], &[flags | self.side_flag | self.subkey_flag], &filler, &sequence].concat()
    }

    /// The header and the rest of a peer's token.
    fn split<'a>(&self, token: &'a [u8], kind: [u8; 2], flags: u8) -> Option<(&'a [u8; HEADER], &'a [u8])> {
        let known = SENT_BY_ACCEPTOR | ACCEPTOR_SUBKEY | flags;
        let expected = flags | self.subkey_flag | (self.side_flag ^ SENT_BY_ACCEPTOR);
        token
            .split_first_chunk::<HEADER>()
            .filter(|(header, _)| header[..2] == kind && header[2] & known == expected && header[3] == 0xff)
    }

    /// The MIC token of the concatenation of `parts`.
    #[must_use]
    pub fn sign(&self, parts: &[&[u8]]) -> Vec<u8> {
        let header = self.header(MIC, 0, [0xff; 5]);
        let checksum = self.signing.sign(&[parts, &[&header[..]]].concat());
        [header, checksum].concat()
    }

    /// Whether `token` is the peer's MIC of `message`.
    #[must_use]
    pub fn verify(&self, message: &[u8], token: &[u8]) -> bool {
        self.split(token, MIC, 0)
            .is_some_and(|(header, checksum)| self.verifying.verify(&[message, header], checksum).is_ok())
    }

    /// The encrypted Wrap token of the concatenation of `parts`; `None` if the system has no randomness.
    #[must_use]
    pub fn seal(&self, parts: &[&[u8]]) -> Option<Vec<u8>> {
        let header = self.header(WRAP, SEALED, [0xff, 0, 0, 0, 0]);
        let mut token = Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + 6 * BLOCK);
        token.extend_from_slice(&header);
        token.resize(HEADER + BLOCK, 0);
        aws_lc_rs::rand::fill(&mut token[HEADER..]).ok()?;
        parts.iter().for_each(|part| token.extend_from_slice(part));
        token.extend_from_slice(&header);
        self.sealing.encrypt(&mut token, HEADER).ok().map(|()| token)
    }

    /// Decrypts the peer's Wrap token. Returns a buffer and the offset at which the message begins in it.
    #[must_use]
    pub fn unseal(&self, token: &[u8]) -> Option<(Vec<u8>, usize)> {
        let (header, body) = self.split(token, WRAP, SEALED)?;
        let count = |at: usize| usize::from(u16::from_be_bytes([header[at], header[at + 1]]));
        let (filler, rotation) = (count(4), count(6).checked_rem(body.len())?);
        let mut buffer = [&body[rotation..], &body[..rotation]].concat();
        self.unsealing.decrypt(&mut buffer).ok()?;
        let end = buffer.len().checked_sub(HEADER + filler).filter(|end| *end >= BLOCK)?;
        // The encrypted copy of the header has no rotation count.
        let copy = &buffer[end + filler..];
        if copy[..6] != header[..6] || copy[8..] != header[8..] {
            return None;
        }
        buffer.truncate(end);
        Some((buffer, BLOCK))
    }
}
