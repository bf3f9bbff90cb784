//! Delivers the kernel's interrupts to requests that wait for a lock.

use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// How many interrupts of unregistered requests are remembered.
const EARLY_MAX: usize = 1024;

/// The requests that a signal to their caller ends.
#[derive(Default)]
pub(crate) struct Interrupts(Mutex<State>);

#[derive(Default)]
struct State {
    requests: HashMap<u64, Arc<Notify>>,
    /// An interrupt can overtake its request, which another thread has received.
    early: VecDeque<u64>,
}

/// A request's registration, until it is dropped.
pub(crate) struct Interruptible {
    table: Arc<Interrupts>,
    request: u64,
    signal: Arc<Notify>,
}

impl Interrupts {
    pub(crate) fn register(self: &Arc<Self>, request: u64) -> Interruptible {
        let (signal, mut state) = (Arc::new(Notify::new()), self.0.lock());
        if state.early.contains(&request) {
            signal.notify_one();
        }
        state.requests.insert(request, signal.clone());
        Interruptible { table: self.clone(), request, signal }
    }

    pub(crate) fn interrupt(&self, request: u64) {
        let mut state = self.0.lock();
        if let Some(signal) = state.requests.get(&request) {
            return signal.notify_one();
        }
        state.early.truncate(EARLY_MAX - 1);
        state.early.push_front(request);
    }
}

impl Interruptible {
    pub(crate) async fn interrupted(&self) {
        self.signal.notified().await;
    }
}

impl Drop for Interruptible {
    fn drop(&mut self) {
        self.table.0.lock().requests.remove(&self.request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interrupt_may_come_before_its_request() {
        let interrupts = Arc::new(Interrupts::default());
        (0..2 * EARLY_MAX as u64).for_each(|request| interrupts.interrupt(request));
        assert_eq!(interrupts.0.lock().early.len(), EARLY_MAX);
        interrupts.register(EARLY_MAX as u64).interrupted().await;
    }
}
