//! Delivers the kernel's interrupts to requests that wait for a lock.

use fuser::RequestId;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The requests that a signal to their caller ends.
#[derive(Default)]
pub(crate) struct Interrupts(Mutex<HashMap<u64, Arc<Notify>>>);

/// A request's registration, until it is dropped.
pub(crate) struct Interruptible {
    table: Arc<Interrupts>,
    request: RequestId,
    signal: Arc<Notify>,
}

impl Interrupts {
    fn requests(&self) -> MutexGuard<'_, HashMap<u64, Arc<Notify>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it before the request's handler returns: `fuser` then repeats an interrupt that came earlier.
    pub(crate) fn register(self: &Arc<Self>, request: RequestId) -> Interruptible {
        let signal = Arc::new(Notify::new());
        self.requests().insert(request.0, signal.clone());
        Interruptible { table: self.clone(), request, signal }
    }

    pub(crate) fn interrupt(&self, request: RequestId) {
        if let Some(signal) = self.requests().get(&request.0) {
            signal.notify_one();
        }
    }
}

impl Interruptible {
    pub(crate) async fn interrupted(&self) {
        self.signal.notified().await;
    }
}

impl Drop for Interruptible {
    fn drop(&mut self) {
        self.table.requests().remove(&self.request.0);
    }
}
