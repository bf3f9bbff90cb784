//! AES-CCM (RFC 3610) with the sizes that SMB uses, from the CBC and CTR modes of aws-lc-rs, which has no CCM.
//!
//! RustCrypto's `ccm` is several times slower (docs/internals/dependencies.md).

use aws_lc_rs::cipher::{AES_128, AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::error::Unspecified;

pub(crate) const NONCE_BYTES: usize = 11;
const BLOCK: usize = 16;
/// The flags of counter blocks: a length field of 4 bytes.
const COUNTER_FLAGS: u8 = 0x03;
/// The flags of the first MAC block: also associated data, and a tag of 16 bytes.
const MAC_FLAGS: u8 = 0x40 | 0x38 | COUNTER_FLAGS;

type Block = [u8; BLOCK];

pub(crate) struct Ccm {
    cbc: EncryptingKey,
    ctr: EncryptingKey,
}

impl Ccm {
    pub(crate) fn new(key: &[u8]) -> Result<Ccm, Unspecified> {
        let key = || UnboundCipherKey::new(if key.len() == 16 { &AES_128 } else { &AES_256 }, key);
        Ok(Ccm { cbc: EncryptingKey::cbc(key()?)?, ctr: EncryptingKey::ctr(key()?)? })
    }

    /// Encrypts in place and returns the tag.
    pub(crate) fn seal(
        &self,
        nonce: &[u8],
        associated: &[u8],
        data: &mut [u8],
    ) -> Result<Block, Unspecified> {
        let tag = self.tag(nonce, associated, data)?;
        self.apply_stream(nonce, 1, data)?;
        Ok(tag)
    }

    /// Decrypts in place; after an error the data must not be used.
    pub(crate) fn open(
        &self,
        nonce: &[u8],
        associated: &[u8],
        tag: &Block,
        data: &mut [u8],
    ) -> Result<(), Unspecified> {
        self.apply_stream(nonce, 1, data)?;
        verify_slices_are_equal(&self.tag(nonce, associated, data)?, tag)
    }

    fn apply_stream(&self, nonce: &[u8], counter: u32, data: &mut [u8]) -> Result<(), Unspecified> {
        let start = EncryptionContext::Iv128(block(COUNTER_FLAGS, nonce, counter).into());
        self.ctr.less_safe_encrypt(data, start).map(drop)
    }

    fn tag(&self, nonce: &[u8], associated: &[u8], plain: &[u8]) -> Result<Block, Unspecified> {
        debug_assert!(!associated.is_empty(), "`MAC_FLAGS` announces associated data");
        let mut input = Vec::with_capacity(associated.len() + plain.len() + 4 * BLOCK);
        input.extend(block(MAC_FLAGS, nonce, u32::try_from(plain.len()).map_err(|_| Unspecified)?));
        input.extend(u16::from(u8::try_from(associated.len()).map_err(|_| Unspecified)?).to_be_bytes());
        for part in [associated, plain] {
            input.extend_from_slice(part);
            input.resize(input.len().next_multiple_of(BLOCK), 0);
        }
        self.cbc.less_safe_encrypt(&mut input, EncryptionContext::Iv128([0; BLOCK].into()))?;
        let mut tag = *input.last_chunk().ok_or(Unspecified)?;
        self.apply_stream(nonce, 0, &mut tag)?;
        Ok(tag)
    }
}

fn block(flags: u8, nonce: &[u8], number: u32) -> Block {
    let mut block = [flags; BLOCK];
    block[1..=NONCE_BYTES].copy_from_slice(&nonce[..NONCE_BYTES]);
    block[1 + NONCE_BYTES..].copy_from_slice(&number.to_be_bytes());
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both directions give the published result, and any changed byte is noticed.
    fn check([key, nonce, associated]: [&str; 3], [plain, sealed, tag]: [&str; 3]) {
        let bytes = |digits| hex::decode(digits).unwrap();
        let ccm = Ccm::new(&bytes(key)).unwrap();
        let mut data = bytes(plain);
        assert_eq!(hex::encode(ccm.seal(&bytes(nonce), &bytes(associated), &mut data).unwrap()), tag);
        assert_eq!(data, bytes(sealed));

        let open = |[nonce, associated, tag, mut data]: [Vec<u8>; 4]| {
            ccm.open(&nonce, &associated, &tag.try_into().unwrap(), &mut data).map(|()| data)
        };
        let parts = [nonce, associated, tag, sealed].map(bytes);
        assert_eq!(open(parts.clone()), Ok(bytes(plain)));
        for part in 0..parts.len() {
            for at in 0..parts[part].len() {
                let mut changed = parts.clone();
                changed[part][at] ^= 1;
                assert!(open(changed).is_err(), "byte {at} of part {part}");
            }
        }
    }

    /// The WRITE request in Microsoft's article "Encryption in SMB 3.0: A protocol perspective", 2012.
    #[test]
    fn the_published_smb_request() {
        let key = "261b72350558f2e9dcf613070383edbf";
        let associated = "66e69a111892584fb5ed524a744da3ee87000000000001001100001400e40800";
        let plain = "\
            fe534d4240000100000000000900400008000000000000000400000000000000fffe0000010000001100001400e40800\
            000000000000000000000000000000003100700017000000000000000000000015010000390000020100000039020000\
            00000000000000007000000000000000536d623320656e6372797074696f6e2074657374696e67";
        let sealed = "\
            25c8fee16605a437832d1cd52da9f4645333482a175fe5384563f45fcdafaef38bc62ba4d5c62897996625a44c29be56\
            58de2e6117585779e7b59ffd971278d08580d7fa899e410e910eabf5aa1db43050b33b49182637759ac15d84bfcdf5b6\
            b238993c0f4cf4d6012023f6c627297075d84b7803912d0a9639634453595ef3e33ffe4e7ac2ab";
        check(
            [key, "66e69a111892584fb5ed52", associated],
            [plain, sealed, "81a286535415445dae393921e44fa42e"],
        );
    }

    /// Cases 260, 262, 264, 332, 334 and 336 of Project Wycheproof's `aes_ccm_test.json`, which have SMB's sizes.
    #[test]
    fn the_vectors_of_wycheproof() {
        check(
            ["7a970406a747c2327ecbc8b107a190cd", "99b079de952d60da0d034b", "2f080b2deb6644ef"],
            ["", "", "9dca9ba441013ce9fc0ac3dbf414626d"],
        );
        check(
            ["82841ef7fbae35546525fbbebf4718fb", "b5cd818f73a36ed025b6cf", "44f48c2a20456358"],
            [
                "8c2c823bb39941b1c6b75bbc82f05ba4",
                "b287c637a7554362c80d6b24d50ddfb3",
                "3967277da0f856f8f0ad49282894d2bb",
            ],
        );
        check(
            ["1d286e525ec2864d9ea6e7adfbdc4970", "1ad44879f1947abd503dce", "1db0eaaaa1e2c848"],
            [
                "7b40e6c987692d0202cb6f44b423c267dd",
                "84f91f9d35b998598e50feb34dcaa0d260",
                "ae4e38cc4b730944bc459df85a536f4e",
            ],
        );
        check(
            [
                "e689eb77a578399fa17a75083d25018ffbb68f24d77a029757541d6539bffbdf",
                "4a419618b2832de7a4f99b",
                "ecf46eaca841769f",
            ],
            ["", "", "4a2615d2d5f8e97b92743b0ef2f486ab"],
        );
        check(
            [
                "60d6841e9e6218a2c8605a7794e74fb215dcf3a70a0015d497ed16564f2a83a0",
                "4c93f591af92f16596554e",
                "7cb0eb9aa21fe859",
            ],
            [
                "c0d1e635586b0ef835c01479a32175a3",
                "0c266113544d7a901ce721e1ead6d8f9",
                "8a149eaa05c8722b2663c345a6a5418c",
            ],
        );
        check(
            [
                "b3a06e00100ffc42dbdd5317f43d2b48f8c11e4bd6e9e3edab58e9944c559278",
                "f3d24b362bf12b84b8a66a",
                "0242b5e804a79188",
            ],
            [
                "03b03b45f6f320b99d8158ff8b00f0ad92",
                "d127fd42b2ca4beca9f9ac86b63a1622ef",
                "8a499aab9e8f4096da603c6ccfb9ac4a",
            ],
        );
    }
}
