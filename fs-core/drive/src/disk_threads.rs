//! Runs work that can reach a disk on another thread, so that its caller can stop waiting when the disk hangs.
//!
//! The kernel does not release a thread from a read or a sync. An interrupted caller therefore leaves the work and its
//! thread behind, and the work may still take effect later.

use parking_lot::{Mutex, MutexGuard};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// How often a waiting caller checks for an interruption. Work that takes longer is *late*.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_MAX: usize = 16;

/// The reason that an interrupted caller reports.
pub(crate) const NO_ANSWER: &str = "the drive does not answer";

type Job = Box<dyn FnOnce() + Send>;

/// The threads of a drive's log or metadata store. Each runs one job at a time, and ends with its sender.
#[derive(Default)]
pub struct DiskThreads {
    idle: Mutex<Vec<SyncSender<Job>>>,
    /// A token of each late job, which the job drops when it ends.
    late: Mutex<Vec<Weak<()>>>,
    interrupts: AtomicU64,
    interrupted: Notify,
}

fn start_thread() -> Option<SyncSender<Job>> {
    let (sender, jobs) = mpsc::sync_channel::<Job>(1);
    env::threads::spawn("disk", move || jobs.into_iter().for_each(|job| job())).ok()?;
    Some(sender)
}

impl DiskThreads {
    /// The result of `work`, or `None` after an interruption. What `work` owns is dropped before its result returns.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (interrupts, idle) = (self.interrupts(), self.idle.lock().pop());
        // The system's lack of threads is no fault of the drive.
        let Some(thread) = idle.or_else(start_thread) else { return Some(work()) };
        let ((done, result), token) = (mpsc::sync_channel(1), Arc::new(()));
        let mut unlisted = Some(Arc::downgrade(&token));
        let job: Job = Box::new(move || {
            let outcome = catch_unwind(AssertUnwindSafe(work));
            drop(token);
            // Fails if the caller was interrupted.
            let _ = done.send(outcome);
        });
        thread.send(job).ok()?;
        let outcome = loop {
            match result.recv_timeout(POLL_INTERVAL) {
                Ok(outcome) => break outcome,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
            if let Some(token) = unlisted.take() {
                self.late_jobs().push(token);
            }
            if self.interrupts() != interrupts {
                return None;
            }
        };
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(thread);
        }
        drop(idle);
        Some(outcome.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Takes a lock whose holder may be waiting for the disk. Returns `None` after an interruption.
    pub(crate) fn lock<'a, T>(&self, mutex: &'a Mutex<T>) -> Option<MutexGuard<'a, T>> {
        let interrupts = self.interrupts();
        loop {
            let guard = mutex.try_lock_for(POLL_INTERVAL);
            if guard.is_some() || self.interrupts() != interrupts {
                return guard;
            }
        }
    }

    /// Counts the calls of [`DiskThreads::interrupt`].
    pub(crate) fn interrupts(&self) -> u64 {
        self.interrupts.load(Ordering::Relaxed)
    }

    fn late_jobs(&self) -> MutexGuard<'_, Vec<Weak<()>>> {
        let mut late = self.late.lock();
        late.retain(|token| token.strong_count() > 0);
        late
    }

    /// Makes the calls fail that are waiting for the disk now.
    pub fn interrupt(&self) {
        self.interrupts.fetch_add(1, Ordering::Relaxed);
        self.interrupted.notify_waiters();
    }

    /// Waits for the next call of [`DiskThreads::interrupt`].
    pub async fn interrupted(&self) {
        self.interrupted.notified().await;
    }

    /// Whether any job is late, including those that interrupted callers have left behind.
    #[must_use]
    pub fn is_late(&self) -> bool {
        !self.late_jobs().is_empty()
    }

    /// Blocks until the jobs that are late now have ended.
    pub fn wait_for_late(&self) {
        let late = self.late_jobs().clone();
        while late.iter().any(|token| token.strong_count() > 0) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
