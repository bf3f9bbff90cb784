//! Serializes changes to a directory entry. A request that resolves a name to recall the leases on its file
//! then changes that same file and no other.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use types::Leased;

/// The lock of one name, and the number of requests that hold or wait for it.
#[derive(Default)]
struct Queue {
    first: Arc<AsyncMutex<()>>,
    length: usize,
}

/// The names that are being changed, keyed as by [`Leased::missing`].
#[derive(Default)]
pub struct NameLocks(Mutex<HashMap<Leased, Queue>>);

/// A place in the queue of a name.
pub struct NameGuard<'a> {
    naming: &'a NameLocks,
    name: Leased,
    first: Option<OwnedMutexGuard<()>>,
}

impl Drop for NameGuard<'_> {
    fn drop(&mut self) {
        let mut queues = self.naming.0.lock();
        match queues.get_mut(&self.name) {
            Some(queue) if queue.length > 1 => queue.length -= 1,
            _ => drop(queues.remove(&self.name)),
        }
    }
}

impl NameLocks {
    /// Locks these names, waiting for other changes to them to finish.
    pub async fn hold(&self, mut names: Vec<Leased>) -> Vec<NameGuard<'_>> {
        // A fixed order prevents deadlock.
        names.sort_unstable();
        names.dedup();
        let mut all = Vec::with_capacity(names.len());
        for name in names {
            let first = {
                let mut queues = self.0.lock();
                let queue = queues.entry(name).or_default();
                queue.length += 1;
                queue.first.clone()
            };
            let mut held = NameGuard { naming: self, name, first: None };
            held.first = Some(first.lock_owned().await);
            all.push(held);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use types::{FileId, FsId};

    #[test]
    fn only_the_same_name_blocks_and_cancelled_waiters_leave_no_entry() {
        let naming = NameLocks::default();
        let [a, b, c] = [1, 2, 3].map(|name| Leased::Missing(FileId::root(FsId(1)), name));
        let held = naming.hold(vec![b, b]).now_or_never().unwrap();
        assert!(naming.hold(vec![b, a]).now_or_never().is_none());
        assert!(naming.hold(vec![b]).now_or_never().is_none());
        assert!(naming.hold(vec![c, a]).now_or_never().is_some());
        drop(held);
        assert!(naming.0.lock().is_empty());
    }
}
