//! Carries the TLS connections between ports and their clients over RDMA, where both ends have it.
//!
//! A client first completes its handshake over TCP, and then repeats it over RDMA with the same address. It
//! keeps the second connection if that succeeds in time, and otherwise the first. A node that is down or
//! starting is therefore never taken for one without RDMA. After a failure, an address is left to TCP for a
//! while. The switch is per process, like the runtime of these connections.

use crate::{Peer, Who};
use std::collections::BTreeMap;
use std::future::pending;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

/// For the connection and its TLS handshake. The TCP connection waits meanwhile, and a `Link` allows 2 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long new connections with an address use TCP after RDMA has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between attempts to listen.
const BIND_INTERVAL: Duration = Duration::from_secs(10);
/// Connections that a port accepts over RDMA, each with 896 KiB of locked memory. Further ones use TCP.
const MAX_ACCEPTED: usize = 512;
const MAX_REMEMBERED: usize = 4096;

static ENABLED: AtomicBool = AtomicBool::new(false);
static LISTENING: Mutex<Option<SocketAddr>> = Mutex::new(None);
static OUTCOMES: Mutex<Outcomes> = Mutex::new(Outcomes(BTreeMap::new()));
static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
static SENT_BYTES: AtomicU64 = AtomicU64::new(0);
static RECEIVED_BYTES: AtomicU64 = AtomicU64::new(0);
static FALLBACKS: AtomicU64 = AtomicU64::new(0);

/// From now on, this process tries RDMA for its connections to ports, and a port that starts to serve also
/// listens for RDMA.
pub fn enable_rdma() {
    // The first connection or the listener reports an error.
    let _ = rdma::probe();
    ENABLED.store(true, Relaxed);
}

/// This process's use of RDMA.
#[derive(Clone, Copy, Debug)]
pub struct RdmaUsage {
    /// Whether a port accepts RDMA connections.
    pub is_listening: bool,
    /// Open connections, in both directions.
    pub connections: u64,
    /// Bytes sent, with those of TLS.
    pub sent_bytes: u64,
    /// Bytes received, with those of TLS.
    pub received_bytes: u64,
    /// Connections that this process opened and had to leave on TCP.
    pub fallbacks: u64,
}

/// `None` before [`enable_rdma`].
#[must_use]
pub fn rdma_usage() -> Option<RdmaUsage> {
    ENABLED.load(Relaxed).then(|| RdmaUsage {
        is_listening: lock(&LISTENING).is_some(),
        connections: CONNECTIONS.load(Relaxed),
        sent_bytes: SENT_BYTES.load(Relaxed),
        received_bytes: RECEIVED_BYTES.load(Relaxed),
        fallbacks: FALLBACKS.load(Relaxed),
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// By peer. Clients are entered with port 0.
struct Outcomes(BTreeMap<SocketAddr, Outcome>);

#[derive(Default)]
struct Outcome {
    /// When RDMA last failed, unless it has worked since.
    failed: Option<Instant>,
    /// When a connection last ended with unacknowledged messages.
    stalled: Option<Instant>,
    /// Connections that this process has opened and that have not ended.
    open: usize,
    is_logged: bool,
}

impl Outcomes {
    fn has_failed(&self, peer: SocketAddr, now: Instant) -> bool {
        self.0.get(&peer).and_then(|it| it.failed).is_some_and(|failed| now < failed + RETRY_INTERVAL)
    }

    /// Whether `error` only shows that one of the machines is busy, since other connections are open.
    fn is_overload(&self, peer: SocketAddr, error: &io::Error) -> bool {
        error.kind() == ErrorKind::TimedOut && self.0.get(&peer).is_some_and(|it| it.open > 0)
    }

    fn entry(&mut self, peer: SocketAddr) -> &mut Outcome {
        if self.0.len() >= MAX_REMEMBERED && !self.0.contains_key(&peer) {
            self.0.pop_first();
        }
        self.0.entry(peer).or_default()
    }

    /// Returns whether the outcome differs from the last one, and so is worth a log line.
    fn record(&mut self, peer: SocketAddr, failed: Option<Instant>) -> bool {
        let outcome = self.entry(peer);
        let is_first = !std::mem::replace(&mut outcome.is_logged, true);
        std::mem::replace(&mut outcome.failed, failed).is_some() != failed.is_some() || is_first
    }

    /// Records a stall, and returns whether the connection was opened after another recent one. An outage
    /// stalls only the connections that precede it, since no new one passes the handshake over TCP.
    fn stalls_again(&mut self, peer: SocketAddr, opened: Instant, now: Instant) -> bool {
        let last = &mut self.entry(peer).stalled;
        let recent = last.filter(|last| now < *last + RETRY_INTERVAL);
        *last = recent.or(Some(now));
        recent.is_some_and(|recent| opened > recent)
    }
}

fn record_failure(peer: SocketAddr, error: &dyn std::fmt::Display) {
    if lock(&OUTCOMES).record(peer, Some(Instant::now())) {
        let peer = if peer.port() == 0 { peer.ip().to_string() } else { peer.to_string() };
        tracing::warn!("using TCP with {peer}, since RDMA failed: {error}");
    }
}

/// Connects to the port at `address` and runs `handshake`. `None` tells the caller to use TCP.
pub(crate) async fn connect<T, F>(
    address: SocketAddr,
    handshake: impl FnOnce(Connection) -> F + Send + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send,
{
    // Within one machine, TCP is shorter than a round trip through the device.
    if !ENABLED.load(Relaxed) || lock(&LISTENING).is_some_and(|own| own.ip() == address.ip()) {
        return None;
    }
    let attempt = async move {
        let connecting =
            async { handshake(Connection::new(rdma::connect(address).await?, address, None)).await };
        let too_late = |_| Err(io::Error::new(ErrorKind::TimedOut, "no connection within 1 s"));
        let outcome = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(too_late);
        match &outcome {
            Ok(_) if lock(&OUTCOMES).record(address, None) => tracing::info!("using RDMA with {address}"),
            Ok(_) => {}
            Err(error) if lock(&OUTCOMES).is_overload(address, error) => {}
            Err(error) => record_failure(address, error),
        }
        outcome.ok()
    };
    let has_failed = lock(&OUTCOMES).has_failed(address, Instant::now());
    // The task records a failure even if the caller gives up first; otherwise it might never get to use TCP.
    let connected = if has_failed { None } else { env::spawn(attempt).await.ok().flatten() };
    FALLBACKS.fetch_add(connected.is_none().into(), Relaxed);
    connected
}

/// The RDMA side of a port. It listens whenever a device has the port's address.
pub(crate) struct Listener {
    /// `None` if RDMA is off.
    address: Option<SocketAddr>,
    bound: Option<rdma::Listener>,
    /// Set from a failure until the port listens again.
    next_bind: Option<Instant>,
    permits: Arc<Semaphore>,
}

/// A connection request that is within the port's limit.
pub(crate) struct Request(rdma::Request, OwnedSemaphorePermit);

impl Listener {
    pub(crate) fn new(address: Option<SocketAddr>) -> Listener {
        let (address, permits) = (address.filter(|_| ENABLED.load(Relaxed)), Semaphore::new(MAX_ACCEPTED));
        let mut listener = Listener { address, bound: None, next_bind: None, permits: Arc::new(permits) };
        listener.bind();
        listener
    }

    fn bind(&mut self) {
        let Some(address) = self.address else { return };
        match rdma::Listener::bind(address) {
            Ok(bound) => {
                tracing::info!("the cluster port {address} accepts RDMA connections");
                (self.bound, self.next_bind, *lock(&LISTENING)) = (Some(bound), None, Some(address));
            }
            Err(error) => self.fail(address, &error),
        }
    }

    fn fail(&mut self, address: SocketAddr, error: &io::Error) {
        self.unbind();
        if self.next_bind.replace(Instant::now() + BIND_INTERVAL).is_none() {
            tracing::warn!("the cluster port {address} accepts only TCP, since RDMA failed: {error}");
        }
    }

    fn unbind(&mut self) {
        if self.bound.take().is_some() {
            *lock(&LISTENING) = None;
        }
    }

    /// The next request. Cancel-safe, and never ready if RDMA is off.
    pub(crate) async fn next(&mut self) -> Request {
        let Some(address) = self.address else { return pending().await };
        loop {
            let Some(bound) = &mut self.bound else {
                sleep_until(self.next_bind.unwrap_or_else(Instant::now)).await;
                self.bind();
                continue;
            };
            match bound.next().await {
                Ok(request) => {
                    let has_failed = lock(&OUTCOMES).has_failed(client(&request), Instant::now());
                    if !has_failed && let Ok(permit) = self.permits.clone().try_acquire_owned() {
                        return Request(request, permit);
                    }
                }
                Err(error) => self.fail(address, &error),
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.unbind();
    }
}

fn client(request: &rdma::Request) -> SocketAddr {
    (request.peer().ip(), 0).into()
}

impl Request {
    pub(crate) fn peer(&self) -> SocketAddr {
        self.0.peer()
    }

    pub(crate) fn accept(self) -> io::Result<Connection> {
        static LACKS_MEMORY: AtomicBool = AtomicBool::new(false);
        let address = client(&self.0);
        let stream = self.0.accept().inspect_err(|error| {
            // Other errors come from clients that have given up.
            if error.kind() == ErrorKind::OutOfMemory && !LACKS_MEMORY.swap(true, Relaxed) {
                tracing::warn!("further clients use TCP, since RDMA failed: {error}");
            }
        })?;
        Ok(Connection::new(stream, address, Some(self.1)))
    }
}

/// A stream that is counted in [`RdmaUsage`].
pub(crate) struct Connection {
    stream: rdma::Stream,
    address: SocketAddr,
    opened: Instant,
    /// Only at the port's end.
    permit: Option<OwnedSemaphorePermit>,
    caller: Option<Peer>,
}

impl Connection {
    fn new(stream: rdma::Stream, address: SocketAddr, permit: Option<OwnedSemaphorePermit>) -> Connection {
        CONNECTIONS.fetch_add(1, Relaxed);
        if permit.is_none() {
            lock(&OUTCOMES).entry(address).open += 1;
        }
        Connection { stream, address, opened: Instant::now(), permit, caller: None }
    }

    pub(crate) fn set_caller(&mut self, caller: &Peer) {
        self.caller = Some(caller.clone());
    }

    /// A client states its own address, so a stranger could otherwise have another machine left to TCP.
    fn is_address_trusted(&self) -> bool {
        let is_known =
            |caller: &Peer| matches!(caller.who, Who::Node(_) | Who::Mount(_)) || caller.is_authenticated();
        self.permit.is_none() || self.caller.as_ref().is_some_and(is_known)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        CONNECTIONS.fetch_sub(1, Relaxed);
        if let Some(outcome) = lock(&OUTCOMES).0.get_mut(&self.address) {
            outcome.open = outcome.open.saturating_sub(1);
        }
        // A network that carries handshakes and drops large packets would break each new connection as well.
        if self.is_address_trusted()
            && self.stream.is_stalled()
            && lock(&OUTCOMES).stalls_again(self.address, self.opened, Instant::now())
        {
            record_failure(self.address, &"the peer's device does not acknowledge messages");
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = to.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, to))?;
        RECEIVED_BYTES.fetch_add((to.filled().len() - before) as u64, Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, parts))?;
        SENT_BYTES.fetch_add(bytes as u64, Relaxed);
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_remembered_for_a_while_and_logged_once() {
        let (mut outcomes, now) = (Outcomes(BTreeMap::new()), Instant::now());
        let peer = |port| SocketAddr::from(([127, 0, 0, 1], port));
        assert!(outcomes.record(peer(1), Some(now)));
        assert!(outcomes.has_failed(peer(1), now + RETRY_INTERVAL / 2));
        assert!(!outcomes.has_failed(peer(1), now + RETRY_INTERVAL) && !outcomes.has_failed(peer(2), now));
        assert!(!outcomes.record(peer(1), Some(now + RETRY_INTERVAL)));
        assert!(outcomes.record(peer(1), None) && !outcomes.has_failed(peer(1), now));
        for port in 0..10_000 {
            outcomes.record(peer(port), Some(now));
        }
        assert_eq!(outcomes.0.len(), MAX_REMEMBERED);
    }

    #[test]
    fn a_timeout_beside_an_open_connection_is_overload() {
        let (mut outcomes, peer) = (Outcomes(BTreeMap::new()), SocketAddr::from(([127, 0, 0, 1], 1)));
        let (timeout, refusal) = (ErrorKind::TimedOut.into(), ErrorKind::ConnectionRefused.into());
        assert!(!outcomes.is_overload(peer, &timeout));
        outcomes.entry(peer).open += 1;
        assert!(outcomes.record(peer, None), "the first success is logged");
        assert!(outcomes.is_overload(peer, &timeout) && !outcomes.is_overload(peer, &refusal));
    }

    #[test]
    fn an_outage_is_no_failure_but_a_stall_after_it_is() {
        let (mut outcomes, start) = (Outcomes(BTreeMap::new()), Instant::now());
        let (peer, at) =
            (SocketAddr::from(([127, 0, 0, 1], 1)), |seconds| start + Duration::from_secs(seconds));
        assert!(!outcomes.stalls_again(peer, at(0), at(10)) && !outcomes.stalls_again(peer, at(1), at(11)));
        // A second outage, much later.
        assert!(!outcomes.stalls_again(peer, at(20), at(200)));
        assert!(outcomes.stalls_again(peer, at(201), at(205)));
    }
}
