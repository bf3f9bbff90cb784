//! Callback queues of the mounts that listen for callbacks.

use env::awake;
use parking_lot::Mutex;
use rpc::callback::Callback;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use vfs::ClientId;

/// Maximum number of callbacks delivered in one reply.
const TOLD_MAX: usize = 4096;

#[derive(Default)]
struct Listener {
    notified: Mutex<Vec<Callback>>,
    news: Notify,
}

#[derive(Default)]
struct Questions {
    next: u64,
    open: HashMap<u64, (ClientId, oneshot::Sender<()>)>,
}

/// All mounts that listen for callbacks.
#[derive(Default)]
pub(crate) struct Listeners {
    table: Mutex<HashMap<ClientId, Arc<Listener>>>,
    /// For each client that has unacknowledged callbacks or is disconnected: since when. The next poll
    /// acknowledges.
    silent: Mutex<HashMap<ClientId, Instant>>,
    questions: Mutex<Questions>,
}

/// A callback that awaits its answer. Dropping this unregisters it.
struct Question<'a> {
    listeners: &'a Listeners,
    number: u64,
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        self.listeners.questions.lock().open.remove(&self.number);
    }
}

impl Listeners {
    /// Gives later callbacks numbers above `first`.
    pub(crate) fn number_from(&self, first: u64) {
        self.questions.lock().next = first;
    }

    /// Whether no client listens, apart from `except`.
    pub(crate) fn has_none_but(&self, except: Option<ClientId>) -> bool {
        self.table.lock().keys().all(|client| Some(*client) == except)
    }

    pub(crate) fn has(&self, client: ClientId) -> bool {
        self.table.lock().contains_key(&client)
    }

    /// Subscribes the client. Returns `false` if it was subscribed already.
    pub(crate) fn enter(&self, client: ClientId) -> bool {
        let mut is_new = false;
        self.table.lock().entry(client).or_insert_with(|| {
            is_new = true;
            Arc::default()
        });
        is_new
    }

    /// Unsubscribes the client, and fails the callbacks that await its answer.
    pub(crate) fn remove(&self, client: ClientId) {
        if self.table.lock().remove(&client).is_some() {
            self.silent.lock().entry(client).or_insert_with(awake::now);
        }
        // Wake the requests only after the lock is released: at shutdown that drops them, and their questions.
        let failed: Vec<_> =
            self.questions.lock().open.extract_if(|_, (asked, _)| *asked == client).collect();
        drop(failed);
    }

    /// Whether the client may have callbacks that it has not received yet.
    pub(crate) fn is_silent(&self, client: ClientId) -> bool {
        self.silent.lock().contains_key(&client)
    }

    /// How long the client has been disconnected, or has not polled despite pending callbacks.
    pub(crate) fn silent_for(&self, client: ClientId) -> Duration {
        self.silent
            .lock()
            .get(&client)
            .map_or(Duration::ZERO, |since| awake::now().saturating_duration_since(*since))
    }

    /// The client has ended.
    pub(crate) fn forget(&self, client: ClientId) {
        self.silent.lock().remove(&client);
    }

    /// Queues a callback. Returns whether the client is listening.
    pub(crate) fn notify(&self, client: ClientId, news: Callback) -> bool {
        let table = self.table.lock();
        let Some(listener) = table.get(&client) else { return false };
        listener.notified.lock().push(news);
        self.silent.lock().entry(client).or_insert_with(awake::now);
        listener.news.notify_one();
        true
    }

    /// Waits for the client's next callbacks.
    pub(crate) async fn news(&self, client: ClientId) -> Vec<Callback> {
        let listener = self.table.lock().entry(client).or_default().clone();
        self.silent.lock().remove(&client);
        loop {
            let more = listener.news.notified();
            {
                let mut notified = listener.notified.lock();
                let some = notified.len().min(TOLD_MAX);
                if some > 0 {
                    // Delivery is confirmed only by the client's next poll.
                    self.silent.lock().entry(client).or_insert_with(awake::now);
                    return notified.drain(..some).collect();
                }
            }
            more.await;
        }
    }

    /// Sends the callback that `news` builds from a new number, and waits for the answer. Returns `false` if
    /// the client is not listening or disconnects first.
    pub(crate) async fn ask(&self, client: ClientId, news: impl FnOnce(u64) -> Callback) -> bool {
        let (answer, answered) = oneshot::channel();
        let number = {
            let mut questions = self.questions.lock();
            questions.next += 1;
            let number = questions.next;
            debug_assert!(!questions.open.contains_key(&number), "an answer belongs to one callback");
            questions.open.insert(number, (client, answer));
            number
        };
        let question = Question { listeners: self, number };
        self.notify(client, news(question.number)) && answered.await.is_ok()
    }

    /// The client's answer to the callback with this number is no.
    pub(crate) fn declined(&self, question: u64) {
        // The request is woken only after the lock is released.
        let asked = self.questions.lock().open.remove(&question);
        drop(asked);
    }

    /// The client has answered the callback with this number.
    pub(crate) fn answered(&self, question: u64) {
        let asked = self.questions.lock().open.remove(&question);
        if let Some((_, answer)) = asked {
            // The caller may have stopped waiting.
            let _ = answer.send(());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    /// A runtime that has shut down drops the waiting request in the call that wakes it.
    #[test]
    fn a_question_can_end_after_its_runtime() {
        for is_answered in [false, true] {
            let (listeners, client) = (Arc::new(Listeners::default()), ClientId(1));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let asking = listeners.clone();
            listeners.enter(client);
            env::start_here(runtime.handle(), async move {
                asking.ask(client, |_| Callback::Moved { client }).await;
            });
            drop(runtime);
            if is_answered {
                listeners.answered(1);
            } else {
                listeners.remove(client);
            }
            assert_eq!(Arc::strong_count(&listeners), 1, "the request has ended");
        }
    }
}
