//! The LDAP ping, by which a domain controller describes itself and names the client's site (MS-ADTS 6.3.3).
//!
//! Without TLS the answer is not authenticated. It only selects a server, which must then prove its identity.

use crate::ber::{OCTET_STRING, SEQUENCE, content, element, octets};
use crate::transport::{self, Stream};
use std::io;

const SEARCH_REQUEST: u8 = 0x63;
const SEARCH_ENTRY: u8 = 0x64;
const AND: u8 = 0xa0;
const EQUALS: u8 = 0xa3;
const SET: u8 = 0x31;
/// The root entry alone, without aliases or limits, and with values.
const OF_ROOT: [u8; 17] = [4, 0, 0x0a, 1, 0, 0x0a, 1, 0, 2, 1, 0, 2, 1, 0, 1, 1, 0];
/// NETLOGON_NT_VERSION_5 and NETLOGON_NT_VERSION_5EX.
const VERSIONS: [u8; 4] = [6, 0, 0, 0];
const CLOSEST: u32 = 0x80;
const WRITABLE: u32 = 0x100;
const NAMES_OFFSET: usize = 24;
const LABELS_MAX: usize = 128;

/// What a domain controller says of itself. The names are in lower case.
#[derive(Clone, Debug)]
pub(crate) struct Controller {
    pub(crate) domain: String,
    pub(crate) short_domain: String,
    pub(crate) host: String,
    pub(crate) is_writable: bool,
    /// Whether it serves the client's site.
    pub(crate) is_closest: bool,
    /// Empty if the client's address is in no site.
    pub(crate) client_site: String,
}

/// Reads a compressed name (RFC 1035, 4.1.4), and moves `next` behind it.
fn name(message: &[u8], next: &mut usize) -> Option<String> {
    let (mut at, mut end, mut labels) = (*next, None, Vec::<&str>::new());
    for _ in 0..LABELS_MAX {
        match usize::from(*message.get(at)?) {
            0 => {
                *next = end.unwrap_or(at + 1);
                return Some(labels.join(".").to_ascii_lowercase());
            }
            high @ 0xc0.. => {
                end = end.or(Some(at + 2));
                at = (high & 0x3f) << 8 | usize::from(*message.get(at + 1)?);
            }
            length => {
                labels.push(str::from_utf8(message.get(at + 1..at + 1 + length)?).ok()?);
                at += 1 + length;
            }
        }
    }
    None
}

/// Decodes a NETLOGON_SAM_LOGON_RESPONSE_EX (MS-ADTS 6.3.1.9).
pub(crate) fn decode(message: &[u8]) -> Option<Controller> {
    let (flags, mut at) = (u32::from_le_bytes(*message.get(4..)?.first_chunk()?), NAMES_OFFSET);
    let names: Vec<String> = (0..8).map(|_| name(message, &mut at)).collect::<Option<_>>()?;
    let [_forest, domain, host, short_domain, .., client_site] = <[String; 8]>::try_from(names).ok()?;
    Some(Controller {
        short_domain,
        domain,
        host,
        client_site,
        is_writable: flags & WRITABLE != 0,
        is_closest: flags & CLOSEST != 0,
    })
}

/// `None` if the server does not answer as a domain controller.
pub(crate) async fn ping(stream: &mut Stream) -> io::Result<Option<Controller>> {
    let filter = element(AND, &element(EQUALS, &[octets(b"NtVer"), octets(&VERSIONS)].concat()));
    let search = [OF_ROOT.to_vec(), filter, element(SEQUENCE, &octets(b"Netlogon"))].concat();
    transport::send(stream, &element(SEARCH_REQUEST, &search)).await?;
    let (SEARCH_ENTRY, entry) = transport::receive(stream).await? else { return Ok(None) };
    transport::receive(stream).await?;
    Ok([SEQUENCE, SEQUENCE, SET, OCTET_STRING]
        .into_iter()
        .try_fold(entry.as_slice(), content)
        .and_then(decode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sambas_answer_is_read_and_a_loop_of_names_ends() {
        let captured = "FwAAAL0RAACCvVTwCGYEQqOIUM7aJDsCBGNvcnAEdGVzdADAGAJkY8AYBENPUlAAAkRDAAAXRGVmYXVsdC1GaXJzdC1TaXRlLU5hbWUAwDUFAAAA/////w==";
        let mut message = base64_simd::STANDARD.decode_to_vec(captured).unwrap();
        let Controller { domain, host, client_site, is_writable, is_closest, .. } = decode(&message).unwrap();
        assert_eq!([domain, host, client_site], ["corp.test", "dc.corp.test", "default-first-site-name"]);
        assert!(is_writable && is_closest);
        assert!((0..message.len() - 8).all(|end| decode(&message[..end]).is_none()));
        message[NAMES_OFFSET..][..2].copy_from_slice(&[0xc0, NAMES_OFFSET as u8]);
        assert!(decode(&message).is_none());
    }
}
