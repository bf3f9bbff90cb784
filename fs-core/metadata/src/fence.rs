//! Ties a command to the tenure and the Raft term in which it was submitted, so that no later tenure logs it.

use crate::MetadataError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Set once, when a tenure ends.
#[derive(Default)]
pub(crate) struct EndFlag {
    is_set: AtomicBool,
    changed: Notify,
}

impl EndFlag {
    /// Sets the flag; whether this call was the first.
    pub(crate) fn set(&self) -> bool {
        let was_set = self.is_set.swap(true, Ordering::SeqCst);
        self.changed.notify_waiters();
        !was_set
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    pub(crate) async fn wait(&self) {
        // `notify_waiters` reaches a future from its creation on.
        let changed = self.changed.notified();
        if !self.is_set() {
            changed.await;
        }
    }
}

/// A command is appended only in `term`, and only before `end` is set.
#[derive(Clone)]
pub(crate) struct Fence {
    pub(crate) term: u64,
    pub(crate) end: Arc<EndFlag>,
}

impl Fence {
    pub(crate) fn has_ended(&self) -> bool {
        self.end.is_set()
    }

    pub(crate) fn is_same(&self, other: &Fence) -> bool {
        Arc::ptr_eq(&self.end, &other.end)
    }
}

/// The error for everything that an ended tenure asks for. A command that was already in the log may still
/// take effect, but only before the next tenure begins.
pub(crate) fn tenure_ended() -> MetadataError {
    MetadataError::Stopped("this node no longer leads the cluster".to_owned())
}
