//! NTLMv2 hashes, keys and signatures (MS-NLMP 3.3.2, 3.4).

use crate::ntlm::flag;
use hmac::{Hmac, KeyInit, Mac};
use md4::Md4;
use md5::{Digest, Md5};
use rc4::{Rc4, StreamCipher};

/// The NT hash of a password: MD4 of its UTF-16LE encoding.
#[must_use]
pub fn nt_hash(password: &str) -> [u8; 16] {
    Md4::digest(utf16(password)).into()
}

pub(crate) fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn keyed(key: &[u8; 16], parts: &[&[u8]]) -> Hmac<Md5> {
    // HMAC pads a short key with zeros to the block size.
    let mut block = [0; 64];
    block[..16].copy_from_slice(key);
    parts.iter().fold(Hmac::<Md5>::new(&block.into()), |mac, part| mac.chain_update(part))
}

pub(crate) fn hmac_md5(key: &[u8; 16], parts: &[&[u8]]) -> [u8; 16] {
    keyed(key, parts).finalize().into_bytes().into()
}

/// Compares in constant time.
pub(crate) fn verify_hmac_md5(key: &[u8; 16], parts: &[&[u8]], expected: &[u8]) -> bool {
    keyed(key, parts).verify_slice(expected).is_ok()
}

#[expect(clippy::expect_used, reason = "RC4 takes keys of 1 to 256 bytes")]
pub(crate) fn rc4<const N: usize>(key: &[u8; 16], mut data: [u8; N]) -> [u8; N] {
    <Rc4 as rc4::KeyInit>::new_from_slice(key).expect("a 16-byte key").apply_keystream(&mut data);
    data
}

/// The forms in which clients hash a user's name. Windows converts only letters that have exactly one counterpart, so
/// not `ß` or `ı`; Samba's table also lacks the newer Latin letters; libraries convert all letters, or only ASCII.
pub(crate) fn upper_cases(user: &str) -> Vec<String> {
    let paired = |c: char| c.to_uppercase().next().filter(|upper| upper.to_lowercase().eq([c])).unwrap_or(c);
    let older = |c: char| if ('\u{218}'..='\u{24f}').contains(&c) { c } else { paired(c) };
    let mut forms: Vec<String> = vec![
        user.chars().map(paired).collect(),
        user.chars().map(older).collect(),
        user.to_uppercase(),
        user.to_ascii_uppercase(),
    ];
    forms.dedup();
    forms
}

/// NTOWFv2. Letters beyond ASCII in `user` must be converted already, by [`upper_cases`].
pub(crate) fn response_key(nt_hash: &[u8; 16], user: &str, domain: &str) -> [u8; 16] {
    hmac_md5(nt_hash, &[&utf16(&user.to_ascii_uppercase()), &utf16(domain)])
}

/// Signs the first message of one direction, with extended session security (MS-NLMP 3.4.4.2).
pub(crate) struct Signer {
    signing_key: [u8; 16],
    /// Encrypts the checksum, if a key was exchanged.
    sealing_key: Option<[u8; 16]>,
}

impl Signer {
    const VERSION: [u8; 4] = [1, 0, 0, 0];
    const SEQUENCE: [u8; 4] = [0; 4];

    pub(crate) fn client(session_key: &[u8; 16], flags: u32) -> Signer {
        Signer::new(session_key, flags, "client-to-server")
    }

    pub(crate) fn server(session_key: &[u8; 16], flags: u32) -> Signer {
        Signer::new(session_key, flags, "server-to-client")
    }

    fn new(session_key: &[u8; 16], flags: u32, direction: &str) -> Signer {
        let derive = |key: &[u8], purpose: &str| -> [u8; 16] {
            let constant = format!("session key to {direction} {purpose} key magic constant\0");
            Md5::new().chain_update(key).chain_update(constant).finalize().into()
        };
        let sealing_bytes = match (flags & flag::KEY_128 != 0, flags & flag::KEY_56 != 0) {
            (true, _) => 16,
            (false, true) => 7,
            (false, false) => 5,
        };
        Signer {
            signing_key: derive(session_key, "signing"),
            sealing_key: (flags & flag::KEY_EXCHANGE != 0)
                .then(|| derive(&session_key[..sealing_bytes], "sealing")),
        }
    }

    fn crypt(&self, checksum: [u8; 8]) -> [u8; 8] {
        self.sealing_key.map_or(checksum, |key| rc4(&key, checksum))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        let mac = hmac_md5(&self.signing_key, &[&Self::SEQUENCE, message]);
        [&Self::VERSION[..], &self.crypt(std::array::from_fn(|at| mac[at])), &Self::SEQUENCE].concat()
    }

    /// Compares the MACs of both signatures, which takes constant time.
    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        let expected = hmac_md5(&self.signing_key, &[&self.sign(message)]);
        verify_hmac_md5(&self.signing_key, &[signature], &expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// MS-NLMP 4.2.2.1.2 and 4.2.4.1.1.
    #[test]
    fn password_hashes_match_the_specification() {
        let hash = nt_hash("Password");
        assert_eq!(u128::from_be_bytes(hash), 0xa4f49c406510bdcab6824ee7c30fd852);
        assert_eq!(
            u128::from_be_bytes(response_key(&hash, "User", "Domain")),
            0x0c868a403bfd7a93a3001ef22ef02e3f
        );
    }

    /// MS-NLMP 4.2.4.4.
    #[test]
    fn signing_keys_match_the_specification() {
        let signer = Signer::client(&[0x55; 16], 0xe28a_8233);
        assert_eq!(u128::from_be_bytes(signer.signing_key), 0x4788dc861b4782f35d43fd98fe1a2d39);
        assert_eq!(signer.sealing_key.map(u128::from_be_bytes), Some(0x59f600973cc4960a25480a7c196e4c58));
    }
}
