//! The bind GSS-SPNEGO with Kerberos (MS-ADTS 5.1.1.1.2), and its security layer (RFC 4422, 3.7).
//!
//! Nothing is negotiated: the server must prove its identity, and encrypt every byte after the bind.

use crate::ber::{OCTET_STRING, OID, Record, SEQUENCE, content, element, elements, integer, octets, record};
use crate::kdc::{Initiator, Ticket};
use crate::transport::{self, Stream};
use kerberos::Protection;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// 1.2.840.113554.1.2.2
const KERBEROS_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2];
/// 1.3.6.1.5.5.2
const SPNEGO_OID: &[u8] = &[0x2b, 6, 1, 5, 5, 2];
const GSS_TOKEN: u8 = 0x60;
const NEG_TOKEN_INIT: u8 = 0xa0;
const NEG_TOKEN_RESPONSE: u8 = 0xa1;
const BIND_REQUEST: u8 = 0x60;
const SASL_CREDENTIALS: u8 = 0xa3;
const SERVER_CREDENTIALS: u8 = 0x87;
const SENT_BYTES_MAX: usize = 60 << 10;
/// The largest buffer that SASL can announce.
const RECEIVED_BYTES_MAX: u32 = 16 << 20;

fn bind_request(ap_request: Vec<u8>) -> Vec<u8> {
    let mechanism = element(OID, KERBEROS_OID);
    let token = element(GSS_TOKEN, &[mechanism.clone(), vec![1, 0], ap_request].concat());
    let offer = element(NEG_TOKEN_INIT, &record(&[(0, element(SEQUENCE, &mechanism)), (2, octets(&token))]));
    let offer = element(GSS_TOKEN, &[element(OID, SPNEGO_OID), offer].concat());
    let credentials = element(SASL_CREDENTIALS, &[octets(b"GSS-SPNEGO"), octets(&offer)].concat());
    element(BIND_REQUEST, &[integer(3), octets(b""), credentials].concat())
}

/// The context, and the number of the server's first sealed message.
fn finish(initiator: Initiator, result: &[u8]) -> Option<(Protection, u64)> {
    let response = Record::tagged(content(result, SERVER_CREDENTIALS)?, NEG_TOKEN_RESPONSE)?;
    let mechanism = element(OID, KERBEROS_OID);
    let token = content(response.bytes(2)?, GSS_TOKEN)?.strip_prefix(mechanism.as_slice())?;
    let (protection, sequence) = initiator.finish(token.strip_prefix(&[2, 0])?)?;
    // A mechListMIC has used up a number.
    let has_mic = response.bytes(3).is_some_and(|mic| protection.verify(&element(SEQUENCE, &mechanism), mic));
    Some((protection, sequence + u64::from(has_mic)))
}

/// Binds with a ticket for the server, and returns the sealed stream. A task serves it until either end closes.
pub(crate) async fn bind(mut stream: Stream, ticket: Ticket) -> io::Result<Stream> {
    let (initiator, request) = ticket.initiate().ok_or_else(|| io::Error::other("cannot encrypt"))?;
    transport::send(&mut stream, &bind_request(request)).await?;
    let (_, result) = transport::receive(&mut stream).await?;
    if !transport::is_success(&result) {
        let text = elements(&result).unwrap_or_default().into_iter().rfind(|(tag, _)| *tag == OCTET_STRING);
        let text = String::from_utf8_lossy(text.unwrap_or_default().1).replace(char::is_control, "");
        return Err(io::Error::other(format!("the server refuses the Kerberos ticket: {text:.200}")));
    }
    let (protection, sequence) = finish(initiator, &result)
        .ok_or_else(|| io::Error::other("the server does not prove its identity"))?;
    let (inner, outer) = tokio::io::duplex(SENT_BYTES_MAX);
    let ((from_server, to_server), (from_client, to_client)) =
        (tokio::io::split(stream), tokio::io::split(inner));
    env::spawn(async move {
        let ended = tokio::select! {
            ended = seal(&protection, from_client, to_server) => ended,
            ended = unseal(&protection, sequence, from_server, to_client) => ended,
        };
        tracing::debug!(?ended, "a sealed LDAP connection has ended");
    });
    Ok(Box::new(outer))
}

async fn seal(
    protection: &Protection,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = vec![0; SENT_BYTES_MAX];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let token =
            protection.seal(&[&buffer[..length]]).ok_or_else(|| io::Error::other("cannot encrypt"))?;
        to.write_all(&[(token.len() as u32).to_be_bytes().to_vec(), token].concat()).await?;
    }
}

async fn unseal(
    protection: &Protection,
    mut sequence: u64,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    loop {
        let length = from.read_u32().await?;
        if length > RECEIVED_BYTES_MAX {
            return Err(io::Error::other("a sealed message is too large"));
        }
        let mut token = vec![0; length as usize];
        from.read_exact(&mut token).await?;
        // A dropped message could hide a group that an ACL denies.
        let is_next = token.get(8..16) == Some(&sequence.to_be_bytes()[..]);
        let Some((message, start)) = protection.unseal(&token).filter(|_| is_next) else {
            return Err(io::Error::other("a sealed message is damaged or out of order"));
        };
        sequence += 1;
        to.write_all(&message[start..]).await?;
    }
}
