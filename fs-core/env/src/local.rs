//! Unix sockets whose ends do not wake each other for room that nobody waits for.
//!
//! Each time a peer has read something, the kernel tells whoever waits for the socket to take more. The runtime's own
//! sockets always wait for that, so that every message wakes its sender once more. These wait for what there is to read,
//! and for room only where there was none.

use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, Interest, ReadBuf};

/// The end that reads.
pub struct LocalReader(AsyncFd<Arc<UnixStream>>);

/// The end that writes; the peer reads the end of the stream when it is dropped.
pub struct LocalWriter(Arc<UnixStream>);

/// The two ends of a connected socket. Within a runtime.
///
/// # Errors
/// Those of the system.
pub fn split(socket: tokio::net::UnixStream) -> io::Result<(LocalReader, LocalWriter)> {
    // It does not block, which it keeps from the runtime.
    let socket = Arc::new(socket.into_std()?);
    Ok((LocalReader(registered(socket.clone(), Interest::READABLE)?), LocalWriter(socket)))
}

/// Writes to a socket of any family. Unlike `writev` it raises no `SIGPIPE`, so a thread of any program may call it.
///
/// # Errors
/// Those of the system.
pub fn send(socket: impl AsFd, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    Ok(sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?)
}

fn registered(socket: Arc<UnixStream>, interest: Interest) -> io::Result<AsyncFd<Arc<UnixStream>>> {
    // SAFETY: the socket has one descriptor for as long as anybody has the socket.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

impl AsyncRead for LocalReader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(context))?;
            let room = into.remaining();
            // SAFETY: nothing is taken out of it, and only the kernel writes to it.
            let free = unsafe { into.unfilled_mut() };
            match rustix::io::read(self.0.get_ref(), free) {
                Ok((read, _)) => {
                    let read = read.len();
                    if 0 < read && read < room {
                        // That was all: what comes now is told of anew.
                        ready.clear_ready();
                    }
                    // SAFETY: the kernel has written so many bytes.
                    unsafe { into.assume_init(read) };
                    into.advance(read);
                    return Poll::Ready(Ok(()));
                }
                Err(rustix::io::Errno::AGAIN) => ready.clear_ready(),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }
}

impl LocalWriter {
    /// Writes what goes in at once.
    ///
    /// # Errors
    /// `WouldBlock` where there is no room; those of the system.
    pub fn try_write(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        send(&*self.0, parts)
    }

    /// Waits until there is room.
    ///
    /// # Errors
    /// Those of the system.
    pub async fn writable(&self) -> io::Result<()> {
        // A descriptor of its own, which the kernel tells of room only now.
        let waiting = registered(Arc::new(self.0.try_clone()?), Interest::WRITABLE)?;
        poll_fn(|context| waiting.poll_write_ready(context).map_ok(|mut ready| ready.retain_ready())).await
    }
}

impl Drop for LocalWriter {
    fn drop(&mut self) {
        match self.0.shutdown(Shutdown::Write) {
            Err(error) if error.kind() != ErrorKind::NotConnected => {
                tracing::debug!(%error, "a socket does not end");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn more_than_goes_in_at_once_arrives_whole_and_then_the_end() {
        let (here, there) = tokio::net::UnixStream::pair().unwrap();
        let ((_, writer), (mut reader, _other)) = (split(here).unwrap(), split(there).unwrap());
        let sent: Vec<u8> = (0..3_000_000u32).map(|n| (n % 251) as u8).collect();
        let whole = sent.clone();
        let writing = tokio::spawn(async move {
            let (mut rest, mut waited) = (&whole[..], 0);
            while !rest.is_empty() {
                match writer.try_write(&[IoSlice::new(&rest[..1]), IoSlice::new(&rest[1..])]) {
                    Ok(written) => rest = &rest[written..],
                    Err(error) => {
                        assert_eq!(error.kind(), ErrorKind::WouldBlock);
                        waited += 1;
                        writer.writable().await.unwrap();
                    }
                }
            }
            waited
        });
        let mut read = Vec::new();
        reader.read_to_end(&mut read).await.unwrap();
        assert!(read == sent, "{} of {} bytes", read.len(), sent.len());
        assert!(writing.await.unwrap() > 0);
    }

    #[tokio::test]
    async fn small_messages_arrive_each_as_it_comes() {
        let (here, there) = tokio::net::UnixStream::pair().unwrap();
        let ((mut back, writer), (mut reader, answers)) = (split(here).unwrap(), split(there).unwrap());
        let echo = tokio::spawn(async move {
            let mut byte = [0];
            while reader.read(&mut byte).await.unwrap() > 0 {
                assert_eq!(answers.try_write(&[IoSlice::new(&byte)]).unwrap(), 1);
            }
        });
        for n in 0..1000u32 {
            let mut byte = [n as u8];
            assert_eq!(writer.try_write(&[IoSlice::new(&byte)]).unwrap(), 1);
            back.read_exact(&mut byte).await.unwrap();
            assert_eq!(byte, [n as u8]);
        }
        drop(writer);
        echo.await.unwrap();
    }
}
