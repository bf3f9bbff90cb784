//! `AsyncRead` and `AsyncWrite` on a queue pair.
//!
//! The stream has no task. A read or write that cannot proceed reaps completions and connection events, and
//! then waits for the descriptors of both. Either descriptor wakes the reader and the writer.

use crate::abi::{EVENT_DISCONNECTED, EVENT_ESTABLISHED, EVENT_REJECTED};
use crate::credits::{Credits, HEADER_BYTES, Kind};
use crate::manager::poll_event;
use crate::queue_pair::{QueuePair, Received};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop;

/// See [`Stream::is_stalled`].
const STALL: Duration = Duration::from_millis(1500);

/// One end of a connection.
///
/// Dropping it disconnects at once, and loses what the peer has not acknowledged; `shutdown` waits for that.
/// As with TCP, a peer that disconnects or whose process ends is read as the end of the stream.
pub struct Stream {
    queue_pair: QueuePair,
    credits: Credits,
    /// Data messages, each with the offset of its first unread byte.
    unread: VecDeque<(Received, usize)>,
    waiters: Arc<Waiters>,
    /// Wakes `waiters`.
    waker: Waker,
    closed: Option<Closed>,
}

struct Closed {
    at: Instant,
    /// `None` if the peer has disconnected.
    error: Option<io::Error>,
}

#[derive(Clone, Copy)]
enum Half {
    Read,
    Write,
}

#[derive(Default)]
struct Waiters(Mutex<[Option<Waker>; 2]>);

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Stream {
    pub(crate) fn new(queue_pair: QueuePair) -> Stream {
        let waiters = Arc::<Waiters>::default();
        let waker = Waker::from(waiters.clone());
        Stream { queue_pair, credits: Credits::new(), unread: VecDeque::new(), waiters, waker, closed: None }
    }

    /// Whether the network has stopped carrying this end's messages. A peer that is merely slow or stopped
    /// does not cause this, since its device acknowledges them.
    pub fn is_stalled(&mut self) -> bool {
        if self.closed.is_none()
            && let Err(error) = self.reap()
        {
            self.close(Some(error));
        }
        let until = self.closed.as_ref().map_or_else(Instant::now, |closed| closed.at);
        self.error().is_some_and(|error| error.kind() == ErrorKind::NetworkDown)
            || self.queue_pair.oldest_send().is_some_and(|posted| until >= posted + STALL)
    }

    fn close(&mut self, error: Option<io::Error>) {
        self.closed.get_or_insert(Closed { at: Instant::now(), error });
        self.waker.wake_by_ref();
    }

    fn error(&self) -> Option<io::Error> {
        let error = self.closed.as_ref()?.error.as_ref()?;
        Some(io::Error::new(error.kind(), error.to_string()))
    }

    /// Waits until `is_ready`, or until the connection is closed.
    fn poll_until(&mut self, cx: &Context<'_>, half: Half, is_ready: impl Fn(&Stream) -> bool) -> Poll<()> {
        if self.closed.is_none() && !is_ready(self) {
            self.waiters.0.lock().unwrap_or_else(PoisonError::into_inner)[half as usize] =
                Some(cx.waker().clone());
            if let Err(error) = self.advance() {
                self.close(Some(error));
            }
        }
        if self.closed.is_some() || is_ready(self) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Handles all that has happened, and has `waiters` woken by whatever happens next.
    fn advance(&mut self) -> io::Result<()> {
        let waker = self.waker.clone();
        let mut cx = Context::from_waker(&waker);
        while let Poll::Ready(event) = poll_event(&mut self.queue_pair.id, &mut cx)? {
            match event.kind {
                EVENT_ESTABLISHED => {}
                // A peer that closes before the connection manager's last message has arrived sends a rejection.
                EVENT_DISCONNECTED | EVENT_REJECTED => {
                    // The peer's last messages precede the work requests that the disconnection has flushed.
                    let error = self.reap().err().filter(|error| error.kind() == ErrorKind::InvalidData);
                    self.close(error);
                    return Ok(());
                }
                _ => return Err(event.error()),
            }
        }
        self.queue_pair.watch(&mut cx)?;
        self.reap()?;
        self.return_credits()
    }

    fn reap(&mut self) -> io::Result<()> {
        while let Some(received) = self.queue_pair.poll()? {
            match self.credits.receive(self.queue_pair.message(&received))? {
                Kind::Data => self.unread.push_back((received, HEADER_BYTES)),
                Kind::Credit | Kind::End => self.queue_pair.release(received)?,
            }
        }
        Ok(())
    }

    fn can_send(&self, kind: Kind) -> bool {
        self.credits.may_send(kind) && self.queue_pair.can_send()
    }

    fn return_credits(&mut self) -> io::Result<()> {
        if self.can_send(Kind::Credit) {
            self.send(Kind::Credit, &[])?;
        }
        Ok(())
    }

    /// Sends one message with as much of `parts` as fits, and returns how much that is.
    fn send(&mut self, kind: Kind, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let (header, mut length) = (self.credits.send(kind), 0);
        let sent = self.queue_pair.send(|buffer| {
            for part in std::iter::once(&header[..]).chain(parts.iter().map(|part| &**part)) {
                let bytes = part.len().min(buffer.len() - length);
                buffer[length..length + bytes].copy_from_slice(&part[..bytes]);
                length += bytes;
            }
            length
        });
        if let Err(error) = sent {
            self.close(Some(error));
        }
        self.check_open().map(|()| length - HEADER_BYTES)
    }

    fn check_open(&self) -> io::Result<()> {
        match self.closed {
            Some(_) => Err(self.error().unwrap_or_else(|| ErrorKind::BrokenPipe.into())),
            None => Ok(()),
        }
    }

    fn release(&mut self, received: Received) -> io::Result<()> {
        self.queue_pair.release(received)?;
        self.credits.released();
        self.return_credits()
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // Without this, a peer that never pauses would keep the task from yielding.
        let (this, budget) = (self.get_mut(), ready!(coop::poll_proceed(cx)));
        ready!(this.poll_until(cx, Half::Read, |it| !it.unread.is_empty() || it.credits.has_received_end));
        budget.made_progress();
        let Some((received, offset)) = this.unread.pop_front() else {
            return Poll::Ready(this.error().filter(|_| !this.credits.has_received_end).map_or(Ok(()), Err));
        };
        let rest = &this.queue_pair.message(&received)[offset..];
        let bytes = rest.len().min(to.remaining());
        to.put_slice(&rest[..bytes]);
        if bytes < rest.len() {
            this.unread.push_front((received, offset + bytes));
        } else if this.closed.is_none()
            && let Err(error) = this.release(received)
        {
            this.close(Some(error));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (this, budget) = (self.get_mut(), ready!(coop::poll_proceed(cx)));
        if this.credits.has_sent_end {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if parts.iter().all(|part| part.is_empty()) {
            return Poll::Ready(Ok(0));
        }
        ready!(this.poll_until(cx, Half::Write, |it| it.can_send(Kind::Data)));
        budget.made_progress();
        this.check_open()?;
        Poll::Ready(this.send(Kind::Data, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A write is posted to the device at once.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.credits.has_sent_end {
            ready!(this.poll_until(cx, Half::Write, |it| it.can_send(Kind::End)));
            this.check_open()?;
            this.send(Kind::End, &[])?;
        }
        ready!(this.poll_until(cx, Half::Write, |it| it.queue_pair.oldest_send().is_none()));
        // A peer that has read the end may disconnect before its device has acknowledged it.
        Poll::Ready(this.error().map_or(Ok(()), Err))
    }
}
