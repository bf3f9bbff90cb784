//! Decides when the leader sends an append to a follower.
//!
//! openraft makes one request for each new entry, and one for each commit. [`Pacer`] holds back the requests that no
//! command waits for, and merges them. It never answers for a follower, so to Raft it is only a slower network.
//!
//! New entries go at once to the followers that acknowledged the previous ones first, as many as make a quorum with the
//! leader. The other followers get batches. An entry that stays uncommitted for [`HEDGE_DELAY`] goes to all, so a faster
//! follower takes the place of a slow or dead one.

use super::replica::is_quorum;
use super::types::{Entry, LogId, TypeConfig};
use futures_util::stream::{self, Fuse};
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{EntryPayload, LogIdOptionExt};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// How long a request is held at most. A client that works in 16 shards, as in a split directory, must return to each
/// shard several times within this delay, or each of its entries costs three appends.
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// How long an uncommitted entry is held at most.
const HEDGE_DELAY: Duration = Duration::from_millis(5);

/// A batch with so many entries is sent. It is well below the lag at which a voter stops counting as caught up.
const BATCH_ENTRIES: usize = 16;

/// A batch with so many bytes of commands is sent. With one more request it still fits in a message.
const BATCH_BYTES: u64 = 256 << 10;

type Request = openraft::raft::AppendEntriesRequest<TypeConfig>;
type Metrics = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// The state that the streams of one shard share.
#[derive(Default)]
pub(super) struct Followers {
    /// The source of the membership, once Raft has started.
    metrics: OnceLock<Metrics>,
    /// Each follower's last acknowledged entry: the highest first, and among equals the earliest.
    ranking: Mutex<Vec<(u64, LogId)>>,
    flush: Notify,
}

impl Followers {
    pub(super) fn attach(&self, metrics: Metrics) {
        let _ = self.metrics.set(metrics);
    }

    /// Sends the requests that are being held.
    pub(super) fn flush(&self) {
        self.flush.notify_waiters();
    }

    /// Records that `follower` has stored the entries up to `last`.
    pub(super) fn acknowledge(&self, follower: u64, last: LogId) {
        let Some(metrics) = self.metrics.get() else { return };
        let members = metrics.borrow_watched().membership_config.clone();
        let mut ranking = self.ranking.lock();
        ranking.retain(|(id, _)| *id != follower && members.get_node(id).is_some());
        let rank = ranking.partition_point(|(_, other)| *other >= last);
        ranking.insert(rank, (follower, last));
    }

    /// Whether the leader and the followers that rank before `follower` are no quorum.
    fn is_needed(&self, follower: u64) -> bool {
        let Some(metrics) = self.metrics.get() else { return true };
        let (metrics, ranking) = (metrics.borrow_watched(), self.ranking.lock());
        let is_ahead = |id: u64| ranking.iter().take_while(|it| it.0 != follower).any(|it| it.0 == id);
        !is_quorum(metrics.membership_config.get_joint_config(), |id| id == metrics.id || is_ahead(id))
    }
}

/// Whether `request` has an entry that is later than the commit index `committed`.
fn exceeds(request: &Request, committed: Option<LogId>) -> bool {
    request.entries.last().is_some_and(|entry| Some(entry.log_id) > committed)
}

/// Whether `entries` may wait for more. Those without commands begin a term or a tenure, or change the membership.
fn may_wait(entries: &[Entry]) -> bool {
    let mut bytes = 0;
    for entry in entries {
        match &entry.payload {
            EntryPayload::Normal(batch) if !batch.0.is_empty() => bytes += batch.bytes(),
            _ => return false,
        }
    }
    entries.len() < BATCH_ENTRIES && bytes < BATCH_BYTES
}

/// Adds the stream's `next` request to the `held` one.
fn merge(held: &mut Request, next: Request) {
    debug_assert_eq!(held.entries.last().map(|entry| entry.log_id).or(held.prev_log_id), next.prev_log_id);
    held.entries.extend(next.entries);
    held.leader_commit = next.leader_commit;
}

/// Paces one stream of requests to one follower.
pub(super) struct Pacer<S> {
    input: Fuse<S>,
    followers: Arc<Followers>,
    to: u64,
    /// The last commit index that was sent, and when it was current.
    announced: Option<(Option<LogId>, Instant)>,
}

impl<S: Stream<Item = Request> + Send + Unpin + 'static> Pacer<S> {
    pub(super) fn new(input: S, followers: Arc<Followers>, to: u64) -> Pacer<S> {
        Pacer { input: input.fuse(), followers, to, announced: None }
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
        if self.announced.is_some() {
            self.hold(&mut request).await;
        }
        match self.announced {
            // The follower applies in batches. Another request follows when these entries are committed.
            Some((committed, at))
                if exceeds(&request, request.leader_commit)
                    && at.elapsed() < BATCH_DELAY
                    && request.leader_commit.next_index() < committed.next_index() + BATCH_ENTRIES as u64 =>
            {
                request.leader_commit = committed;
            }
            _ => self.announced = Some((request.leader_commit, Instant::now())),
        }
        Some(request)
    }

    /// Merges further requests into `held` until it is due.
    async fn hold(&mut self, held: &mut Request) {
        let since = Instant::now();
        let mut uncommitted_since = since;
        let mut flush = pin!(self.followers.flush.notified());
        while may_wait(&held.entries) {
            let mut due = since + BATCH_DELAY;
            if exceeds(held, held.leader_commit) {
                if self.followers.is_needed(self.to) {
                    return;
                }
                due = due.min(uncommitted_since + HEDGE_DELAY);
            }
            let next = tokio::select! {
                biased;
                next = self.input.next() => next,
                () = &mut flush => None,
                () = sleep_until(due) => None,
            };
            let Some(next) = next else { return };
            if !exceeds(held, next.leader_commit) {
                uncommitted_since = Instant::now();
            }
            merge(held, next);
        }
    }
}
