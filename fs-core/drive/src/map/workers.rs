//! The threads that write a drive's tables and merge them. What was in memory is freed there, too: that takes tens of milliseconds, for which a
//! reader would wait who happens to be the last to have it.

use super::tree::Tree;
use lsm_tree::Memtable;
use map::MapError;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// Between two looks whether what is left can go.
const PAUSE: Duration = Duration::from_secs(1);

/// The pause after a flush that lacks space.
const SPACE_PAUSE: Duration = Duration::from_millis(250);

/// Ends with the last of those who write.
pub(super) struct Workers {
    orders: Option<Sender<Order>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// A copy that has something to write or to merge, and what it had in memory.
pub(super) struct Order {
    pub(super) tree: Arc<Tree>,
    pub(super) memory: Option<Arc<Memtable>>,
}

impl Order {
    /// Whether nobody has any more what this was about.
    fn is_done(&self) -> bool {
        self.tree.forget() && self.memory.as_ref().is_none_or(|memory| Arc::strong_count(memory) == 1)
    }
}

impl Workers {
    pub(super) fn start() -> io::Result<Workers> {
        let is_over = Arc::new(AtomicBool::new(false));
        let ((orders, to_write), (merges, to_merge)) = (channel(), channel());
        let mut workers = Workers { orders: Some(orders), is_over: is_over.clone(), threads: Vec::new() };
        let over = is_over.clone();
        workers.begin("map-merges", move || {
            run(&to_merge, &over, |tree| Ok(tree.merge()? | super::sealing::convert_some(tree)?))
        })?;
        workers.begin("map-tables", move || {
            run(&to_write, &is_over, |tree| {
                match tree.write_table() {
                    Err(MapError::Away(_)) if tree.check().is_ok() => {
                        std::thread::sleep(SPACE_PAUSE);
                        return Ok(true);
                    }
                    written => written?,
                }
                // Gone only where the thread is.
                let _ = merges.send(Order { tree: tree.clone(), memory: None });
                Ok(false)
            });
        })?;
        Ok(workers)
    }

    fn begin(&mut self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.threads.push(env::threads::spawn(name, work)?);
        Ok(())
    }

    pub(super) fn order(&self, order: Order) {
        if let Some(orders) = &self.orders {
            // They are there as long as this is.
            let _ = orders.send(order);
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.orders = None;
        // The one that writes last: it is whom the other one hears from.
        while let Some(thread) = self.threads.pop() {
            let _ = thread.join();
        }
    }
}

/// Does what is ordered, in turn; `work` says whether there is more to do, after what others have ordered.
fn run(orders: &Receiver<Order>, is_over: &AtomicBool, work: impl Fn(&Arc<Tree>) -> Result<bool, MapError>) {
    let (mut next, mut left) = (VecDeque::new(), Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        if next.is_empty() {
            let came = match left.is_empty() {
                true => orders.recv().map_err(|_| RecvTimeoutError::Disconnected),
                false => orders.recv_timeout(PAUSE),
            };
            match came {
                Ok(order) => next.push_back(order),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        next.extend(orders.try_iter());
        if let Some(order) = next.pop_front() {
            match alone(&order, |order| work(&order.tree)) {
                Some(Ok(true)) => next.push_back(order),
                Some(_) => left.push(order),
                None => {}
            }
        }
        left.retain(|order| alone(order, |order| !order.is_done()).unwrap_or(false));
    }
}

/// What comes of `work`; nothing when the engine panics, which it does where it meets what it holds for impossible.
fn alone<T>(order: &Order, work: impl FnOnce(&Order) -> T) -> Option<T> {
    let done = catch_unwind(AssertUnwindSafe(|| work(order)));
    done.inspect_err(|_| order.tree.common.fail(&MapError::Broken("the engine panicked".to_owned()))).ok()
}
