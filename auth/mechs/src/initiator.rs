//! The client side of an NTLMv2 logon in SPNEGO (MS-NLMP 3.1.5.1), without key exchange and without a MIC.

use crate::AuthError;
use crate::der::{self, APPLICATION_0, OCTET_STRING, OID, SEQUENCE};
use crate::ntlm::{SIGNATURE, descriptor, flag, has_type, payload};
use crate::ntlm_keys::{hmac_md5, nt_hash, response_key, upper_cases, utf16};
use crate::spnego::{NTLM_OID, NegTokenResp, SPNEGO_OID};

const FLAGS: u32 = flag::UNICODE
    | flag::REQUEST_TARGET
    | flag::SIGN
    | flag::NTLM
    | flag::ALWAYS_SIGN
    | flag::EXTENDED_SESSION_SECURITY
    | flag::TARGET_INFO
    | flag::KEY_128;
const AUTHENTICATE_HEADER_BYTES: usize = 64;
const TARGET_INFO_BYTES_MAX: usize = 8192;

/// The client's first token.
#[must_use]
pub fn first_token() -> Vec<u8> {
    let negotiate = [SIGNATURE, &1_u32.to_le_bytes(), &FLAGS.to_le_bytes(), &[0; 16]].concat();
    let mechanisms = der::explicit(0, SEQUENCE, &der::element(OID, NTLM_OID));
    let init = der::explicit(0, SEQUENCE, &[mechanisms, der::explicit(2, OCTET_STRING, &negotiate)].concat());
    der::element(APPLICATION_0, &[der::element(OID, SPNEGO_OID), init].concat())
}

/// The answer to the server's token, and the session key. `account` is `NAME`, `DOMAIN\NAME` or `NAME@DOMAIN`, and
/// `filetime` the server's time.
///
/// # Errors
/// The token is malformed.
pub fn second_token(
    token: &[u8],
    account: &str,
    password: &str,
    nonce: [u8; 8],
    filetime: u64,
) -> Result<(Vec<u8>, [u8; 16]), AuthError> {
    let message = NegTokenResp::decode(token)?.token.filter(|it| has_type(it, 2)).unwrap_or_default();
    let info = payload(message, 40).filter(|it| it.len() <= TARGET_INFO_BYTES_MAX);
    let (Some(challenge), Some(info)) = (message.get(24..32), info) else {
        return Err(AuthError::Malformed("NTLM CHALLENGE message"));
    };
    let (domain, user) = account.split_once('\\').unwrap_or(("", account));
    let key = response_key(&nt_hash(password), &upper_cases(user)[0], domain);
    let blob =
        [&0x0101_u64.to_le_bytes()[..], &filetime.to_le_bytes(), &nonce, &[0; 4], info, &[0; 4]].concat();
    let proof = hmac_md5(&key, &[challenge, &blob[..]]);
    let response = [&proof[..], &blob[..]].concat();
    let (mut header, mut body) = ([SIGNATURE, &3_u32.to_le_bytes()].concat(), Vec::<u8>::new());
    for field in [vec![0_u8; 24], response, utf16(domain), utf16(user), utf16("PLEXUS"), Vec::new()] {
        header.extend(descriptor(field.len(), AUTHENTICATE_HEADER_BYTES + body.len()));
        body.extend(field);
    }
    let message = [header, FLAGS.to_le_bytes().to_vec(), body].concat();
    let token = NegTokenResp { token: Some(&message[..]), ..NegTokenResp::default() }.encode();
    Ok((token, hmac_md5(&key, &[&proof[..]])))
}
