//! A follower store's thread, and the bounded queue of changes to it. The thread merges several changes into
//! one commit.

use super::copy::Copy;
use super::fill::fill;
use super::{STALLED, Shared};
use crate::MetadataError;
use crate::raft::Progress;
use crate::replica_status::StoreState;
use drive::map::MapSnapshot;
use env::{Running, awake};
use map::WriteSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Steps that wait at most.
const STEPS: usize = 1024;

/// Bytes of changes that wait at most.
const BYTES: usize = 8 << 20;

/// How long an idle follower lets changes accumulate, so that it is not woken for each.
const GATHER_PAUSE: Duration = Duration::from_millis(20);

/// Steps of one commit, at most.
const COMMIT_STEPS_MAX: usize = 32;

/// A request to a follower, in log order.
pub(super) enum Step {
    /// What the primary has committed.
    Apply { changes: Arc<WriteSet>, progress: Progress, _room: OwnedSemaphorePermit },
    /// Answer when everything before is durable.
    Persist { done: oneshot::Sender<Result<(), MetadataError>> },
    /// Answer with a snapshot that has everything before.
    Read { done: oneshot::Sender<MapSnapshot> },
    /// Answer with the copy when everything before is in it; nothing follows.
    HandOver { done: oneshot::Sender<Copy> },
}

/// How a follower begins.
pub(super) enum Work {
    /// It has all that the primary has.
    Follow,
    /// It has nothing, and the primary is at this.
    Fill(Progress),
}

/// The queue to a follower. Clones share it.
#[derive(Clone)]
pub(super) struct Feed {
    pub(super) incarnation: u128,
    steps: mpsc::Sender<Step>,
    room: Arc<Semaphore>,
    running: Running,
}

impl Feed {
    /// Starts the follower of `copy`, with a worker of its own: a stalled disk stalls this copy only.
    pub(super) fn start(shared: Arc<Shared>, copy: Copy, work: Work) -> Result<Feed, MetadataError> {
        let incarnation = copy.incarnation;
        let (steps, queue) = mpsc::channel(STEPS);
        let workers = shared.workers.clone();
        let running = workers.start("map-copy", run(shared, copy, work, queue));
        let running = running.map_err(|e| {
            MetadataError::Stopped(format!("cannot start a thread for a metadata store replica: {e}"))
        })?;
        Ok(Feed { incarnation, steps, room: Arc::new(Semaphore::new(BYTES)), running })
    }

    /// Queues what was committed; waits for room, for so long as a copy may stall.
    pub(super) async fn apply(
        &self,
        changes: Arc<WriteSet>,
        bytes: usize,
        progress: Progress,
    ) -> Result<(), MetadataError> {
        // BYTES fits.
        let cost = bytes.clamp(64, BYTES) as u32;
        let room = match self.room.clone().try_acquire_many_owned(cost) {
            Ok(room) => room,
            Err(_) => within(self.room.clone().acquire_many_owned(cost)).await?,
        };
        self.send(Step::Apply { changes, progress, _room: room }).await
    }

    /// Asks for everything so far to be made durable; the answer comes later.
    pub(super) async fn persist(
        &self,
    ) -> Result<oneshot::Receiver<Result<(), MetadataError>>, MetadataError> {
        let (done, answer) = oneshot::channel();
        self.send(Step::Persist { done }).await?;
        Ok(answer)
    }

    /// A snapshot of the follower that has everything that was queued.
    pub(super) async fn snapshot(&self) -> Result<MapSnapshot, MetadataError> {
        let (done, answer) = oneshot::channel();
        self.send(Step::Read { done }).await?;
        within(answer).await
    }

    /// Takes the copy over; it has everything that was queued.
    pub(super) async fn hand_over(self) -> Result<Copy, MetadataError> {
        let (done, answer) = oneshot::channel();
        self.send(Step::HandOver { done }).await?;
        within(answer).await
    }

    async fn send(&self, step: Step) -> Result<(), MetadataError> {
        match self.steps.try_send(step) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(step)) => within(self.steps.send(step)).await,
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ended()),
        }
    }

    /// Lets the follower go and waits until it has. One that is stuck stays behind: what it wrote later would
    /// be refused.
    pub(super) async fn end(self) {
        let Feed { incarnation, steps, running, .. } = self;
        drop(steps);
        if tokio::time::timeout(STALLED, running.ended()).await.is_err() {
            tracing::error!(map = %format_args!("{incarnation:032x}"), "a metadata store replica does not shut down");
        }
    }
}

fn ended() -> MetadataError {
    MetadataError::Stopped("the copy's worker has ended".to_owned())
}

/// The time for which the process stands still does not count.
async fn within<T, E>(waiting: impl Future<Output = Result<T, E>>) -> Result<T, MetadataError> {
    match awake::timeout_at(awake::now() + STALLED, waiting).await {
        Ok(result) => result.map_err(|_| ended()),
        Err(_) => Err(MetadataError::Stopped(format!("it has made no progress for {} s", STALLED.as_secs()))),
    }
}

/// The follower: takes steps until there are none any more, or one fails.
async fn run(shared: Arc<Shared>, copy: Copy, work: Work, mut steps: mpsc::Receiver<Step>) {
    if let Work::Fill(progress) = work {
        match fill(&shared, &copy, progress, &mut steps).await {
            Ok(true) => shared.status_table.set_store(copy.incarnation, StoreState::Whole),
            Ok(false) => return,
            Err(e) => return shared.status_table.store_out(copy.incarnation, &e),
        }
    }
    if let Err(e) = follow(&shared, &copy, &mut steps).await {
        shared.status_table.store_out(copy.incarnation, &e);
    }
}

async fn follow(shared: &Shared, copy: &Copy, steps: &mut mpsc::Receiver<Step>) -> Result<(), MetadataError> {
    let (mut taken, mut gathered) = (Vec::new(), Gathered::default());
    while steps.recv_many(&mut taken, COMMIT_STEPS_MAX).await > 0 {
        for step in taken.drain(..) {
            match step {
                Step::Apply { changes, progress, .. } => gathered.add(changes, progress),
                Step::Persist { done } => {
                    gathered.commit(copy)?;
                    // Concurrently with later steps, since writing tables is slow.
                    let map = copy.map.clone();
                    shared.workers.blocking(move || done.send(map.persist().map_err(MetadataError::from)));
                }
                Step::Read { done } => {
                    gathered.commit(copy)?;
                    drop(done.send(copy.map.snapshot()));
                }
                Step::HandOver { done } => {
                    return gathered.commit(copy).map(|()| drop(done.send(copy.clone())));
                }
            }
        }
        gathered.commit(copy)?;
        if steps.is_empty() {
            tokio::time::sleep(GATHER_PAUSE).await;
        }
    }
    Ok(())
}

/// Merges several steps into one commit. About half of their keys repeat, such as a directory and its usage
/// counters.
#[derive(Default)]
struct Gathered {
    changes: WriteSet,
    progress: Option<Progress>,
}

impl Gathered {
    fn add(&mut self, changes: Arc<WriteSet>, progress: Progress) {
        debug_assert!(self.progress.iter().all(|last| progress.reaches(last)), "changes out of log order");
        self.changes.merge(Arc::unwrap_or_clone(changes));
        self.progress = Some(progress);
    }

    fn commit(&mut self, copy: &Copy) -> Result<(), MetadataError> {
        let Gathered { changes, progress } = std::mem::take(self);
        progress.map_or(Ok(()), |progress| copy.commit(&changes, &progress))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use env::Workers;

    #[tokio::test(start_paused = true)]
    async fn what_takes_nothing_is_waited_for_so_long_and_no_longer() {
        let (steps, mut queue) = mpsc::channel(STEPS);
        let running = Workers::default().start("nothing", async {}).unwrap();
        let feed = Feed { incarnation: 1, steps, room: Arc::new(Semaphore::new(BYTES)), running };
        let apply = |bytes| feed.apply(Arc::default(), bytes, Progress::default());
        // Larger than all the room there is: it takes the whole of it.
        apply(2 * BYTES).await.unwrap();
        let before = tokio::time::Instant::now();
        assert!(apply(1).await.unwrap_err().to_string().contains("made no progress for 5 s"));
        assert_eq!(before.elapsed().as_secs(), STALLED.as_secs());
        drop(queue.recv().await);
        for _ in 0..STEPS {
            apply(1).await.unwrap();
        }
        assert!(apply(1).await.is_err() && feed.persist().await.is_err());
        drop(queue);
        assert!(apply(1).await.unwrap_err().to_string().contains("ended"));
        feed.end().await;
    }
}
