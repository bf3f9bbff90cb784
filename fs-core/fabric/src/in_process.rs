//! A connection to a handler in this process. Values move without being encoded, and payloads are not copied.
//!
//! It behaves like a connection over a wire: requests run on the handler's runtime, only those that
//! [wait](crate::Query::waits) are cancelled with their caller, and no reply is released after a disconnect.

use crate::client::Answer;
use crate::dispatch::{Dispatch, Value};
use crate::{FabricError, Limits, Peer, Who, frame};
use bytes::Bytes;
use env::SpawnOn;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::task::{Context, Poll};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;

pub(crate) const OTHER_TYPES: FabricError = FabricError::Protocol("the service has other message types");

/// A reply and its payload, or `None` if the handler no longer exists.
type Reply = Option<(Value, Bytes)>;

/// The calling end. Dropping it ends the connection.
pub(crate) struct InProcess {
    pub(crate) peer: Peer,
    /// A client that outlives a port's service must not keep the handler's state alive.
    handler: Weak<dyn Dispatch>,
    /// Keeps a handler that belongs to no port.
    owned: Option<Arc<dyn Dispatch>>,
    /// The handler's runtime; `None` for that of each caller.
    runtime: Option<Handle>,
    /// Whether callers may poll the handler's work. Each poll holds this lock for reading.
    may_poll: Arc<RwLock<bool>>,
    in_flight: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    payload_bytes: u32,
}

impl Drop for InProcess {
    fn drop(&mut self) {
        self.peer.disconnect();
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Belongs in a task of the handler's runtime. Dropping it waits for the callers' polls, and forbids further ones.
///
/// A runtime drops its tasks before it stops its timers, and a timer that is polled after that panics.
pub(crate) struct PollGuard(Arc<RwLock<bool>>);

impl Drop for PollGuard {
    fn drop(&mut self) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = false;
    }
}

/// Work that its caller polls and drops. Its tasks and timers still belong to the handler's runtime.
struct InCaller<'a> {
    runtime: &'a Handle,
    may_poll: &'a RwLock<bool>,
    work: Option<Pin<Box<dyn Future<Output = Reply> + Send>>>,
}

impl Future for InCaller<'_> {
    /// `None` after a panic.
    type Output = Option<Reply>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let InCaller { runtime, may_poll, work: Some(work) } = self.get_mut() else {
            return Poll::Ready(None);
        };
        let Some(_polling) = may_poll.try_read().ok().filter(|may| **may) else {
            return Poll::Ready(Some(None));
        };
        let _entered = runtime.enter();
        match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
            Ok(polled) => polled.map(Some),
            Err(_) => Poll::Ready(None),
        }
    }
}

impl Drop for InCaller<'_> {
    fn drop(&mut self) {
        let _entered = self.runtime.enter();
        self.work = None;
    }
}

impl InProcess {
    /// A connection to a handler that runs on the runtime of each caller, and lives as long as the connection.
    pub(crate) fn owning(handler: Arc<dyn Dispatch>, limits: &Limits) -> InProcess {
        let mut connection = InProcess::new(Peer::new(Who::InProcess), &handler, None, limits);
        connection.owned = Some(handler);
        connection
    }

    pub(crate) fn new(
        peer: Peer,
        handler: &Arc<dyn Dispatch>,
        runtime: Option<Handle>,
        limits: &Limits,
    ) -> InProcess {
        let handler = Arc::downgrade(handler);
        let in_flight = Arc::new(Semaphore::new(limits.in_flight));
        let waiting = Arc::new(Semaphore::new(limits.waiting));
        InProcess {
            peer,
            handler,
            owned: None,
            runtime,
            may_poll: Arc::new(RwLock::new(true)),
            in_flight,
            waiting,
            payload_bytes: limits.payload_bytes,
        }
    }

    pub(crate) fn poll_guard(&self) -> PollGuard {
        PollGuard(self.may_poll.clone())
    }

    /// Counts a request against its limit. Handlers may keep their slots for long after a disconnect.
    async fn slot(&self, waits: bool) -> Result<OwnedSemaphorePermit, FabricError> {
        if self.peer.is_disconnected() {
            return Err(FabricError::Closed);
        }
        if waits {
            return self.waiting.clone().try_acquire_owned().map_err(|_| FabricError::Busy);
        }
        tokio::select! {
            biased;
            () = self.peer.disconnected() => Err(FabricError::Closed),
            slot = self.in_flight.clone().acquire_owned() => slot.map_err(|_| FabricError::Closed),
        }
    }

    #[env::boxed]
    pub(crate) async fn call(
        &self,
        query: Value,
        waits: bool,
        runs_in_caller: bool,
        payload: Bytes,
    ) -> Answer<Value> {
        frame::check(payload.len(), self.payload_bytes)?;
        let slot = self.slot(waits).await?;
        let (peer, caller) = (self.peer.clone(), self.peer.clone());
        let (handler, owned) = (self.handler.clone(), self.owned.clone());
        let work = async move {
            let work = owned.or_else(|| handler.upgrade())?.value(caller, query, payload)?;
            Some(work.await)
        };
        let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
        let outcome = if runs_in_caller {
            let work = InCaller { runtime: &runtime, may_poll: &self.may_poll, work: Some(Box::pin(work)) };
            tokio::select! {
                biased;
                () = peer.disconnected() => Ok(None),
                outcome = work => outcome.map(|reply| reply.filter(|_| !peer.is_disconnected())).ok_or(true),
            }
        } else {
            let task = runtime.spawn_boxed(async move {
                let _slot = slot;
                tokio::select! {
                    biased;
                    () = peer.disconnected(), if waits => None,
                    reply = work => reply.filter(|_| !peer.is_disconnected()),
                }
            });
            let _cancel = waits.then(|| AbortOnDrop(task.abort_handle()));
            tokio::select! {
                biased;
                outcome = task => outcome.map_err(|error| error.is_panic()),
                () = self.peer.disconnected() => Ok(None),
            }
        };
        let has_panicked = match outcome {
            Ok(Some(reply)) => return Ok(reply),
            Ok(None) => false,
            Err(has_panicked) => has_panicked,
        };
        // After a panic during the shutdown of the runtime, the caller must retry, not fail.
        if has_panicked && runtime.spawn_boxed(async {}).await.is_ok() {
            return Err(FabricError::Protocol("the peer has dropped the request"));
        }
        self.peer.disconnect();
        Err(FabricError::Closed)
    }
}
