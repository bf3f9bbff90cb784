//! What the background task has done and has left, for `status`, and its coordination with `fsck`.

use super::census::Census;
use super::refill::Cursor;
use crate::LostStripes;
use data::{Dispatcher, NodeWork};
use parking_lot::Mutex;
use placement::ClusterMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, Notify, watch};

/// How long `status` waits for a new census before it shows the last one.
const CENSUS_WAIT: Duration = Duration::from_millis(300);

/// The progress of the task. All amounts are bytes of chunks with their headers.
pub struct Progress {
    /// Rebuilt since the start.
    pub(crate) written: AtomicU64,
    /// Bytes that rebalancing has copied.
    pub(super) moved: AtomicU64,
    /// Steps that failed and were repeated.
    pub(super) failed: AtomicU64,
    /// How often a rebuild has met a live stripe with too few chunks.
    pub(super) lost: AtomicU64,
    /// See [`Progress::pause_moves`].
    moves: AsyncMutex<()>,
    /// Drives may have copies of chunks that no stripe names.
    pub(crate) has_copies: AtomicBool,
    /// The usage audits that returned drives are waiting for.
    pub(super) audits_wanted: watch::Sender<u64>,
    job: Mutex<Option<Job>>,
    /// The epoch of the last map that left nothing to do.
    finished: AtomicU64,
    /// The passes of rebuilds that have begun.
    pub(super) passes: AtomicU64,
    /// How far the rebuild has come.
    pub(super) cursor: Mutex<Option<Arc<Cursor>>>,
    pub(super) census: watch::Sender<Option<Census>>,
    pub(super) census_wanted: Notify,
    /// The stripes that the next census counts as unreadable, whatever their cells are.
    pub(super) known_lost: Mutex<LostStripes>,
    pub(super) dispatcher: OnceLock<Dispatcher>,
}

/// A kind of job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkKind {
    /// The cluster map has changed, and the task has yet to decide what to do.
    Planning,
    /// Rebuilding lost chunks.
    Rebuild,
    /// Moving cells between drives.
    Rebalance,
    /// Rewriting stripes with another protection.
    Reencode,
    /// Waiting to remove an emptied drive.
    Remove,
}

/// The job in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Work {
    /// Its kind.
    pub kind: WorkKind,
    /// The bytes that are done.
    pub done: u64,
    /// The bytes that are left.
    pub left: u64,
    /// An estimate from the speed since it last resumed.
    pub seconds_left: Option<u64>,
    /// Why it is stalled.
    pub waiting: Option<String>,
}

/// The protection of the stored data, and the work on it.
pub struct Status {
    /// The work of each node, by its id.
    pub nodes: Vec<(u32, NodeWork)>,
    /// The bytes of data in stripes that lack too many chunks; `None` before the first census.
    pub unreadable_bytes: Option<u64>,
    /// The bytes of data, indexed by the further failures that they survive.
    pub bytes_by_failures_left: Option<Vec<u64>>,
    /// `None` if there is nothing to do.
    pub work: Option<Work>,
}

struct Job {
    kind: WorkKind,
    done: u64,
    left: u64,
    /// When it last began to run, and `done` at that time.
    resumed: (Instant, u64),
    waiting: Option<String>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress {
            written: AtomicU64::new(0),
            moved: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            moves: AsyncMutex::default(),
            // An earlier run may have left some.
            has_copies: AtomicBool::new(true),
            audits_wanted: watch::Sender::new(0),
            job: Mutex::default(),
            finished: AtomicU64::new(0),
            passes: AtomicU64::new(0),
            cursor: Mutex::default(),
            census: watch::Sender::new(None),
            census_wanted: Notify::new(),
            known_lost: Mutex::default(),
            dispatcher: OnceLock::new(),
        }
    }
}

impl Progress {
    /// A job begins or goes on, with so much left.
    pub(super) fn begin(&self, kind: WorkKind, left: u64) {
        let mut job = self.job.lock();
        let old = job.take().filter(|old| old.kind == kind);
        let done = old.as_ref().map_or(0, |old| old.done);
        let resumed =
            old.filter(|old| old.waiting.is_none()).map_or((Instant::now(), done), |old| old.resumed);
        *job = Some(Job { kind, done, left, resumed, waiting: None });
    }

    pub(super) fn advance(&self, bytes: u64) {
        if let Some(job) = &mut *self.job.lock() {
            (job.done, job.left) = (job.done + bytes, job.left.saturating_sub(bytes));
        }
    }

    /// The job of this kind, or else the one under way, is stalled.
    pub(super) fn stall(&self, kind: Option<WorkKind>, why: String) {
        let mut job = self.job.lock();
        let old = job.take().filter(|old| kind.is_none_or(|kind| kind == old.kind));
        let kind = kind.unwrap_or(WorkKind::Planning);
        let old = old.unwrap_or(Job { kind, done: 0, left: 0, resumed: (Instant::now(), 0), waiting: None });
        *job = Some(Job { waiting: Some(why), ..old });
    }

    pub(super) fn finish(&self, epoch: u64) {
        self.finished.store(epoch, Ordering::Relaxed);
        *self.job.lock() = None;
    }

    pub(super) async fn begin_copying(&self) {
        let _paused = self.pause_moves().await;
        self.has_copies.store(true, Ordering::Relaxed);
    }

    /// Until the guard is dropped, no cell changes its drive, no table is added and no copying begins.
    pub async fn pause_moves(&self) -> MutexGuard<'_, ()> {
        self.moves.lock().await
    }

    /// Whether drives may have copies of chunks that no stripe names.
    pub fn has_copies(&self) -> bool {
        self.has_copies.load(Ordering::Relaxed) || *self.audits_wanted.borrow() > 0
    }

    /// The bytes rebuilt since the start.
    pub fn rebuilt(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// The bytes that rebalancing has copied since the start.
    pub fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// The number of steps that failed and were repeated.
    pub fn failed_steps(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Whether a rebuild has met a live stripe with too few chunks.
    pub fn has_met_loss(&self) -> bool {
        self.lost.load(Ordering::Relaxed) > 0
    }

    /// The bytes that are still to be rebuilt.
    pub fn rebuild_left(&self) -> u64 {
        self.job.lock().as_ref().filter(|job| job.kind == WorkKind::Rebuild).map_or(0, |job| job.left)
    }

    /// The current status. `whole` is the bytes of data in all stripes, if all cells are complete.
    pub async fn status(&self, map: &ClusterMap, whole: Option<u64>, lost: LostStripes) -> Status {
        let whole = whole.filter(|_| lost.is_empty());
        *self.known_lost.lock() = lost;
        let census = match whole.filter(|_| map.former_tables().is_empty() && !map.table().per_drive) {
            Some(bytes) => {
                self.census.send_replace(None);
                let mut by_failures_left = vec![0; map.scheme.parity()];
                by_failures_left.push(bytes);
                Some(Census { by_failures_left, unreadable: 0 })
            }
            None => {
                let mut census = self.census.subscribe();
                self.census_wanted.notify_one();
                let _ = tokio::time::timeout(CENSUS_WAIT, census.changed()).await;
                census.borrow().clone()
            }
        };

        Status {
            nodes: self.dispatcher.get().into_iter().flat_map(Dispatcher::work).collect(),

            unreadable_bytes: census.as_ref().map(|census| census.unreadable),
            bytes_by_failures_left: census.map(|census| census.by_failures_left),
            work: self.work(map.epoch),
        }
    }

    fn work(&self, epoch: u64) -> Option<Work> {
        let job = self.job.lock();
        let Some(Job { kind, done, left, resumed: (since, before), waiting }) = &*job else {
            let planning =
                Work { kind: WorkKind::Planning, done: 0, left: 0, seconds_left: None, waiting: None };
            return (self.finished.load(Ordering::Relaxed) < epoch).then_some(planning);
        };
        let seconds_left = (waiting.is_none() && done > before)
            .then(|| (since.elapsed().as_secs_f64() * *left as f64 / (done - before) as f64).ceil() as u64);
        Some(Work { kind: *kind, done: *done, left: *left, seconds_left, waiting: waiting.clone() })
    }
}
