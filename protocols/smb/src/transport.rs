//! Frames over TCP (MS-SMB2 2.1): a zero byte, a 24-bit length, and the messages.

use crate::config::FRAME_TIMEOUT;
use bytes::Buf;
use env::AlignedBuf;
use rustix::net::sockopt;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Ends the connection, and so frees its locks, about two minutes after the client's machine has vanished.
pub(crate) fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(60))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(10))?;
    sockopt::set_tcp_keepcnt(stream, 6)?;
    Ok(sockopt::set_tcp_user_timeout(stream, 120_000)?)
}

pub(crate) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<AlignedBuf> {
    let length = stream.read_u32().await? as usize;
    if length > bytes_max {
        return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit of {bytes_max}")));
    }
    // The buffer has old contents, so it is returned only when it is full.
    let mut frame = AlignedBuf::used(length);
    timeout(FRAME_TIMEOUT, stream.read_exact(&mut frame[..])).await??;
    Ok(frame)
}

/// `transform` is empty unless `messages` are encrypted. `data` are the end of the last message.
pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    transform: &[u8],
    messages: &[u8],
    data: &[u8],
) -> io::Result<()> {
    let length = ((transform.len() + messages.len() + data.len()) as u32).to_be_bytes();
    debug_assert_eq!(length[0], 0, "replies are split before they outgrow a frame");
    let mut frame = Buf::chain(Buf::chain(Buf::chain(&length[..], transform), messages), data);
    timeout(FRAME_TIMEOUT, stream.write_all_buf(&mut frame)).await?
}
