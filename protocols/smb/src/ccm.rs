//! AES-CCM (RFC 3610) with the sizes that SMB uses, from the CBC and CTR modes of aws-lc-rs, which has no CCM.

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
