//! The calling end.

use crate::frame::{Failure, Frame, Hello, Kind};
use crate::in_process::{Dispatch, InProcess, Work};
use crate::outbox::{Outbox, Sink, greet, widen};
use crate::{FabricError, Handler, Limits, Message, Peer, Query, Who};
use bytes::Bytes;
use env::SpawnOn;
use std::collections::HashMap;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

/// How long the first words may take.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// How long a peer to which nothing can be sent any more is listened to.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// See [`Client::close_when_idle`].
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// A reply and its payload.
pub type Answer<A> = Result<(A, Bytes), FabricError>;

/// Calls a peer. Clones share the connection, which ends with the last of them.
pub struct Client<Q, A> {
    way: Arc<Way<Q, A>>,
}

impl<Q, A> Clone for Client<Q, A> {
    fn clone(&self) -> Self {
        Client { way: self.way.clone() }
    }
}

enum Way<Q, A> {
    InProcess(InProcess<Q, A>),
    Wire(Wire<A>),
}

struct Wire<A> {
    frames: Outbox,
    room: Semaphore,
    pending: Arc<Pending<A>>,
    next: AtomicU64,
    limits: Limits,
    /// Tells the reading task that nobody is left.
    _alive: watch::Sender<()>,
    /// Ends with the reading task.
    open: watch::Receiver<()>,
}

/// Calls without a reply yet; `None` once the connection has ended.
struct Pending<A>(Mutex<Option<HashMap<u64, oneshot::Sender<Answer<A>>>>>);

impl<A> Pending<A> {
    fn table(&self) -> MutexGuard<'_, Option<HashMap<u64, oneshot::Sender<Answer<A>>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, id: u64) -> Option<oneshot::Sender<Answer<A>>> {
        self.table().as_mut()?.remove(&id)
    }

    /// Ends every call.
    fn close(&self) {
        for (_, waiter) in self.table().take().into_iter().flatten() {
            // A caller that has gone does not mind.
            let _ = waiter.send(Err(FabricError::Closed));
        }
    }
}

impl<Q: Query, A: Message> Client<Q, A> {
    /// Calls a handler in this process; values move without being written down.
    pub fn in_process<H: Handler<Q, A>>(handler: Arc<H>, limits: &Limits) -> Client<Q, A> {
        let dispatch: Dispatch<Q, A> = Arc::new(move |peer: Peer, query: Q, payload: Bytes| -> Work<A> {
            let handler = handler.clone();
            Box::pin(async move { Some(handler.handle(&peer, query, payload).await) })
        });
        Client::over(InProcess::new(Peer::new(Who::InProcess), dispatch, None, limits))
    }

    pub(crate) fn over(connection: InProcess<Q, A>) -> Client<Q, A> {
        Client { way: Arc::new(Way::InProcess(connection)) }
    }

    /// Connects to the Unix socket at `path` for `service`.
    ///
    /// # Errors
    /// When nobody listens, or the peer refuses.
    pub async fn connect_unix(path: &Path, service: &str, limits: Limits) -> Result<Self, FabricError> {
        let stream = UnixStream::connect(path).await?;
        widen(&stream);
        let (from, to) = env::local::split(stream)?;
        Self::greet(from, to, Hello { service: service.to_owned(), token: None }, limits).await
    }

    pub(crate) async fn greet<R, W>(from: R, to: W, hello: Hello, limits: Limits) -> Result<Self, FabricError>
    where
        R: AsyncRead + Unpin + Send + 'static,
        W: Sink,
    {
        let mut from = BufReader::with_capacity(64 * 1024, from);
        let welcome = async {
            greet(&to, Frame::new(Kind::Hello, 0, &hello, Bytes::new(), &limits)?).await?;
            match Frame::read(&mut from, &limits).await? {
                Some(frame) if frame.kind == Kind::Welcome => Ok(()),
                Some(frame) if frame.kind == Kind::Refuse => {
                    Err(FabricError::Refused(postcard::from_bytes(&frame.meta)?))
                }
                Some(_) => Err(FabricError::Protocol("no welcome")),
                None => Err(FabricError::Closed),
            }
        };
        timeout(HANDSHAKE, welcome).await.map_err(|_| FabricError::TimedOut)??;
        let pending = Arc::new(Pending(Mutex::new(Some(HashMap::new()))));
        let frames = Outbox::new(to, limits.in_flight);
        let (alive, gone) = watch::channel(());
        let pending_end = pending.clone();
        let (reading, open) = watch::channel(());
        env::spawn(frames.clone().run());
        let reader = read_all(from, pending.clone(), gone, limits.of_replies::<Q>());
        let ending = frames.clone();
        env::spawn(async move {
            let mut reader = pin!(reader);
            tokio::select! {
                () = &mut reader => {}
                // What the peer has answered before it went may not have been read yet.
                () = ending.closed() => drop(timeout(LAST_WORDS, reader).await),
            }
            pending_end.close();
            ending.close();
            drop(reading);
        });
        let room = Semaphore::new(limits.in_flight);
        let wire = Wire { frames, room, pending, next: AtomicU64::new(1), limits, _alive: alive, open };
        Ok(Client { way: Arc::new(Way::Wire(wire)) })
    }

    /// Sends a request and waits for its reply, at most for `deadline`.
    ///
    /// # Errors
    /// [`FabricError::Closed`] and [`FabricError::TimedOut`] leave open whether the request was
    /// carried out; the others say that it was not.
    pub async fn call(&self, query: Q, payload: Bytes, deadline: Option<Duration>) -> Answer<A> {
        match deadline {
            None => self.call_now(query, payload).await,
            Some(deadline) => {
                timeout(deadline, self.call_now(query, payload)).await.map_err(|_| FabricError::TimedOut)?
            }
        }
    }

    async fn call_now(&self, query: Q, payload: Bytes) -> Answer<A> {
        let waits = query.waits();
        match &*self.way {
            Way::InProcess(local) => Box::pin(local.call(query, waits, payload)).await,
            Way::Wire(wire) => {
                let _permit = if waits {
                    None
                } else {
                    Some(wire.room.acquire().await.map_err(|_| FabricError::Closed)?)
                };
                wire.call(&query, waits, payload).await
            }
        }
    }

    /// Whether both use one connection.
    #[must_use]
    pub fn is_same(&self, other: &Client<Q, A>) -> bool {
        Arc::ptr_eq(&self.way, &other.way)
    }

    /// Ends the connection for all clones. Calls under way fail with [`FabricError::Closed`].
    pub fn close(&self) {
        match &*self.way {
            Way::InProcess(local) => local.peer.disconnect(),
            Way::Wire(wire) => {
                wire.pending.close();
                wire.frames.close();
            }
        }
    }

    /// Ends the connection, and so its keep-alives, after 30 to 60 s without a call, unless it `is_needed`.
    pub fn close_when_idle(&self, is_needed: impl Fn() -> bool + Send + 'static) {
        let Way::Wire(wire) = &*self.way else { return };
        let (way, mut open, mut seen) = (Arc::downgrade(&self.way), wire.open.clone(), 0);
        env::spawn(async move {
            while timeout(IDLE_PERIOD, open.changed()).await.is_err() {
                let way = way.upgrade();
                let Some(Way::Wire(wire)) = way.as_deref() else { return };
                seen = wire.close_if_unused(seen, &is_needed);
            }
        });
    }

    /// Whether the connection is open. If so, it does not count as idle, and the caller has time for a call.
    #[must_use]
    pub fn renew(&self) -> bool {
        if let Way::Wire(wire) = &*self.way {
            wire.next.fetch_add(1, Ordering::Relaxed);
        }
        !self.is_closed()
    }

    /// Waits until the connection has ended.
    pub async fn closed(&self) {
        match &*self.way {
            Way::InProcess(local) => local.peer.disconnected().await,
            Way::Wire(wire) => {
                // The reading task keeps the sender until the connection ends.
                let mut open = wire.open.clone();
                while open.changed().await.is_ok() {}
            }
        }
    }

    /// Whether the connection has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        match &*self.way {
            Way::InProcess(local) => local.peer.is_disconnected(),
            Way::Wire(wire) => wire.pending.table().is_none(),
        }
    }
}

impl<A: Message> Wire<A> {
    /// Closes the connection if no call is under way, and the next call's ID is still `seen`. Returns that ID.
    fn close_if_unused(&self, seen: u64, is_needed: &dyn Fn() -> bool) -> u64 {
        // The lock orders this with `Client::renew`.
        let mut table = self.pending.table();
        let next = self.next.load(Ordering::Relaxed);
        if table.take_if(|calls| calls.is_empty() && next == seen && !is_needed()).is_some() {
            drop(table);
            self.frames.close();
        }
        next
    }

    async fn call<Q: Query>(&self, query: &Q, waits: bool, payload: Bytes) -> Answer<A> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = Frame::new(Kind::Request, id, query, payload, &self.limits)?;
        let (answer, answered) = oneshot::channel();
        match &mut *self.pending.table() {
            Some(table) => table.insert(id, answer),
            None => return Err(FabricError::Closed),
        };
        let mut guard = Guard { wire: self, id, cancel: false };
        self.frames.send(frame).await?;
        guard.cancel = waits;
        let answer = answered.await;
        guard.cancel = false;
        answer.unwrap_or(Err(FabricError::Closed))
    }
}

/// Forgets a call whose caller has gone, and tells the peer when that stops the work.
struct Guard<'a, A> {
    wire: &'a Wire<A>,
    id: u64,
    cancel: bool,
}

impl<A> Drop for Guard<'_, A> {
    fn drop(&mut self) {
        self.wire.pending.take(self.id);
        if self.cancel {
            let (frames, frame) = (self.wire.frames.clone(), Frame::bare(Kind::Cancel, self.id));
            if let Err(Some(frame)) = frames.offer(frame) {
                // Only from a task of a runtime; elsewhere nobody is left to wait for room.
                if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                    runtime.spawn_boxed(async move { frames.send(frame).await });
                }
            }
        }
    }
}

async fn read_all<R: AsyncRead + Unpin, A: Message>(
    mut from: BufReader<R>,
    pending: Arc<Pending<A>>,
    mut gone: watch::Receiver<()>,
    limits: Limits,
) {
    loop {
        let frame = tokio::select! {
            frame = Frame::read(&mut from, &limits) => frame,
            _ = gone.changed() => break,
        };
        match frame {
            Ok(Some(frame)) => {
                let Some(waiter) = pending.take(frame.id) else { continue };
                // A caller that has gone does not mind.
                let _ = waiter.send(open(frame));
            }
            Ok(None) => break,
            Err(error) => {
                tracing::debug!(%error, "connection failed");
                break;
            }
        }
    }
}

fn open<A: Message>(frame: Frame) -> Answer<A> {
    match frame.kind {
        Kind::Reply => Ok((postcard::from_bytes(&frame.meta)?, frame.payload)),
        Kind::Failure => Err(match postcard::from_bytes(&frame.meta)? {
            Failure::Busy => FabricError::Busy,
            Failure::Form => FabricError::Protocol("the peer does not understand the request"),
            Failure::TooLarge => FabricError::Protocol("the reply is over the peer's limits"),
            Failure::Lost => FabricError::Protocol("the peer has dropped the request"),
        }),
        _ => Err(FabricError::Protocol("not a reply")),
    }
}
