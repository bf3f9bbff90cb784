//! A TCP connection for TLS. It reads ahead, because rustls asks for 4 KiB at a time, or at most for one TLS record.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

const SMALL_BYTES: usize = 16 << 10;
/// The buffer's size from a read that fills it until the connection is idle.
const LARGE_BYTES: usize = 256 << 10;
/// An encrypted keep-alive is no longer than this.
const KEEP_ALIVE_BYTES: usize = 32;

pub(crate) struct Tcp {
    stream: TcpStream,
    /// The bytes of the last read.
    buffer: Vec<u8>,
    taken: usize,
}

impl Tcp {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Tcp> {
        stream.set_nodelay(true)?;
        Ok(Tcp { stream, buffer: Vec::with_capacity(SMALL_BYTES), taken: 0 })
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    /// Empties the buffer, and sizes it by the last read.
    fn reset_buffer(&mut self) {
        let is_large = self.buffer.capacity() >= LARGE_BYTES;
        match self.buffer.len() {
            1..=KEEP_ALIVE_BYTES if is_large => self.buffer = Vec::with_capacity(SMALL_BYTES),
            SMALL_BYTES.. if !is_large => self.buffer = Vec::with_capacity(LARGE_BYTES),
            _ => self.buffer.clear(),
        }
        self.taken = 0;
    }
}

impl AsyncRead for Tcp {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.taken == this.buffer.len() {
            this.reset_buffer();
            let read = pin!(this.stream.read_buf(&mut this.buffer));
            ready!(read.poll(cx))?;
        }
        let rest = &this.buffer[this.taken..];
        let bytes = rest.len().min(to.remaining());
        to.put_slice(&rest[..bytes]);
        this.taken += bytes;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = &self.stream;
        loop {
            ready!(stream.poll_write_ready(cx))?;
            // Tokio's own write raises `SIGPIPE`, which a thread of the client library's caller does not block.
            match stream.try_io(Interest::WRITABLE, || env::local::send(stream, parts)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn the_buffer_grows_for_bulk_data_and_shrinks_after_a_keep_alive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut near = Tcp::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap()).unwrap();
        let mut far = Tcp::new(listener.accept().await.unwrap().0).unwrap();
        let bulk: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(200);
        for (sent, is_large) in
            [(&bulk[..SMALL_BYTES + 1000], true), (&bulk[..30], true), (&bulk[..1], false)]
        {
            let mut received = vec![0; sent.len()];
            tokio::try_join!(near.write_all(sent), far.read_exact(&mut received)).unwrap();
            assert!(received == sent);
            assert_eq!(far.buffer.capacity() >= LARGE_BYTES, is_large, "{} bytes", sent.len());
        }
    }
}
