//! Answers at once where the file system has one, through the runtime where it must wait.

use crate::head::UNTIL_DONE;
use crate::pins::Pins;
use crate::waiters::Waiters;
use crate::wire::Reply;
use env::start_here;
use parking_lot::Mutex;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use types::FsError;
use vfs::FsResult;

/// Where answers that wait are worked out.
pub(crate) struct Desk {
    runtime: Handle,
    room: Arc<Semaphore>,
    waiters: Waiters,
    pins: Arc<Pins>,
}

impl Desk {
    pub(crate) fn new(runtime: Handle, in_flight: usize, pins: Arc<Pins>) -> Desk {
        let in_flight = in_flight.clamp(1, Semaphore::MAX_PERMITS);
        Desk { runtime, room: Arc::new(Semaphore::new(in_flight)), waiters: Waiters::default(), pins }
    }

    /// Works and replies. Called on a thread of the session, never on one of the runtime.
    pub(crate) fn answer<T: Send + 'static>(
        &self,
        caller: u32,
        reply: Reply,
        work: impl Future<Output = FsResult<T>> + Send + 'static,
        done: impl FnOnce(Reply, T) + Send + 'static,
    ) {
        self.answer_or_undo(caller, reply, work, done, drop);
    }

    /// Like [`Self::answer`]. A caller that is killed meanwhile gets EINTR, since the kernel holds it until the
    /// reply. The work is finished all the same, and its result goes to `undo`.
    pub(crate) fn answer_or_undo<T: Send + 'static>(
        &self,
        caller: u32,
        mut reply: Reply,
        work: impl Future<Output = FsResult<T>> + Send + 'static,
        done: impl FnOnce(Reply, T) + Send + 'static,
        undo: impl FnOnce(T) + Send + 'static,
    ) {
        let (room, guard, turn) = (self.room.clone(), reply.guard.take(), reply.turn.clone());
        let is_parked = reply.is_parked();
        let permit = match room.clone().try_acquire_owned() {
            // It may wait for other requests, and so must leave them their slots.
            _ if is_parked => None,
            // No room: this thread waits, and the kernel keeps what it would have read.
            Err(_) if reply.may_block() => self.runtime.block_on(room.clone().acquire_owned()).ok(),
            permit => permit.ok(),
        };
        // Kilobytes, which the task would have in itself twice.
        let (waiters, pins, work) = (self.waiters.clone(), self.pins.clone(), Box::pin(work));
        start_here(&self.runtime, async move {
            let mut work = std::pin::pin!(async move {
                let _guard = guard;
                // The entries of an io_uring queue bound how many requests wait here.
                let _permit =
                    if permit.is_some() || is_parked { permit } else { room.acquire_owned().await.ok() };
                if let Some(turn) = &turn {
                    turn.wait().await;
                }
                work.await
            });
            let (reply, result) = match at_once(work.as_mut()).await {
                Some(result) => (Some(reply), result),
                None if caller == UNTIL_DONE => (Some(reply), work.await),
                None => {
                    let reply = Arc::new(Mutex::new(Some(reply)));
                    let _waits = waiters.enter(caller, reply.clone());
                    let result = work.await;
                    (reply.lock().take(), result)
                }
            };
            if matches!(result, Err(FsError::Stale)) {
                pins.note_stale(caller);
            }
            match (reply, result) {
                (Some(reply), result) => finish(reply, result, done),
                (None, Ok(value)) => undo(value),
                (None, Err(_)) => {}
            }
        });
    }

    /// As [`Desk::answer`] for what may wait for other requests, and so takes no room from them.
    pub(crate) fn answer_at_leisure<T: Send + 'static>(
        &self,
        reply: Reply,
        work: impl Future<Output = FsResult<T>> + Send + 'static,
        done: impl FnOnce(Reply, T) + Send + 'static,
    ) {
        start_here(&self.runtime, async move { finish(reply, work.await, done) });
    }
}

/// What comes of `work` when it is polled once.
async fn at_once<F: Future>(mut work: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

fn finish<T>(reply: Reply, result: FsResult<T>, done: impl FnOnce(Reply, T)) {
    match result {
        Ok(value) => done(reply, value),
        Err(error) => reply.error(vfs::errno(error)),
    }
}
