//! The byte stream under ldap3, which gets only messages of bounded size and depth.
//!
//! ldap3 buffers a message of any length and parses it by recursion, so a server could otherwise end the process.

use crate::ber::{OCTET_STRING, SEQUENCE, element, elements, integer, length, more_length_bytes};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

/// Enough for a user's 30,000 `tokenGroups`.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 8;
const CONSTRUCTED: u8 = 0x20;
const EXTENDED_RESPONSE: u8 = 0x78;
const CONTROLS: u8 = 0xa0;
/// The request (RFC 4511, 4.14.1).
const START_TLS: &[u8] = b"\x77\x18\x80\x161.3.6.1.4.1.1466.20037";

/// A connection to a server: plain, with TLS, or sealed.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}
pub(crate) type Stream = Box<dyn Duplex>;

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

/// Sends an operation, before ldap3 has the stream.
pub(crate) async fn send(stream: &mut Stream, operation: &[u8]) -> io::Result<()> {
    stream.write_all(&element(SEQUENCE, &[integer(1), operation.to_vec()].concat())).await?;
    stream.flush().await
}

/// The tag and the content of the next reply's operation.
pub(crate) async fn receive(stream: &mut Stream) -> io::Result<(u8, Vec<u8>)> {
    let (message, start) = read_message(stream).await?;
    match elements(&message[start..]).as_deref() {
        Some([_, (tag, content), ..]) => Ok((*tag, content.to_vec())),
        _ => Err(io::Error::other("the server's reply is no LDAP message")),
    }
}

/// Whether the result code is the enumerated value 0.
pub(crate) fn is_success(result: &[u8]) -> bool {
    result.starts_with(&[0x0a, 1, 0])
}

/// Whether the server agrees to begin TLS.
pub(crate) async fn start_tls(stream: &mut Stream) -> io::Result<bool> {
    send(stream, START_TLS).await?;
    let (tag, result) = receive(stream).await?;
    Ok(tag == EXTENDED_RESPONSE && is_success(&result))
}

/// Returns the socket for ldap3. A task relays between the two until either closes.
pub(crate) fn relay(stream: Stream) -> io::Result<std::os::unix::net::UnixStream> {
    let (from_server, mut to_server) = tokio::io::split(stream);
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
        for good in [wrap(0x30, START_TLS), with_control(&[0x30, 5, 2, 1, 0, 4, 0])] {
            assert_eq!(read_message(&mut &good[..]).await.unwrap().0, good);
        }
        for bad in [with_control(&deep), deep, vec![0x30, 0x84, 0x7f, 0xff, 0xff, 0xff], vec![0x30, 0x88]] {
            assert_eq!(read_message(&mut &bad[..]).await.unwrap_err().kind(), io::ErrorKind::Other);
        }
    }
}
