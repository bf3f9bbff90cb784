//! Decides which close of a new file waits for a daemon that is down.
//!
//! A writer's close must not succeed while only the mount has the data. But a child also closes the descriptors that it
//! has inherited when it starts a program, and that program may be the daemon.

use crate::caller::are_of_different_processes;
use crate::pages::Pages;
use std::time::Duration;
use types::{FileId, FsError};
use vfs::{FsResult, OpenId, Vfs};

const THREADS_MAX: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The thread ID of a request that comes from the kernel, or from another PID namespace.
const UNKNOWN: u32 = 0;

/// The threads that have written to an open file.
#[derive(Clone, Default)]
pub(crate) struct Writers(Vec<u32>);

impl Writers {
    pub(crate) fn add(&mut self, thread: u32) {
        if !self.0.contains(&thread) && !self.0.contains(&UNKNOWN) {
            self.0.push(if self.0.len() < THREADS_MAX { thread } else { UNKNOWN });
        }
    }

    /// Forgets a thread whose writes have all been sent. Once it has exited, its process would be unknown.
    fn remove(&mut self, thread: u32) {
        self.0.retain(|writer| *writer != thread || thread == UNKNOWN);
    }

    fn may_include_process_of(&self, thread: u32) -> bool {
        self.0.iter().any(|writer| !are_of_different_processes([*writer, thread]))
    }
}

/// [`Vfs::settle`] for a close by `thread`.
pub(crate) async fn settle(
    vfs: &dyn Vfs,
    pages: &Pages,
    (file, open): (FileId, OpenId),
    thread: u32,
) -> FsResult<()> {
    let mut outcome = vfs.settle(file, open).await;
    if outcome == Err(FsError::Delay)
        && !pages.with_writers(file, |it| it.clone()).unwrap_or_default().may_include_process_of(thread)
    {
        return Ok(());
    }
    while outcome == Err(FsError::Delay) {
        tokio::time::sleep(RETRY_INTERVAL).await;
        outcome = vfs.settle(file, open).await;
    }
    pages.with_writers(file, |it| it.remove(thread));
    outcome
}
