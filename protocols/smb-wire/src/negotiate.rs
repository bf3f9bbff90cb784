//! NEGOTIATE, its SMB1 form, its 3.1.1 contexts, and FSCTL_VALIDATE_NEGOTIATE_INFO.

use crate::fields::{Fields, Writer};
use crate::header::HEADER_BYTES;
use crate::{FileTime, SmbResult, Status};

pub const SMB1_MAGIC: [u8; 4] = *b"\xFFSMB";
/// The dialect in the reply to an SMB1 NEGOTIATE: the client is to negotiate again in SMB2.
pub const WILDCARD_DIALECT: u16 = 0x02FF;

const PREAUTH_CONTEXT: u16 = 1;
const ENCRYPTION_CONTEXT: u16 = 2;
const SIGNING_CONTEXT: u16 = 8;
const POSIX_CONTEXT: u16 = 0x100;
const SHA_512: u16 = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Dialect {
    Smb202 = 0x0202,
    Smb210 = 0x0210,
    Smb300 = 0x0300,
    Smb302 = 0x0302,
    Smb311 = 0x0311,
}

impl Dialect {
    /// The newest of the offered dialects.
    pub fn best(offered: &[u16]) -> Option<Dialect> {
        let newest_first =
            [Dialect::Smb311, Dialect::Smb302, Dialect::Smb300, Dialect::Smb210, Dialect::Smb202];
        newest_first.into_iter().find(|dialect| offered.contains(&(*dialect as u16)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cipher {
    Aes128Ccm = 1,
    Aes128Gcm = 2,
    Aes256Ccm = 3,
    Aes256Gcm = 4,
}

impl Cipher {
    /// The first known cipher of the client's list, which is in its order of preference.
    pub fn best(offered: &[u16]) -> Option<Cipher> {
        let known = [Cipher::Aes128Ccm, Cipher::Aes128Gcm, Cipher::Aes256Ccm, Cipher::Aes256Gcm];
        offered.iter().find_map(|id| known.into_iter().find(|cipher| *cipher as u16 == *id))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SigningAlgorithm {
    HmacSha256 = 0,
    AesCmac = 1,
    AesGmac = 2,
}

impl SigningAlgorithm {
    /// The first known algorithm of the client's list.
    pub fn best(offered: &[u16]) -> Option<SigningAlgorithm> {
        let known = [Self::HmacSha256, Self::AesCmac, Self::AesGmac];
        offered.iter().find_map(|id| known.into_iter().find(|algorithm| *algorithm as u16 == *id))
    }
}

/// Whether an SMB1 message is a NEGOTIATE that offers a dialect after 2.0.2 (MS-SMB2 3.3.5.3.1).
pub fn smb1_offers_smb2(message: &[u8]) -> bool {
    smb1_offers(message, b"\x02SMB 2.???")
}

/// Whether an SMB1 message is a NEGOTIATE that offers 2.0.2 (MS-SMB2 3.3.5.3.2).
pub fn smb1_offers_202(message: &[u8]) -> bool {
    smb1_offers(message, b"\x02SMB 2.002")
}

fn smb1_offers(message: &[u8], wanted: &[u8]) -> bool {
    const SMB1_NEGOTIATE: u8 = 0x72;
    let fields = Fields(message);
    let dialects = fields.size16(33).and_then(|length| fields.slice(35, length)).unwrap_or_default();
    message.starts_with(&SMB1_MAGIC)
        && fields.u8(4) == Ok(SMB1_NEGOTIATE)
        && dialects.split(|byte| *byte == 0).any(|dialect| dialect == wanted)
}

/// What a client states in NEGOTIATE and repeats in FSCTL_VALIDATE_NEGOTIATE_INFO.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    pub security_mode: u16,
    pub capabilities: u32,
    pub guid: [u8; 16],
    pub dialects: Vec<u16>,
}

impl Offer {
    /// MS-SMB2 2.2.31.4.
    pub fn decode_validation(input: &[u8]) -> SmbResult<Offer> {
        let fields = Fields(input);
        Ok(Offer {
            capabilities: fields.u32(0)?,
            guid: fields.array(4)?,
            security_mode: fields.u16(20)?,
            dialects: fields.u16_list(24, fields.size16(22)?)?,
        })
    }
}

/// MS-SMB2 2.2.3. A list is `None` if its context is absent.
#[derive(Clone, Debug)]
pub struct Negotiate {
    pub offer: Offer,
    pub ciphers: Option<Vec<u16>>,
    pub signing_algorithms: Option<Vec<u16>>,
    /// Whether the client offers the POSIX extensions, as Linux always does with 3.1.1.
    pub offers_posix: bool,
}

impl Negotiate {
    pub(crate) fn decode(message: Fields<'_>, body: Fields<'_>) -> SmbResult<Negotiate> {
        let offer = Offer {
            security_mode: body.u16(4)?,
            capabilities: body.u32(8)?,
            guid: body.array(12)?,
            dialects: body.u16_list(36, body.size16(2)?)?,
        };
        if offer.dialects.is_empty() {
            return Err(Status::INVALID_PARAMETER);
        }
        let (mut hashes, mut ciphers, mut signing_algorithms) = (None, None, None);
        let mut offers_posix = false;
        if Dialect::best(&offer.dialects) == Some(Dialect::Smb311) {
            let mut at = body.size32(28)?;
            for _ in 0..body.u16(32)? {
                let context = Fields(message.rest(at)?);
                let data = Fields(context.slice(8, context.size16(2)?)?);
                at = (at + 8 + data.0.len()).next_multiple_of(8);
                offers_posix |= context.u16(0)? == POSIX_CONTEXT;
                let (list, list_at) = match context.u16(0)? {
                    PREAUTH_CONTEXT => (&mut hashes, 4),
                    ENCRYPTION_CONTEXT => (&mut ciphers, 2),
                    SIGNING_CONTEXT => (&mut signing_algorithms, 2),
                    _ => continue,
                };
                let ids = data.u16_list(list_at, data.size16(0)?)?;
                if ids.is_empty() || list.replace(ids).is_some() {
                    return Err(Status::INVALID_PARAMETER);
                }
            }
            if !hashes.ok_or(Status::INVALID_PARAMETER)?.contains(&SHA_512) {
                return Err(Status::NO_PREAUTH_INTEGRITY_HASH_OVERLAP);
            }
        }
        Ok(Negotiate { offer, ciphers, signing_algorithms, offers_posix })
    }
}

/// What a server states in its NEGOTIATE reply and repeats for FSCTL_VALIDATE_NEGOTIATE_INFO.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub security_mode: u16,
    pub capabilities: u32,
    pub guid: [u8; 16],
    pub dialect: u16,
}

/// A context of a 3.1.1 reply.
#[derive(Clone, Copy, Debug)]
pub enum ReplyContext {
    Preauth {
        salt: [u8; 32],
    },
    /// `None` if no cipher is common to both sides.
    Encryption(Option<Cipher>),
    Signing(SigningAlgorithm),
}

impl Terms {
    /// MS-SMB2 2.2.4.
    pub fn encode(&self, io_bytes: u32, now: FileTime, token: &[u8], contexts: &[ReplyContext]) -> Vec<u8> {
        const TOKEN_AT: usize = HEADER_BYTES + 64;
        let contexts_at = if contexts.is_empty() { 0 } else { (TOKEN_AT + token.len()).next_multiple_of(8) };
        let mut out = Writer::new().u16(65).u16(self.security_mode).u16(self.dialect).size16(contexts.len());
        out = out.bytes(&self.guid).u32(self.capabilities).u32(io_bytes).u32(io_bytes).u32(io_bytes);
        out = out.u64(now.0).u64(0).size16(TOKEN_AT).size16(token.len()).size32(contexts_at).bytes(token);
        for context in contexts {
            let one = Writer::new().u16(1);
            let (kind, data) = match *context {
                ReplyContext::Preauth { salt } => {
                    (PREAUTH_CONTEXT, one.size16(salt.len()).u16(SHA_512).bytes(&salt))
                }
                ReplyContext::Encryption(cipher) => {
                    (ENCRYPTION_CONTEXT, one.u16(cipher.map_or(0, |id| id as u16)))
                }
                ReplyContext::Signing(algorithm) => (SIGNING_CONTEXT, one.u16(algorithm as u16)),
            };
            out = out.align().u16(kind).size16(data.0.len()).u32(0).bytes(&data.0);
        }
        out.0
    }

    /// MS-SMB2 2.2.32.6.
    pub fn encode_validation(&self) -> Vec<u8> {
        Writer::new().u32(self.capabilities).bytes(&self.guid).u16(self.security_mode).u16(self.dialect).0
    }
}
