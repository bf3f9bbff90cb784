//! Who waits for an answer: those that are killed meanwhile are sent away.

use crate::caller::is_killed;
use crate::wire::Reply;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::HashMap;
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// How often to look whether a caller that waits has been killed, and how long it must have waited.
const LOOK: Duration = Duration::from_millis(500);

/// Clones are of the same callers. A thread looks after them for as long as there is one of them.
#[derive(Clone, Default)]
pub(crate) struct Waiters(Arc<Table>);

#[derive(Default)]
struct Table(Mutex<State>);

#[derive(Default)]
struct State {
    next: u64,
    waiting: HashMap<u64, Waiter>,
    looking: Looking,
}

#[derive(Default)]
enum Looking {
    #[default]
    NotYet,
    /// The thread sleeps until there is somebody.
    Asleep(Thread),
    Awake,
}

struct Waiter {
    caller: u32,
    since: Instant,
    reply: SharedReply,
}

/// A reply that somebody else may take.
type SharedReply = Arc<Mutex<Option<Reply>>>;

/// Waits until this is dropped.
pub(crate) struct Waits<'a> {
    table: &'a Table,
    number: u64,
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.table.0.lock().waiting.remove(&self.number);
    }
}

impl Waiters {
    /// The process `caller` waits; when it is killed its reply is taken, and it is told so.
    pub(crate) fn enter(&self, caller: u32, reply: SharedReply) -> Waits<'_> {
        let mut state = self.0.0.lock();
        let number = state.next;
        state.next += 1;
        state.waiting.insert(number, Waiter { caller, since: Instant::now(), reply });
        match std::mem::replace(&mut state.looking, Looking::Awake) {
            Looking::Awake => {}
            Looking::Asleep(thread) => thread.unpark(),
            Looking::NotYet => {
                let table = Arc::downgrade(&self.0);
                let looking = move || {
                    while let Some(table) = table.upgrade() {
                        let somebody = look(&table);
                        drop(table);
                        if somebody { thread::sleep(LOOK) } else { thread::park_timeout(LOOK * 20) }
                    }
                };
                if let Err(error) = thread::Builder::new().name("fuse-waiters".to_owned()).spawn(looking) {
                    tracing::warn!(%error, "cannot start the interrupt thread: killed callers will wait for their replies");
                    state.looking = Looking::NotYet;
                }
            }
        }
        Waits { table: &self.0, number }
    }
}

/// Sends those away that have been killed; whether anybody waits.
fn look(table: &Table) -> bool {
    let mut state = table.0.lock();
    if state.waiting.is_empty() {
        state.looking = Looking::Asleep(thread::current());
        return false;
    }
    let old = state.waiting.values().filter(|waiter| waiter.since.elapsed() >= LOOK);
    let old: Vec<(u32, SharedReply)> = old.map(|waiter| (waiter.caller, waiter.reply.clone())).collect();
    drop(state);
    for (_, reply) in old.into_iter().filter(|(caller, _)| is_killed(*caller)) {
        let reply = reply.lock().take();
        if let Some(reply) = reply {
            reply.turn.iter().for_each(|turn| turn.abandon());
            reply.error(Errno::INTR);
        }
    }
    true
}
