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
/// The direction, which is part of a sequence number.
const FROM_CLIENT: u8 = 0x80;
pub(super) const FROM_SERVER: u8 = 0;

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
        self.seal_as(FROM_CLIENT, data)
    }

    /// Tests also seal as the server.
    pub(super) fn seal_as(&mut self, direction: u8, data: &mut [u8]) -> io::Result<Vec<u8>> {
        let mut sequence = self.next_sequence(direction);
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
        let (sequence, mut message) = (self.next_sequence(FROM_SERVER), [&confounder[..], data].concat());
        decrypt(&self.key, checksum, &mut sent_sequence)?;
        decrypt(&self.sealing_key(), sequence, &mut message)?;
        let expected = [sequence, mac(&self.key, &[&ALGORITHMS, &message])].concat();
        verify_slices_are_equal(&expected, &[sent_sequence, checksum].concat()).map_err(forged)?;
        Ok(message.split_off(8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The message of MS-NRPC 4.3, before and after sealing.
    const CLEAR: &str = "\
        3000000000000000000000000000000030000000000000005c005c00570049004e002d00450055003400550047003800\
        370048003200490056002e00320033003000360066006500760032002e006e00740074006500730074002e006d006900\
        630072006f0073006f00660074002e0063006f006d000000000002000000000010000000000000000000000000000000\
        1000000000000000570049004e002d004400310049005400420046004d003400410038005500000085bb1511fd09786d\
        3b61b06400000000000000000000000001000000000000000000000000000000";
    const SEALED: &str = "\
        c930c9a079d95c78bea6a3150908c11f4b68e41219bcb91680ead287da211eec66bc27df2bc9a0f4ecf25c88624e493c\
        59cdec6bc7b08bed84b97c33138ae3c8377cb327f3ea6076da91c5d23dbf1b2f4066a455332716b7b64f2ec9a944702d\
        20a85035de3b231a5216b7a6c9102bd17c7d6ab1b379445eb5a5276e360d3bcef93b5359d36b0006b0c10bc2fec73777\
        816a383a4614494b7b18bc34cd5447681eb48f8132a0a08a50d752826cff068c76959d49767557e503d509fa3c18b086\
        0a22a7e2bae50e812c5d71c31f9f1dfd143333b3043f6bf906e5d91207f1d988";

    fn array<const N: usize>(digits: &str) -> [u8; N] {
        hex::decode(digits).unwrap().try_into().unwrap()
    }

    /// The confounder of MS-NRPC 4.3.
    struct Confounder;

    impl Random for Confounder {
        fn fill(&self, buffer: &mut [u8]) {
            buffer.copy_from_slice(&array::<8>("717f5076c5902bcd"));
        }
    }

    /// With the session key of MS-NRPC 4.3.
    fn sealer() -> Sealer {
        Sealer::new(array("0cb6948805f797bf2a82807973b89537"), Arc::new(Confounder), "D", "C")
    }

    /// From Hongwei Sun, "Using Openssl to implement Crypto Operations in Netlogon Remote Protocol", Microsoft,
    /// 2009. The example of MS-NRPC 4.2 is for the older MD5 key.
    #[test]
    fn the_published_session_key_and_credential() {
        let (client, server) = (array("2563e35f69e15a24"), array("9c665f90d983df43"));
        let key = session_key(&array("13c0b04b66250d08b8a3904dcc8b34e3"), &client, &server);
        assert_eq!(key, array("c9c7f72fc6b913e367aea91d0ae3a770"));
        assert_eq!(credential(&key, client).unwrap(), array("586adf53ef7278d9"));
    }

    #[test]
    fn the_published_sealed_message() {
        let mut data = hex::decode(CLEAR).unwrap();
        let signature = sealer().seal(&mut data).unwrap();
        assert_eq!(hex::encode(&data), SEALED);
        let published = "13001a00ffff0000b37c1f0ec86468f086761f2f86f4f4c1632d1f547d2cf6ff";
        assert_eq!((&*hex::encode(&signature[..32]), signature.len()), (published, SIGNATURE_BYTES));
        assert!(sealer().unseal(&data, &signature).is_err(), "a reflected message is accepted");
    }

    #[test]
    fn a_reply_is_accepted_once_and_only_unchanged() {
        let mut data = *b"a reply";
        let signature = sealer().seal_as(FROM_SERVER, &mut data).unwrap();
        for at in 0..data.len() + 32 {
            let mut changed = [&data[..], &signature].concat();
            changed[at] ^= 1;
            assert!(sealer().unseal(&changed[..data.len()], &changed[data.len()..]).is_err(), "{at}");
        }
        let mut client = sealer();
        assert_eq!(client.unseal(&data, &signature).unwrap(), b"a reply");
        assert!(client.unseal(&data, &signature).is_err());
    }
}
