//! Decides when the leader sends an append to a follower.
//!
//! openraft makes one request for each new entry, and one for each commit. [`Pacer`] holds back the requests that no
//! command waits for, and merges them. It never answers for a follower, so to Raft it is only a slower network.

use super::types::TypeConfig;
use futures_util::stream::{self, Fuse};
use futures_util::{Stream, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a request is held at most.
const BATCH_DELAY: Duration = Duration::from_millis(20);

type Request = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// Adds the stream's `next` request to the `held` one.
fn merge(held: &mut Request, next: Request) {
    debug_assert_eq!(held.entries.last().map(|entry| entry.log_id).or(held.prev_log_id), next.prev_log_id);
    held.entries.extend(next.entries);
    held.leader_commit = next.leader_commit;
}

/// Paces one stream of requests to one follower.
pub(super) struct Pacer<S> {
    input: Fuse<S>,
    has_sent: bool,
}

impl<S: Stream<Item = Request> + Send + Unpin + 'static> Pacer<S> {
    pub(super) fn new(input: S) -> Pacer<S> {
        Pacer { input: input.fuse(), has_sent: false }
    }

    /// The requests to send, each when it is due.
    pub(super) fn requests(self) -> impl Stream<Item = Request> + Send + Unpin + 'static {
        Box::pin(stream::unfold(self, |mut pacer| async move {
            let request = pacer.next_request().await;
            request.map(|request| (request, pacer))
        }))
    }

    async fn next_request(&mut self) -> Option<Request> {
        let mut request = self.input.next().await?;
        // A probe and a heartbeat are each the first request of a stream.
        if self.has_sent {
            self.hold(&mut request).await;
        }
        self.has_sent = true;
        Some(request)
    }

    /// Merges further requests into `held` until it is due.
    async fn hold(&mut self, held: &mut Request) {
        let since = Instant::now();
        while held.entries.is_empty() {
            let due = since + BATCH_DELAY;
            let next = tokio::select! {
                biased;
                next = self.input.next() => next,
                () = sleep_until(due) => None,
            };
            let Some(next) = next else { return };
            merge(held, next);
        }
    }
}
