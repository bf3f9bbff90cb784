//! Threads and runtimes, and their pinning to processors.
//!
//! A new thread inherits the pinning of the thread that starts it. Everything that is started through this module
//! undoes that, so that only the workers of [`pinned_runtime`] stay pinned.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use tokio::runtime::{Builder, Runtime};

const PINNED_PREFIX: &str = "executor-";

/// The processors that the process may use. Set before the first thread is pinned.
static ALLOWED: OnceLock<CpuSet> = OnceLock::new();

thread_local! {
    static HAS_PARKED: Cell<bool> = const { Cell::new(false) };
}

/// How many threads the process can run at once, also when the calling thread is pinned.
#[must_use]
pub fn parallelism() -> usize {
    static PARALLELISM: OnceLock<usize> = OnceLock::new();
    *PARALLELISM.get_or_init(|| thread::available_parallelism().map_or(1, usize::from))
}

/// Starts a thread that may use all processors.
///
/// # Errors
/// The system cannot start a thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        unpin();
        work()
    })
}

/// Starts a runtime with a worker for each processor, up to `workers_max`. Its threads are named `name`.
///
/// # Errors
/// The system cannot start a thread.
pub fn runtime(name: &str, workers_max: usize) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(parallelism().min(workers_max));
    builder.thread_name(name).on_thread_start(unpin).enable_all().build()
}

/// The processors that this process may use, the last first.
///
/// # Errors
/// If they are fewer than `count`.
pub fn processors_for(count: usize) -> io::Result<Vec<usize>> {
    let allowed = sched_getaffinity(None)?;
    let processors: Vec<usize> = (0..CpuSet::MAX_CPU).rev().filter(|at| allowed.is_set(*at)).collect();
    if count > processors.len() {
        return Err(io::Error::other(format!("this process may use only {} processors", processors.len())));
    }
    Ok(processors)
}

/// Starts a runtime with `count` workers, each pinned to one of the last processors that the process may use.
/// With `polls` they never sleep. Threads for blocking work are not pinned.
///
/// # Errors
/// There are fewer processors, or the system cannot start a thread.
pub fn pinned_runtime(count: usize, polls: bool) -> io::Result<Runtime> {
    let (allowed, processors) = (sched_getaffinity(None)?, processors_for(count)?);
    // Both must be read while the calling thread is not pinned.
    let _ = (ALLOWED.set(allowed), parallelism());
    let started = AtomicUsize::new(0);
    let (parked, is_parked) = mpsc::sync_channel(count);
    let runtime = Builder::new_multi_thread()
        .worker_threads(count)
        // The first `count` threads run the workers, because no blocking work is queued until all of them do.
        .thread_name_fn(move || match started.fetch_add(1, Ordering::Relaxed) {
            number if number < count => format!("{PINNED_PREFIX}{number}"),
            _ => "blocking".to_owned(),
        })
        .on_thread_start(move || match worker_number() {
            Some(number) => pin(processors[number]),
            None => unpin(),
        })
        .on_thread_park(move || {
            if !HAS_PARKED.replace(true) {
                // Fails once nothing waits for it.
                let _ = parked.try_send(());
            }
        })
        .enable_all()
        .build()?;
    // Workers and blocking work share one queue of threads, so an early blocking task could get a pinned thread.
    is_parked.iter().take(count).for_each(drop);
    for _ in 0..if polls { count } else { 0 } {
        // While a task has yielded, its worker checks sockets and timers without sleeping.
        runtime.spawn(async {
            loop {
                tokio::task::yield_now().await;
                // The threads of shards and drives may be waiting for this processor.
                thread::yield_now();
            }
        });
    }
    Ok(runtime)
}

fn worker_number() -> Option<usize> {
    thread::current().name()?.strip_prefix(PINNED_PREFIX)?.parse().ok()
}

fn pin(processor: usize) {
    let mut only = CpuSet::new();
    only.set(processor);
    if let Err(error) = sched_setaffinity(None, &only) {
        tracing::warn!(%error, processor, "cannot pin an executor");
    }
}

fn unpin() {
    if let Some(Err(error)) = ALLOWED.get().map(|allowed| sched_setaffinity(None, allowed)) {
        tracing::debug!(%error, "cannot unpin a thread");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usable() -> u32 {
        sched_getaffinity(None).unwrap().count()
    }

    #[test]
    fn only_the_workers_are_pinned() {
        let all = usable();
        let pinned = pinned_runtime(1, true).unwrap();
        let seen = pinned.block_on(pinned.spawn(async {
            let blocking = tokio::task::spawn_blocking(usable).await.unwrap();
            let thread = spawn("test", usable).unwrap().join().unwrap();
            let second = runtime("test", usize::MAX).unwrap();
            let of_second = second.spawn(async { usable() }).await.unwrap();
            let workers = second.metrics().num_workers();
            second.shutdown_background();
            (usable(), [blocking, thread, of_second], workers)
        }));
        assert_eq!(seen.unwrap(), (1, [all; 3], parallelism()));
    }

    #[test]
    fn more_workers_than_processors_are_refused() {
        assert!(pinned_runtime(usable() as usize + 1, false).is_err());
    }
}
