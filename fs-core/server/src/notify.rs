//! Mounts that listen, and what they have to hear.

use env::awake;
use parking_lot::Mutex;
use rpc::callback::Callback;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use vfs::ClientId;

/// What a mount is told at once, at most.
const TOLD_MAX: usize = 4096;

#[derive(Default)]
struct Listener {
    told: Mutex<Vec<Callback>>,
    news: Notify,
}

#[derive(Default)]
struct Questions {
    next: u64,
    open: HashMap<u64, (ClientId, oneshot::Sender<()>)>,
}

/// All that listen.
#[derive(Default)]
pub(crate) struct Listeners {
    table: Mutex<HashMap<ClientId, Arc<Listener>>>,
    /// Since when those have something to hear that have not asked for more since, or are not there.
    silent: Mutex<HashMap<ClientId, Instant>>,
    questions: Mutex<Questions>,
}

/// A question that is forgotten with this.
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
    pub(crate) fn is_empty(&self) -> bool {
        self.table.lock().is_empty()
    }

    pub(crate) fn has(&self, client: ClientId) -> bool {
        self.table.lock().contains_key(&client)
    }

    /// The client listens from now on; `false`: it did already.
    pub(crate) fn enter(&self, client: ClientId) -> bool {
        let mut is_new = false;
        self.table.lock().entry(client).or_insert_with(|| {
            is_new = true;
            Arc::default()
        });
        is_new
    }

    /// The client listens no more, and answers nothing that it was asked.
    pub(crate) fn remove(&self, client: ClientId) {
        if self.table.lock().remove(&client).is_some() {
            self.silent.lock().entry(client).or_insert_with(awake::now);
        }
        self.questions.lock().open.retain(|_, (asked, _)| *asked != client);
    }

    /// Whether the client may not have heard yet what there was for it.
    pub(crate) fn is_silent(&self, client: ClientId) -> bool {
        self.silent.lock().contains_key(&client)
    }

    /// For how long the client has not been heard of although it had something to hear.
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

    /// Says whether there is somebody to hear it.
    pub(crate) fn tell(&self, client: ClientId, news: Callback) -> bool {
        let table = self.table.lock();
        let Some(listener) = table.get(&client) else { return false };
        listener.told.lock().push(news);
        self.silent.lock().entry(client).or_insert_with(awake::now);
        listener.news.notify_one();
        true
    }

    /// Waits for what the client has to hear.
    pub(crate) async fn news(&self, client: ClientId) -> Vec<Callback> {
        let listener = self.table.lock().entry(client).or_default().clone();
        self.silent.lock().remove(&client);
        loop {
            let more = listener.news.notified();
            {
                let mut told = listener.told.lock();
                let some = told.len().min(TOLD_MAX);
                if some > 0 {
                    // Until it asks again it may not have heard of these.
                    self.silent.lock().entry(client).or_insert_with(awake::now);
                    return told.drain(..some).collect();
                }
            }
            more.await;
        }
    }

    /// Asks a question, given its number, and waits for the answer. `false`: nobody was there to be asked.
    pub(crate) async fn ask(&self, client: ClientId, news: impl FnOnce(u64) -> Callback) -> bool {
        let (answer, answered) = oneshot::channel();
        let number = {
            let mut questions = self.questions.lock();
            questions.next += 1;
            let number = questions.next;
            questions.open.insert(number, (client, answer));
            number
        };
        let question = Question { listeners: self, number };
        self.tell(client, news(question.number)) && answered.await.is_ok()
    }

    /// The client has answered a question.
    pub(crate) fn answered(&self, question: u64) {
        if let Some((_, answer)) = self.questions.lock().open.remove(&question) {
            // Who asked may have gone on.
            let _ = answer.send(());
        }
    }
}
