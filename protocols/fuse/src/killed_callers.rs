//! Keeps later requests behind the changes of killed callers.
//!
//! The kernel holds the lock of a file or directory until a change has its reply. A killed caller gets its reply early,
//! and its change goes on. Without the lock, this change could overwrite or remove the data of a later writer.

use crate::wire::NodeId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The unfinished changes whose callers have been released.
#[derive(Default)]
pub(crate) struct KilledCallers {
    /// The number of each request, and the inodes that it changes.
    changes: Mutex<Vec<(u64, [NodeId; 2])>>,
    ended: Notify,
}

/// The place of one request behind killed callers' changes of its inodes. Dropping it ends the request's change.
pub(crate) struct Turn {
    killed_callers: Arc<KilledCallers>,
    request: u64,
    /// A request for one inode names it twice.
    inodes: [NodeId; 2],
    /// Accessed only under the lock of `KilledCallers::changes`.
    is_changing: AtomicBool,
}

impl KilledCallers {
    /// For a request that changes `inodes`.
    pub(crate) fn change(self: &Arc<Self>, request: u64, inodes: [NodeId; 2]) -> Arc<Turn> {
        Arc::new(Turn { killed_callers: self.clone(), request, inodes, is_changing: true.into() })
    }

    /// For a request that must not overtake a change of `inode`, but that later requests may overtake.
    pub(crate) fn follow(self: &Arc<Self>, request: u64, inode: NodeId) -> Arc<Turn> {
        Arc::new(Turn {
            killed_callers: self.clone(),
            request,
            inodes: [inode; 2],
            is_changing: false.into(),
        })
    }
}

impl Turn {
    /// Waits for killed callers' earlier changes of the inodes. Since no request waits for a later one, there is no cycle.
    pub(crate) async fn wait(&self) {
        let blocks = |(request, inodes): &(u64, [NodeId; 2])| {
            *request < self.request && inodes.iter().any(|inode| self.inodes.contains(inode))
        };
        loop {
            let ended = self.killed_callers.ended.notified();
            if !self.killed_callers.changes.lock().iter().any(blocks) {
                return;
            }
            ended.await;
        }
    }

    /// Makes later requests wait for this change, if it is unfinished. Call it before the early reply.
    pub(crate) fn abandon(&self) {
        let mut changes = self.killed_callers.changes.lock();
        if self.is_changing.load(Ordering::Relaxed) {
            changes.push((self.request, self.inodes));
        }
    }

    /// Ends the change. A request must call this before it waits for the kernel's pages, which a later request may hold.
    pub(crate) fn end(&self) {
        let mut changes = self.killed_callers.changes.lock();
        self.is_changing.store(false, Ordering::Relaxed);
        if let Some(at) = changes.iter().position(|(request, _)| *request == self.request) {
            changes.swap_remove(at);
            drop(changes);
            self.killed_callers.ended.notify_waiters();
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.end();
    }
}
