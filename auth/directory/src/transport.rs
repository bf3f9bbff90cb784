//! TLS and StartTLS under ldap3, which gets only messages of bounded size and depth.
//!
//! ldap3 buffers a message of any length and parses it by recursion, so a server could otherwise end the process.

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

/// Enough for a user's 30,000 `tokenGroups`.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 8;
const CONSTRUCTED: u8 = 0x20;
const OCTET_STRING: u8 = 4;
const EXTENDED_RESPONSE: u8 = 0x78;
const CONTROLS: u8 = 0xa0;
/// The request, with message id 1 (RFC 4511, 4.14.1).
const START_TLS: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";

/// The number of bytes that follow the first byte of a length.
fn more_length_bytes(first: u8) -> Option<usize> {
    match first {
        0..=0x7f => Some(0),
        0x81..=0x84 => Some(usize::from(first & 0x7f)),
        _ => None,
    }
}

fn length(first: u8, more: &[u8]) -> usize {
    if more.is_empty() {
        first.into()
    } else {
        more.iter().fold(0, |all, byte| all << 8 | usize::from(*byte))
    }
}

/// The tags and contents of consecutive BER elements.
fn elements(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (&[tag, first], rest) = bytes.split_first_chunk().filter(|([tag, _], _)| tag & 0x1f != 0x1f)?;
        let (more, rest) = rest.split_at_checked(more_length_bytes(first)?)?;
        let content;
        (content, bytes) = rest.split_at_checked(length(first, more))?;
        all.push((tag, content));
    }
    Some(all)
}

fn check_depth(bytes: &[u8], levels: usize) -> Option<()> {
    let mut nested = elements(bytes)?.into_iter().filter(|(tag, _)| tag & CONSTRUCTED != 0);
    nested.try_for_each(|(_, content)| check_depth(content, levels.checked_sub(1)?))
}

/// Checks the content of an LDAPMessage. The values of its controls are BER again.
fn check(content: &[u8]) -> Option<()> {
    check_depth(content, DEPTH_MAX)?;
    for (_, controls) in elements(content)?.into_iter().filter(|(tag, _)| *tag == CONTROLS) {
        for (_, control) in elements(controls)? {
            let mut values = elements(control)?.into_iter().skip(1).filter(|(tag, _)| *tag == OCTET_STRING);
            values.try_for_each(|(_, value)| check_depth(value, DEPTH_MAX))?;
        }
    }
    Some(())
}

/// One message, and the offset of its content. Nothing beyond it is read.
async fn read_message(server: &mut (impl AsyncRead + Unpin)) -> io::Result<(Vec<u8>, usize)> {
    let refused = || io::Error::other("the server's reply is no LDAP message, or is too large");
    let mut message = vec![0; 2];
    server.read_exact(&mut message).await?;
    let start = 2 + more_length_bytes(message[1]).filter(|_| message[0] == 0x30).ok_or_else(refused)?;
    message.resize(start, 0);
    server.read_exact(&mut message[2..]).await?;
    let bytes = Some(length(message[1], &message[2..])).filter(|bytes| *bytes <= MESSAGE_BYTES_MAX);
    message.resize(start + bytes.ok_or_else(refused)?, 0);
    server.read_exact(&mut message[start..]).await?;
    check(&message[start..]).ok_or_else(refused)?;
    Ok((message, start))
}

pub(crate) async fn start_tls(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(START_TLS).await?;
    let (message, start) = read_message(stream).await?;
    match elements(&message[start..]).as_deref() {
        // The result code is the enumerated value 0.
        Some([_, (EXTENDED_RESPONSE, [0x0a, 1, 0, ..]), ..]) => Ok(()),
        _ => Err(io::Error::other("the server refuses StartTLS; it may have no certificate")),
    }
}

/// Makes the TLS handshake, and returns the socket for ldap3. A task relays between the two until either closes.
pub(crate) async fn secure(
    stream: TcpStream,
    host: &str,
    tls: Arc<ClientConfig>,
) -> io::Result<std::os::unix::net::UnixStream> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let (from_server, mut to_server) = tokio::io::split(TlsConnector::from(tls).connect(name, stream).await?);
    let (inner, outer) = UnixStream::pair()?;
    let (mut from_client, mut to_client) = inner.into_split();
    env::spawn(async move {
        let replies = async {
            let mut from_server = BufReader::new(from_server);
            loop {
                to_client.write_all(&read_message(&mut from_server).await?.0).await?;
            }
        };
        let ended: io::Result<u64> = tokio::select! {
            ended = replies => ended,
            ended = tokio::io::copy(&mut from_client, &mut to_server) => ended,
        };
        tracing::debug!(?ended, "an LDAP connection has ended");
    });
    outer.into_std()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrap(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, 0x84][..], &(content.len() as u32).to_be_bytes(), content].concat()
    }

    #[tokio::test]
    async fn deep_and_huge_messages_are_refused() {
        let deep = (0..100).fold(Vec::new(), |inner, _| wrap(0x30, &inner));
        let with_control = |value: &[u8]| {
            let control = wrap(0x30, &[wrap(4, b"1.2.840.113556.1.4.319"), wrap(4, value)].concat());
            wrap(0x30, &wrap(CONTROLS, &control))
        };
        for good in [START_TLS.to_vec(), with_control(&[0x30, 5, 2, 1, 0, 4, 0])] {
            assert_eq!(read_message(&mut &good[..]).await.unwrap().0, good);
        }
        for bad in [with_control(&deep), deep, vec![0x30, 0x84, 0x7f, 0xff, 0xff, 0xff], vec![0x30, 0x88]] {
            assert_eq!(read_message(&mut &bad[..]).await.unwrap_err().kind(), io::ErrorKind::Other);
        }
    }
}
