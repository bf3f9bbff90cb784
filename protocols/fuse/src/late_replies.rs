//! Keeps the kernel from caching a directory's attributes from before this mount's own change of its entries.
//!
//! After such a change, Linux marks the attributes as stale, but does not raise their version. Another process that
//! takes an older reply afterwards makes them valid again. An invalidation raises the version, so that reply is not cached.

use crate::wire::{Device, NodeId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long after its request a process may take the reply.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Stands for all processes outside the mount's PID namespace.
const UNKNOWN_PID: u32 = 0;

/// The last two threads that have asked for any attributes, and when. The latest is first.
type Readers = [Option<(u32, Instant)>; 2];

pub(crate) struct LateReplies {
    device: Arc<Device>,
    readers: Mutex<Readers>,
}

/// A change of a directory's entries by one thread. Drop it before the reply.
pub(crate) struct DirectoryChange {
    replies: Arc<LateReplies>,
    dir: NodeId,
    pid: u32,
}

impl LateReplies {
    pub(crate) fn new(device: Arc<Device>) -> LateReplies {
        LateReplies { device, readers: Mutex::default() }
    }

    /// Records a request whose reply may have a directory's attributes.
    pub(crate) fn note_reader(&self, pid: u32) {
        let mut readers = self.readers.lock();
        let other = readers.iter().flatten().copied().find(|(other, _)| *other != pid);
        *readers = [Some((pid, Instant::now())), other];
    }

    pub(crate) fn change(self: &Arc<Self>, dir: NodeId, pid: u32) -> DirectoryChange {
        DirectoryChange { replies: self.clone(), dir, pid }
    }
}

impl Drop for DirectoryChange {
    fn drop(&mut self) {
        let readers = *self.replies.readers.lock();
        let may_be_late = |(pid, asked): (u32, Instant)| {
            (pid != self.pid || pid == UNKNOWN_PID) && asked.elapsed() < DELAY_MAX
        };
        if readers.into_iter().flatten().any(may_be_late) {
            // It fails only if the kernel no longer has the inode or the connection.
            let _ = self.replies.device.invalidate_attributes(self.dir);
        }
    }
}
