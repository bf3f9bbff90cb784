//! Fetches clients' buffered writes for work on a whole filesystem, such as a snapshot. A mount that does not answer
//! is not fenced: no other client wants its files, so a fence would only destroy its writes.

use super::{DelegationTable, Held};
use crate::sessions::mounts::POLL_INTERVAL;
use env::awake;
use futures_util::future::{join, join_all, try_join_all};
use rpc::callback::Callback;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;
use types::{Delegation, FileId, FsError, FsId};
use vfs::{ClientId, Ctx, HolderQuestion};

/// A mount that has been silent or disconnected for so long is not waited for.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a mount is waited for that takes its callbacks, but is still sending.
const TIMEOUT: Duration = Duration::from_secs(100);
/// How often such a mount must take a callback.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of a callback whose answer nobody awaits.
const NO_QUESTION: u64 = 0;

/// Combines the results of several fetches. [`FsError::Busy`] hides no other error, since a snapshot ignores it.
pub(crate) fn worst(results: impl IntoIterator<Item = Result<(), FsError>>) -> Result<(), FsError> {
    results
        .into_iter()
        .filter_map(Result::err)
        .min_by_key(|error| *error == FsError::Busy)
        .map_or(Ok(()), Err)
}

impl DelegationTable {
    /// Has the clients send the writes that they have buffered in a filesystem.
    ///
    /// # Errors
    /// [`FsError::Delay`] during shutdown. [`FsError::Busy`] if a mount has kept its writes, and all others have sent theirs.
    pub(crate) async fn fetch(&self, ctx: &Ctx, fs: FsId) -> Result<(), FsError> {
        let (mut mounts, mut others) = (BTreeMap::<ClientId, Vec<Held>>::new(), Vec::new());
        for file in self.files_in(fs) {
            let Some((held, _)) = self.table.lock().written_by(ctx.client, file) else { continue };
            match held.kind {
                Delegation::Behind => mounts.entry(held.client).or_default().push(held),
                _ => others.push(self.look(ctx, file)),
            }
        }
        let mounts = Vec::from_iter(mounts.iter().map(|(mount, held)| self.fetch_from(*mount, held)));
        let (mounts, others) = join(join_all(mounts), try_join_all(others)).await;
        others?;
        worst(mounts)
    }

    async fn fetch_from(&self, mount: ClientId, held: &[Held]) -> Result<(), FsError> {
        let Some(first) = held.first() else { return Ok(()) };
        let flushes = Vec::from_iter(held.iter().map(|held| self.flush(held)));
        tokio::select! {
            // No further callbacks are queued for a mount that is silent already.
            biased;
            _ = awake::timeout_at(awake::now() + TIMEOUT, self.until_silent(mount, first.file)) => {}
            _ = join_all(flushes) => return Ok(()),
        }
        // The mount brings its writes to the next run.
        if self.closed.load(Ordering::Acquire) {
            return Err(FsError::Delay);
        }
        let client = format!("{:032x}", mount.0);
        tracing::warn!(client, "a mount has not sent its buffered writes in time, and keeps them");
        Err(FsError::Busy)
    }

    /// Asks again if the mount has lost its connection.
    async fn flush(&self, held: &Held) {
        while self.is_held_by(held.client, held.file)
            && !self.ask_mount(held, HolderQuestion::IsUnchanged).await
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Also returns at a shutdown. A mount shows its silence only by not taking a callback, so this sends some.
    async fn until_silent(&self, mount: ClientId, file: FileId) {
        while self.listeners.silent_for(mount) < SILENCE_MAX && !self.closed.load(Ordering::Acquire) {
            sleep(PROBE_INTERVAL).await;
            if !self.listeners.is_silent(mount) {
                self.listeners.notify(mount, Callback::Flush { file, question: NO_QUESTION });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recall::delegations::write_behind::tests::{MOUNT, delegated};
    use tokio::time::{Instant, timeout};
    use types::Cred;

    #[tokio::test(start_paused = true)]
    async fn a_slow_mount_is_waited_for_and_a_silent_one_keeps_its_delegation() {
        // When the mount connects, until when it takes callbacks, when it has flushed, and when the wait ends.
        for (connects, stalls, flushed, ends) in
            [(0, 999, 40, 40), (5, 999, 30, 30), (0, 15, 999, 25), (999, 999, 999, 10), (0, 999, 999, 100)]
        {
            let (all, file, id) = delegated();
            all.listeners.enter(MOUNT);
            all.listeners.remove(MOUNT);
            let (begin, ctx) = (Instant::now(), Ctx { client: ClientId(2), ..Ctx::new(Cred::root()) });
            let mount = async {
                sleep(Duration::from_secs(connects)).await;
                let mut taken = Vec::new();
                let polls = async {
                    loop {
                        taken.extend(all.listeners.news(MOUNT).await);
                    }
                };
                let _ = timeout(Duration::from_secs(stalls.min(flushed) - connects), polls).await;
                tokio::time::sleep_until(begin + Duration::from_secs(flushed)).await;
                for callback in taken {
                    let Callback::Flush { question, .. } = callback else { panic!("{callback:?}") };
                    all.listeners.answered(question);
                }
                std::future::pending().await
            };
            tokio::select! {
                fetched = all.fetch(&ctx, file.fs) => assert_eq!(fetched, if ends == flushed { Ok(()) } else { Err(FsError::Busy) }),
                () = mount => {}
            }
            let waited = begin.elapsed().as_secs();
            assert!((ends..=ends + 1).contains(&waited), "{waited} s instead of {ends} s");
            assert!(all.is_left_to(MOUNT, id));
        }
    }
}
