//! Simulated TCP between client sessions and nodes. It shares its cuts and faults with the voters' network.
//!
//! Bytes arrive in order. A lost segment is retransmitted, or rarely resets its connection. What was sent
//! into a partition arrives when that heals, also if the sender has closed its end since.

use crate::failover::network::Network;
use bytes::{Buf, BytesMut};
use env::{Random, SeededRandom};
use fabric::Port;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;

const RETRANSMISSION: Duration = Duration::from_millis(200);

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// Written since the last step.
    written: BytesMut,
    in_flight: VecDeque<(Duration, BytesMut)>,
    arrived: BytesMut,
    is_writer_gone: bool,
    /// The reader gets the end of the stream after `arrived`.
    has_ended: bool,
    reader: Option<Waker>,
}

impl Pipe {
    fn is_idle(&self) -> bool {
        self.written.is_empty() && self.in_flight.is_empty() && !self.is_writer_gone && !self.has_ended
    }

    /// Sends what was written and delivers what is due. Returns whether the connection is to be reset.
    fn step(&mut self, network: &Network, link: (u64, u64)) -> bool {
        if !self.written.is_empty() {
            crate::replay::trace(link);
            // As for the voters, a segment's fate does not depend on the order of sends.
            let mut hasher = DefaultHasher::new();
            (network.seed, network.now, link).hash(&mut hasher);
            let (random, faults) = (SeededRandom::new(hasher.finish()), network.faults);
            let mut due = network.now;
            if link.0 != link.1 {
                due += Duration::from_millis(random.below(faults.delay_max_ms + 1));
                if random.below(100) < faults.loss_percent {
                    if random.below(8) == 0 {
                        return true;
                    }
                    due += RETRANSMISSION;
                }
            }
            self.in_flight.push_back((due, self.written.split()));
        }
        if self.in_flight.is_empty() && !self.is_writer_gone || network.cut.contains(&link) {
            return false;
        }
        while self.in_flight.front().is_some_and(|(due, _)| *due <= network.now) {
            self.arrived.unsplit(self.in_flight.pop_front().unwrap().1);
        }
        self.has_ended |= self.is_writer_gone && self.in_flight.is_empty();
        self.wake();
        false
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take_if(|_| self.has_ended || !self.arrived.is_empty()) {
            reader.wake();
        }
    }
}

struct End {
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
}

impl AsyncRead for End {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.incoming.lock();
        if pipe.arrived.is_empty() && !pipe.has_ended {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let bytes = pipe.arrived.len().min(to.remaining());
        to.put_slice(&pipe.arrived[..bytes]);
        pipe.arrived.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for End {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.outgoing.lock().written.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.lock().is_writer_gone = true;
        Poll::Ready(Ok(()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.outgoing.lock().is_writer_gone = true;
    }
}

struct Connection {
    client: u64,
    node: u64,
    requests: Arc<Mutex<Pipe>>,
    replies: Arc<Mutex<Pipe>>,
    /// The node's end, until the first bytes reach it.
    unaccepted: Option<End>,
}

impl Connection {
    fn reset(&self) {
        for mut pipe in [self.requests.lock(), self.replies.lock()] {
            pipe.has_ended = true;
            pipe.wake();
        }
    }
}

#[derive(Default)]
pub(crate) struct Streams {
    pub(crate) listeners: BTreeMap<u64, (Handle, Port)>,
    /// The number of segments that each machine has sent.
    pub(crate) sent: BTreeMap<u64, u64>,
    connections: Vec<Connection>,
}

impl Streams {
    pub(crate) fn step(&mut self, network: &Network) {
        self.connections.retain_mut(|connection| {
            if connection.requests.lock().is_idle() && connection.replies.lock().is_idle() {
                return true;
            }
            let (client, node) = (connection.client, connection.node);
            for (sender, pipe) in [(client, &connection.requests), (node, &connection.replies)] {
                if !pipe.lock().written.is_empty() {
                    *self.sent.entry(sender).or_default() += 1;
                }
            }
            if connection.requests.lock().step(network, (client, node))
                | connection.replies.lock().step(network, (node, client))
            {
                connection.reset();
                return false;
            }
            // Without a listener the end is dropped, which refuses the connection.
            if let Some(end) = connection.unaccepted.take_if(|end| !end.incoming.lock().arrived.is_empty())
                && let Some((runtime, port)) = self.listeners.get(&node)
            {
                let port = port.clone();
                runtime.spawn(async move { port.serve_supplied(Box::new(end), client as u32).await });
            }
            let is_over = connection.unaccepted.is_some() || connection.replies.lock().has_ended;
            !(is_over && connection.requests.lock().has_ended)
        });
    }

    /// Resets all connections, and loses what is in flight.
    pub(crate) fn reset(&mut self) {
        self.connections.drain(..).for_each(|connection| connection.reset());
    }
}

/// One machine's access to the nodes.
pub(crate) struct Interface {
    pub(crate) machine: u64,
    pub(crate) streams: Arc<Mutex<Streams>>,
}

impl fmt::Debug for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "machine {}", self.machine)
    }
}

impl fabric::supplied::Network for Interface {
    fn connect(&self, node: u32) -> Box<dyn fabric::supplied::Stream> {
        let (requests, replies) = (Arc::<Mutex<Pipe>>::default(), Arc::<Mutex<Pipe>>::default());
        let unaccepted = Some(End { incoming: requests.clone(), outgoing: replies.clone() });
        let end = End { incoming: replies.clone(), outgoing: requests.clone() };
        let (client, node) = (self.machine, node.into());
        self.streams.lock().connections.push(Connection { client, node, requests, replies, unaccepted });
        Box::new(end)
    }
}
