//! Background work: write-back by age, draining intents, cleaning up after the previous run, garbage
//! collection, destaging, compaction, the usage audit and freeing orphan chunks, scrubbing, and filesystem
//! removal.

mod abandoned;
mod compaction;
mod destage;
mod encrypt;
mod failures;
mod filesystem_removal;
mod garbage;
mod gate;
mod inconsistencies;
mod leftovers;
mod orphans;
mod pace;
mod progress;
mod repair;
mod scrub;
mod usage_audit;

pub use failures::JobFailure;
pub(crate) use gate::Recorded;
pub use gate::Unreferenced;
pub(crate) use pace::{Activity, Pace};
pub(crate) use progress::Progress;
pub use progress::{Background, Checks, Taken};
pub use scrub::ScrubReport;
pub use usage_audit::{Check, OnDrives};

use crate::inode::active::{ActiveInode, Held, State};
use crate::metadata_read::read;
use crate::reclaim::{grace, reply_expiry};
use crate::{Core, Frontend, Options, PlacedStripe};
use namespace::queries::{inode, pending};
use namespace::{Action, NewStripe, Reply};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use types::limits::BLOCK_BYTES;
use types::{Cred, FileId, FsError, StripeId};

crate::core::service! {
    /// Background work: garbage collection, destaging, compaction, audits and scrubbing.
    pub Maintenance(MaintenanceState)
}

/// Capacity of the work queue. The next full scan finds any work that did not fit.
const QUEUE: usize = 4096;
/// Files processed concurrently.
pub(crate) const CONCURRENT_FILES: usize = 8;

/// Maximum doublings of the retry delay for a file whose write-back fails.
const BACK_OFF_MAX: u32 = 6;

pub struct MaintenanceState {
    /// The clients' I/O, to which background work yields.
    pub(crate) activity: Arc<Activity>,
    pub(crate) progress: Progress,
    /// The key for digests in this run's commands.
    pub(crate) digest_key: [u8; 16],
    /// Set when work did not fit the queue or failed, so a scan must find it again.
    pub(crate) needs_scan: AtomicBool,
    queue: mpsc::Sender<Work>,
    /// Whether widening has been stopped. It is locked while a stripe is widened.
    is_widening_stopped: tokio::sync::Mutex<bool>,
    inconsistent: inconsistencies::Inconsistent,
    failures: failures::Failures,
    /// Places that may have orphan chunks, until [`abandoned`] takes them.
    suspects: parking_lot::Mutex<Vec<PlacedStripe>>,
    /// Whether stripes not yet committed are freed: a deliberate bug that tests inject.
    frees_early: bool,
}

impl MaintenanceState {
    /// Also returns the other end of the work queue, for [`start`].
    pub(crate) fn new(digest_key: [u8; 16], frees_early: bool) -> (MaintenanceState, mpsc::Receiver<Work>) {
        let (queue, receiver) = mpsc::channel(QUEUE);
        let (activity, progress, needs_scan, is_widening_stopped) = Default::default();
        (
            MaintenanceState {
                activity,
                progress,
                digest_key,
                needs_scan,
                queue,
                is_widening_stopped,
                inconsistent: Default::default(),
                failures: Default::default(),
                suspects: Default::default(),
                frees_early,
            },
            receiver,
        )
    }
}

/// An item in the work queue.
pub(crate) enum Work {
    /// Write back the dirty data of these files; see [`crate::WriteBack::flush_groups`].
    Flush(Vec<Held>),
    /// Continue an intent.
    Drain(FileId),
}

/// Starts the tasks; they end with the frontend.
pub(crate) async fn start(
    frontend: &Frontend,
    receiver: mpsc::Receiver<Work>,
    ended: oneshot::Receiver<Infallible>,
) -> Result<(), FsError> {
    leftovers::take_over(frontend).await?;
    crate::owners::peers::start(frontend);
    let (weak, options) = (Arc::downgrade(&frontend.0), &frontend.options);
    env::spawn(work(weak.clone(), receiver));
    env::spawn(age(weak.clone(), options.dirty_age));
    env::spawn(reply_expiry::run(weak.clone(), frontend.reclaim().reply_expiry.clone()));
    env::spawn(grace::run(weak.clone(), frontend.reclaim().clients.clone(), options.grace));
    // A background task that waits for this runtime would keep the frontend, and so its drives, after a shutdown.
    let (running, stopped) = oneshot::channel();
    env::spawn(async move {
        let _ = ended.await;
        drop(running);
    });
    let upkeep = upkeep(weak, frontend.maintenance().activity.clone(), options.clone(), stopped);
    options.workers.start_with_sockets("upkeep", upkeep).map_err(|error| {
        tracing::error!(%error, "cannot start the background work thread");
        FsError::Io
    })?;
    Ok(())
}

/// Runs the background tasks until the frontend is dropped or its runtime is shut down.
async fn upkeep(
    weak: Weak<Core>,
    users: Arc<Activity>,
    options: Options,
    ended: oneshot::Receiver<Infallible>,
) {
    env::spawn(garbage::run(weak.clone()));
    env::spawn(destage::run(weak.clone(), users.clone()));
    env::spawn(compaction::run(weak.clone(), users, options.compaction_period));
    // The first owner directs the work that has phases over all slots.
    let is_first = options.owners.is_first();
    if is_first && let Some(more) = weak.upgrade().map(|core| Frontend(core).encodings().to_convert.clone()) {
        env::spawn(encrypt::run(weak.clone(), more));
    }
    env::spawn(usage_audit::run(weak.clone()));
    env::spawn(crate::quotas::run(weak.clone()));
    crate::tier::start(weak.clone());
    if is_first {
        env::spawn(filesystem_removal::run(weak.clone()));
        env::spawn(crate::snapshots::run(weak.clone()));
    }
    env::spawn(abandoned::run(weak.clone()));
    env::spawn(crate::sizes::run(weak.clone(), options.size_period));
    env::spawn(scrub::run(weak, options.scrub_period));
    // Nothing is ever sent.
    let _ = ended.await;
}

impl Maintenance<'_> {
    /// Queues work. If the queue is full, a later scan finds the work again.
    pub(crate) fn enqueue(self, work: Work) {
        if let Err(full) = self.state.queue.try_send(work) {
            tracing::debug!("background queue is full");
            match full.into_inner() {
                Work::Flush(group) => group.iter().for_each(|active| active.state.lock().queued = false),
                Work::Drain(_) => self.state.needs_scan.store(true, Ordering::Relaxed),
            }
        }
    }

    /// Deletes an orphan inode after its last close, unless it has been opened again since.
    pub(crate) async fn drop_orphan(self, active: &Held) {
        let _still = active.gate.write().await;
        self.drop_orphan_held(active).await;
    }

    /// Like [`Self::drop_orphan`], for a caller that holds the gate.
    pub(crate) async fn drop_orphan_held(self, active: &ActiveInode) {
        debug_assert!(active.gate.try_write().is_err(), "the caller holds the gate");
        if !self.core.owners().owns(active.file) {
            // Only its owner knows whether it is open.
            return self.core.peers().announce_missed();
        }
        // The scan at the end of the grace period finds it.
        if self.core.reclaim().clients.keep_orphans() {
            return;
        }
        {
            let mut state = active.state.lock();
            if !state.orphan || state.opens > 0 {
                return;
            }
            state.orphan = false;
        }
        self.core.write_back().discard(active);
        let file = active.file;
        self.core.locks.forget(file);
        if self.core.removals().of(file.fs).is_some() {
            // It is removed with its filesystem. If that removal fails, the next scan finds it.
            self.state.needs_scan.store(true, Ordering::Relaxed);
            return;
        }
        match self.core.propose_as(Cred::root(), file.fs, Action::DropOrphan { ino: file.ino }).await {
            Ok(Reply::Drained { more: true }) => self.enqueue(Work::Drain(file)),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%file, %error, "cannot delete orphan inode; will retry");
                self.state.needs_scan.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Waits for the transactions in flight, before a scan. One that takes longer may leave work that the scan misses.
    pub(crate) async fn settle_or_scan_again(self) {
        if !self.core.shards.settled_own().await {
            tracing::debug!("a transaction is still in flight: the scan for missed work will be repeated");
            self.core.peers().missed.store(true, Ordering::Relaxed);
        }
    }

    /// Scans this owner's slots for work that did not fit the queue or failed.
    async fn find_missed(self) -> Result<(), FsError> {
        self.core.reclaim().drop_unclaimed().await?;
        let mut intents = Vec::new();
        self.settle_or_scan_again().await;
        {
            let view = self.core.stale_view();
            for fs in read(&view, inode::filesystems).await? {
                intents
                    .extend(self.core.peers().read_owned(&view, |map| pending::intents(map, fs.id)).await?);
            }
        }
        let mut result = Ok(());
        for file in intents {
            match self.core.drain(file).await {
                Err(FsError::Io) => result = Err(FsError::Io),
                drained => drained?,
            }
        }
        result
    }
}

async fn work(weak: Weak<Core>, mut receiver: mpsc::Receiver<Work>) {
    let permits = Arc::new(Semaphore::new(CONCURRENT_FILES));
    while let Some(work) = receiver.recv().await {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let Some(this) = weak.upgrade().map(Frontend) else { return };
        env::spawn(async move {
            let _ = match work {
                // The flush logs its own error; the data stays dirty.
                Work::Flush(group) => this.write_back().flush_together(group).await,
                Work::Drain(file) => this.drain(file).await.inspect_err(|error| {
                    tracing::warn!(%file, %error, "cannot drain intent; will retry");
                    this.maintenance().needs_scan.store(true, Ordering::Relaxed);
                }),
            };
            drop(permit);
        });
    }
}

async fn age(weak: Weak<Core>, limit: Duration) {
    let mut ticks = tokio::time::interval((limit / 2).max(Duration::from_millis(10)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        env::ticks::tick_of(&mut ticks).await;
        let Some(core) = weak.upgrade() else { return };
        let now = core.clock.monotonic();
        let this = Frontend(core);
        let old = |state: &State| {
            let timeout = limit * (1 << state.failures.min(BACK_OFF_MAX));
            !state.queued && state.dirty_since.is_some_and(|since| now.saturating_sub(since) >= timeout)
        };
        let groups = this.write_back().flush_groups(this.inodes.chosen(old)).into_iter();
        for group in groups.filter(|group| !this.write_back().may_grow(group, now)) {
            group.iter().for_each(|active| active.state.lock().queued = true);
            this.maintenance().enqueue(Work::Flush(group));
        }
    }
}

/// The result of a joined task.
pub(crate) fn ended(
    task: Option<Result<Result<(), FsError>, tokio::task::JoinError>>,
) -> Result<(), FsError> {
    match task {
        Some(Ok(result)) => result,
        Some(Err(_)) => Err(FsError::Io),
        None => Ok(()),
    }
}

impl PlacedStripe {
    /// A stripe as its record describes it.
    pub(crate) fn of(stripe: StripeId, record: &namespace::records::Stripe) -> PlacedStripe {
        let &namespace::records::Stripe { group, data_chunks, parity_chunks, cells, .. } = record;
        PlacedStripe { stripe, group, data_chunks, parity_chunks, cells, length: record.stored_length() }
    }

    /// A new stripe as a command describes it.
    pub(crate) fn of_new(new: &NewStripe) -> PlacedStripe {
        let &NewStripe { stripe, group, data_chunks, parity_chunks, cells, .. } = new;
        PlacedStripe { stripe, group, data_chunks, parity_chunks, cells, length: new.stored_length() }
    }

    /// Converts to the form used in commands.
    pub(crate) fn as_new(&self) -> NewStripe {
        let &PlacedStripe { stripe, group, data_chunks, parity_chunks, cells, length } = self;
        NewStripe { stripe, group, data_chunks, parity_chunks, cells, length, encoding: None }
    }

    /// Number of its chunks.
    pub(crate) fn width(&self) -> u64 {
        u64::from(self.data_chunks) + u64::from(self.parity_chunks)
    }

    /// Bytes that each chunk occupies on its drive: a header block, plus the data padded to whole blocks.
    pub(crate) fn chunk_stored_bytes(&self) -> u64 {
        let block = BLOCK_BYTES as u64;
        (u64::from(self.length).div_ceil(u64::from(self.data_chunks.max(1)) * block) + 1) * block
    }
}
