//! The server side of the three NTLM messages (MS-NLMP 2.2.1, 3.2.5.1).

use crate::AuthError;
use crate::ntlm_keys::{hmac_md5, rc4, response_key, upper_cases, utf16, verify_hmac_md5};

/// Begins every NTLM message.
pub(crate) const SIGNATURE: &[u8] = b"NTLMSSP\0";

/// Negotiate flags (MS-NLMP 2.2.2.5).
pub(crate) mod flag {
    pub(crate) const UNICODE: u32 = 0x1;
    pub(crate) const OEM: u32 = 0x2;
    pub(crate) const REQUEST_TARGET: u32 = 0x4;
    pub(crate) const SIGN: u32 = 0x10;
    pub(crate) const SEAL: u32 = 0x20;
    pub(crate) const NTLM: u32 = 0x200;
    pub(crate) const ALWAYS_SIGN: u32 = 0x8000;
    pub(crate) const TARGET_TYPE_DOMAIN: u32 = 0x1_0000;
    pub(crate) const TARGET_TYPE_SERVER: u32 = 0x2_0000;
    pub(crate) const EXTENDED_SESSION_SECURITY: u32 = 0x8_0000;
    pub(crate) const TARGET_INFO: u32 = 0x80_0000;
    pub(crate) const VERSION: u32 = 0x200_0000;
    pub(crate) const KEY_128: u32 = 0x2000_0000;
    pub(crate) const KEY_EXCHANGE: u32 = 0x4000_0000;
    pub(crate) const KEY_56: u32 = 0x8000_0000;

    /// Set in every challenge.
    pub(super) const ALWAYS: u32 = REQUEST_TARGET | NTLM | TARGET_INFO;
    /// Set if the client asks.
    pub(super) const ECHOED: u32 =
        SIGN | SEAL | ALWAYS_SIGN | EXTENDED_SESSION_SECURITY | VERSION | KEY_128 | KEY_EXCHANGE | KEY_56;
}

/// Attribute ids in target information (MS-NLMP 2.2.2.1).
mod av {
    pub(super) const END: u16 = 0;
    pub(super) const NETBIOS_COMPUTER: u16 = 1;
    pub(super) const NETBIOS_DOMAIN: u16 = 2;
    pub(super) const DNS_COMPUTER: u16 = 3;
    pub(super) const DNS_DOMAIN: u16 = 4;
    pub(super) const FLAGS: u16 = 6;
    pub(super) const TIMESTAMP: u16 = 7;
    /// In the value of `FLAGS`.
    pub(super) const MIC_PRESENT: u32 = 2;
}

/// Bounds what an unauthenticated client makes the server keep.
const NEGOTIATE_BYTES_MAX: usize = 1024;
/// Of user, domain and server names, in characters.
const NAME_CHARS_MAX: usize = 256;
const NETBIOS_CHARS_MAX: usize = 15;
const CHALLENGE_HEADER_BYTES: usize = 56;
const V1_RESPONSE_BYTES: usize = 24;
/// The fixed part of NTLMv2_CLIENT_CHALLENGE.
const BLOB_HEADER_BYTES: usize = 28;
const MIC: std::ops::Range<usize> = 72..88;
/// Product version 6.1, NTLM revision 15; informational.
const VERSION: [u8; 8] = [6, 1, 0, 0, 0, 0, 0, 15];

/// The inputs of a CHALLENGE_MESSAGE.
pub(crate) struct Server {
    pub(crate) name: String,
    /// The NetBIOS and DNS names of the domain that the server is a member of.
    pub(crate) domain: Option<(String, String)>,
    pub(crate) nonce: [u8; 8],
    pub(crate) now_filetime: u64,
}

/// An exchange that awaits the AUTHENTICATE_MESSAGE.
pub(crate) struct Challenged {
    negotiate: Vec<u8>,
    /// The CHALLENGE_MESSAGE.
    pub(crate) challenge: Vec<u8>,
    nonce: [u8; 8],
    flags: u32,
    /// The session base key, if a domain controller has verified the response.
    pub(crate) vouched: Option<[u8; 16]>,
}

/// An NTLMv2 response that is not verified yet.
pub struct Response {
    /// As the client sent it.
    pub user: String,
    /// As the client sent it.
    pub domain: String,
    /// The name that the client gives its machine; it may be empty.
    pub workstation: String,
    /// The server's challenge.
    pub challenge: [u8; 8],
    /// The NT response.
    pub response: Vec<u8>,
}

/// A verified logon.
pub(crate) struct Logon {
    pub(crate) user: String,
    pub(crate) session_key: [u8; 16],
    pub(crate) flags: u32,
}

impl Server {
    /// Answers a NEGOTIATE_MESSAGE.
    pub(crate) fn challenge(&self, negotiate: &[u8]) -> Result<Challenged, AuthError> {
        let asked = u32_at(negotiate, 12)
            .filter(|_| has_type(negotiate, 1) && negotiate.len() <= NEGOTIATE_BYTES_MAX)
            .ok_or(AuthError::Malformed("NTLM NEGOTIATE message"))?;
        let host = self.name.chars().take_while(|c| *c != '.').take(NETBIOS_CHARS_MAX);
        let host = host.collect::<String>().to_uppercase();
        let (target, target_type) = match &self.domain {
            Some((domain, _)) => (domain, flag::TARGET_TYPE_DOMAIN),
            None => (&host, flag::TARGET_TYPE_SERVER),
        };
        // The target information is in Unicode either way.
        let (target, encoding) = match asked & flag::UNICODE {
            0 => (target.as_bytes().to_vec(), flag::OEM),
            _ => (utf16(target), flag::UNICODE),
        };
        let flags = flag::ALWAYS | target_type | encoding | asked & flag::ECHOED;
        let netbios = utf16(&host);
        let dns = utf16(&self.name.chars().take(NAME_CHARS_MAX).collect::<String>().to_lowercase());
        // A standalone server is its own domain. The timestamp makes clients send a MIC.
        let own = || (netbios.clone(), dns.clone());
        let (netbios_domain, dns_domain) =
            self.domain.as_ref().map_or_else(own, |it| (utf16(&it.0), utf16(&it.1)));
        let pairs: [(u16, &[u8]); 6] = [
            (av::NETBIOS_DOMAIN, &netbios_domain),
            (av::NETBIOS_COMPUTER, &netbios),
            (av::DNS_DOMAIN, &dns_domain),
            (av::DNS_COMPUTER, &dns),
            (av::TIMESTAMP, &self.now_filetime.to_le_bytes()),
            (av::END, &[]),
        ];
        let pair = |(id, value): (u16, &[u8])| {
            [&id.to_le_bytes(), &(value.len() as u16).to_le_bytes(), value].concat()
        };
        let info = pairs.map(pair).concat();
        let challenge = [
            SIGNATURE,
            &2u32.to_le_bytes(),
            &descriptor(target.len(), CHALLENGE_HEADER_BYTES),
            &flags.to_le_bytes(),
            &self.nonce,
            &[0; 8],
            &descriptor(info.len(), CHALLENGE_HEADER_BYTES + target.len()),
            &if flags & flag::VERSION == 0 { [0; 8] } else { VERSION },
            &target,
            &info,
        ]
        .concat();
        Ok(Challenged { negotiate: negotiate.to_vec(), challenge, nonce: self.nonce, flags, vouched: None })
    }
}

/// The fields of an AUTHENTICATE_MESSAGE that the server uses.
struct Authenticate<'a> {
    nt_response: &'a [u8],
    domain: String,
    user: String,
    workstation: String,
    encrypted_key: &'a [u8],
    flags: u32,
}

impl Authenticate<'_> {
    fn decode(message: &[u8], challenge_flags: u32) -> Option<Authenticate<'_>> {
        let flags = u32_at(message, 60)?;
        // Some clients ask for the OEM character set, and then answer in Unicode.
        let is_unicode = (flags | challenge_flags) & flag::UNICODE != 0;
        let name =
            |at| payload(message, at).and_then(|it| if is_unicode { unicode_name(it) } else { oem_name(it) });
        has_type(message, 3).then_some(Authenticate {
            nt_response: payload(message, 20)?,
            domain: name(28)?,
            user: name(36)?,
            workstation: name(44).unwrap_or_default(),
            encrypted_key: payload(message, 52)?,
            flags,
        })
    }
}

impl Challenged {
    pub(crate) fn response(&self, message: &[u8]) -> Option<Response> {
        let Authenticate { nt_response, domain, user, workstation, .. } =
            Authenticate::decode(message, self.flags)?;
        (!user.is_empty() && nt_response.len() > V1_RESPONSE_BYTES).then(|| Response {
            user,
            domain,
            workstation,
            challenge: self.nonce,
            response: nt_response.to_vec(),
        })
    }

    /// Verifies an AUTHENTICATE_MESSAGE. The domain of a local user is not checked.
    pub(crate) fn authenticate(
        &self,
        message: &[u8],
        nt_hash_of: impl Fn(&str) -> Option<[u8; 16]>,
    ) -> Result<Logon, AuthError> {
        let Authenticate { nt_response, domain, user, encrypted_key, flags, .. } =
            Authenticate::decode(message, self.flags)
                .ok_or(AuthError::Malformed("NTLM AUTHENTICATE message"))?;
        if user.is_empty() {
            return Err(AuthError::Anonymous);
        }
        if nt_response.len() <= V1_RESPONSE_BYTES {
            return Err(AuthError::NtlmV1(user));
        }
        let (proof, blob) = nt_response.split_at(16);
        let pairs = blob.get(BLOB_HEADER_BYTES..).ok_or(AuthError::Malformed("NTLMv2 response"))?;

        // An unknown user costs the same work as a wrong password. Clients differ in the domain they hash.
        let nt_hash = nt_hash_of(&user);
        let (hash, upper_domain) = (nt_hash.unwrap_or_default(), domain.to_uppercase());
        let key = upper_cases(&user)
            .into_iter()
            .flat_map(|user| {
                [domain.as_str(), upper_domain.as_str(), ""].map(|it| response_key(&hash, &user, it))
            })
            .find(|key| verify_hmac_md5(key, &[&self.nonce, blob], proof));
        let base_key = match (self.vouched, nt_hash, key) {
            (Some(base_key), ..) => base_key,
            (None, None, _) => return Err(AuthError::UnknownUser(user)),
            (None, Some(_), None) => return Err(AuthError::WrongPassword(user)),
            (None, Some(_), Some(key)) => hmac_md5(&key, &[proof]),
        };

        let flags = flags & self.flags;
        let session_key = match <[u8; 16]>::try_from(encrypted_key) {
            _ if flags & flag::KEY_EXCHANGE == 0 => base_key,
            Ok(encrypted) => rc4(&base_key, encrypted),
            // A client that neither signs nor seals need not send a key (MS-NLMP 3.1.5.1.2).
            Err(_) if encrypted_key.is_empty() && flags & (flag::SIGN | flag::SEAL) == 0 => base_key,
            Err(_) => return Err(AuthError::Malformed("NTLM session key")),
        };
        // The proof covers the flag that announces the MIC, so the MIC cannot be stripped.
        if av_flags(pairs) & av::MIC_PRESENT != 0 && !self.mic_matches(message, &session_key) {
            return Err(AuthError::WrongMic(user));
        }
        Ok(Logon { user, session_key, flags })
    }

    fn mic_matches(&self, message: &[u8], session_key: &[u8; 16]) -> bool {
        let Some(mic) = message.get(MIC) else { return false };
        let (before, after) = (&message[..MIC.start], &message[MIC.end..]);
        verify_hmac_md5(session_key, &[&self.negotiate, &self.challenge, before, &[0; 16], after], mic)
    }
}

/// The value of MsvAvFlags in a list of attribute-value pairs; 0 if absent.
fn av_flags(mut pairs: &[u8]) -> u32 {
    while let (Some(id), Some(length)) = (u16_at(pairs, 0), u16_at(pairs, 2)) {
        match id {
            av::END => break,
            av::FLAGS => return u32_at(pairs, 4).unwrap_or(0),
            _ => pairs = pairs.get(4 + usize::from(length)..).unwrap_or_default(),
        }
    }
    0
}

pub(crate) fn has_type(message: &[u8], message_type: u32) -> bool {
    message.starts_with(SIGNATURE) && u32_at(message, 8) == Some(message_type)
}

/// Length, maximum length and offset of a payload field.
pub(crate) fn descriptor(length: usize, offset: usize) -> Vec<u8> {
    let length = (length as u16).to_le_bytes();
    [&length[..], &length, &(offset as u32).to_le_bytes()].concat()
}

/// The payload field whose descriptor is at `at`.
pub(crate) fn payload(message: &[u8], at: usize) -> Option<&[u8]> {
    match (u16_at(message, at)?, u32_at(message, at + 4)?) {
        (0, _) => Some(&[]),
        (length, offset) => message.get(offset as usize..)?.get(..usize::from(length)),
    }
}

/// The client does not say which code page it uses. What is not UTF-8 is read as code page 850.
fn oem_name(bytes: &[u8]) -> Option<String> {
    const UPPER_HALF: &str = "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜø£Ø×ƒáíóúñÑªº¿®¬½¼¡«»░▒▓│┤ÁÂÀ©╣║╗╝¢¥┐\
                              └┴┬├─┼ãÃ╚╔╩╦╠═╬¤ðÐÊËÈıÍÎÏ┘┌█▄¦Ì▀ÓßÔÒõÕµþÞÚÛÙýÝ¯´\u{ad}±‗¾¶§÷¸°¨·¹³²■\u{a0}";
    let character = |byte: &u8| match byte.checked_sub(128) {
        Some(at) => UPPER_HALF.chars().nth(at.into()),
        None => Some(char::from(*byte)),
    };
    match str::from_utf8(bytes) {
        _ if bytes.len() > NAME_CHARS_MAX => None,
        Ok(name) => Some(name.to_owned()),
        Err(_) => bytes.iter().map(character).collect(),
    }
}

fn unicode_name(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.as_chunks() else { return None };
    let units: Vec<u16> = units.iter().copied().map(u16::from_le_bytes).collect();
    String::from_utf16(&units).ok().filter(|_| units.len() <= NAME_CHARS_MAX)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().copied().map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}
