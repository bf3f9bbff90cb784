//! Request IDs for modifying requests: a pool of channels, each carrying one request at a time.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::{Semaphore, SemaphorePermit};
use types::{FsError, RequestId};
use vfs::FsResult;

/// The limit on concurrent modifying requests of one mount.
const CHANNELS: u32 = 64;

/// The channels of one mount session.
pub(crate) struct Channels {
    session: u128,
    /// Free channels, each with its last sequence number.
    free: Mutex<Vec<(u32, u64)>>,
    /// The first channel that has never been used.
    next: AtomicU32,
    room: Semaphore,
}

/// A channel reserved for one request. Dropping it frees the channel.
pub(crate) struct Channel<'a> {
    channels: &'a Channels,
    number: u32,
    sequence: u64,
    _permit: SemaphorePermit<'a>,
}

impl Channels {
    pub(crate) fn new(session: u128) -> Channels {
        Channels::at_most(session, CHANNELS)
    }

    /// Channels for heads, which limit their requests themselves. A request that waits out the grace period
    /// keeps its channel, and must not block the reclaims that end it.
    pub(crate) fn unlimited(session: u128) -> Channels {
        Channels::at_most(session, 1 << 24)
    }

    fn at_most(session: u128, count: u32) -> Channels {
        Channels {
            session,
            free: Mutex::default(),
            next: AtomicU32::new(0),
            room: Semaphore::new(count as usize),
        }
    }

    pub(crate) async fn take(&self) -> FsResult<Channel<'_>> {
        let permit = self.room.acquire().await.map_err(|_| FsError::Io)?;
        let (number, last) =
            self.free.lock().pop().unwrap_or_else(|| (self.next.fetch_add(1, Ordering::Relaxed), 0));
        Ok(Channel { channels: self, number, sequence: last + 1, _permit: permit })
    }
}

impl Channel<'_> {
    /// The request ID, the same for every attempt.
    pub(crate) fn id(&self) -> RequestId {
        RequestId { client: self.channels.session, channel: self.number, sequence: self.sequence, step: 0 }
    }

    /// Begins another request on this channel.
    pub(crate) fn advance(&mut self) {
        self.sequence += 1;
    }
}

impl Drop for Channel<'_> {
    fn drop(&mut self) {
        self.channels.free.lock().push((self.number, self.sequence));
    }
}
