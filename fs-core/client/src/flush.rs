//! Flushes buffered writes, and requests and returns write-behind delegations.

use crate::links::{Connected, Member, Scope, To};
use crate::session::{Saying, Shared, WriteRun, closes};
use crate::write_behind::FLUSH_AGE;
use bytes::Bytes;
use env::SpawnIn;
use fabric::FabricError;
use rpc::wire::{Answer, Call};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio::time::timeout;
use types::{DelegationId, FileId, FsError};
use vfs::{CommitReply, Durability, HeadCallback, OpenId};

/// The kernel may be waiting for a client that waits for this mount. The daemon revokes a delegation after 10 s.
const WRITE_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The background flusher, which runs for as long as the mount. Sends buffered writes that are old or large
/// enough, reports local locks and requests delegations.
pub(crate) async fn send(shared: Arc<Shared>) {
    let mut sending = JoinSet::new();
    let mut more = false;
    loop {
        let news = shared.behind.news.notified();
        if more {
            let _ = timeout(FLUSH_AGE / 2, news).await;
        } else {
            news.await;
        }
        while sending.try_join_next().is_some() {}
        for file in shared.behind.wanted() {
            let shared = shared.clone();
            sending.spawn_boxed(async move { shared.ask_for(file).await });
        }
        let now = Instant::now();
        let (due, later) = shared.behind.due(now);
        let (untold, again) = shared.behind.untold(now);
        more = later || again || !due.is_empty();
        let (closed, is_closing) = shared.behind.due_closes(now);
        more |= is_closing;
        for file in closed.into_iter().filter(|file| !shared.links.is_down(To::File(*file))) {
            let shared = shared.clone();
            sending.spawn_boxed(async move { closes::send(&shared, file).await });
        }
        let (old_opens, has_young_opens) = shared.local_opens.due(now);
        more |= has_young_opens;
        for open in old_opens {
            let shared = shared.clone();
            sending.spawn_boxed(async move { crate::local_opens::report(&shared, open).await });
        }
        for file in untold {
            let shared = shared.clone();
            sending.spawn_boxed(async move { shared.tell_locks(file).await });
        }
        for file in due {
            let shared = shared.clone();
            sending.spawn_boxed(async move { shared.deliver(file).await });
        }
    }
}

/// Keeps the loss of a mount's writes for the file's next fsync(2), if no writer is left to get the error.
pub(crate) fn mark_if_closed(shared: &Shared, file: FileId, error: FsError) {
    if shared.head.is_none() && !shared.opens.is_open_for_writing(file) {
        shared.trees.mark_loss(file, error);
    }
}

impl Shared {
    /// Flushes `file`. On return, each earlier write has reached the daemon or has its failure recorded for
    /// the writer.
    pub(crate) async fn deliver(&self, file: FileId) {
        if self.head.is_some() {
            // A failure is reported by the file's commit or put.
            let _ = self.flush_upload(file).await;
        }
        self.send_all(file, false).await;
    }

    /// Like [`Shared::deliver`], and commits the whole file with the last write. `None`: the caller must
    /// still commit.
    pub(crate) async fn deliver_and_commit(&self, file: FileId) -> Option<CommitReply> {
        self.send_all(file, true).await
    }

    async fn send_all(&self, file: FileId, commits: bool) -> Option<CommitReply> {
        let order = self.behind.order(file)?;
        let order = order.lock().await;
        let last = self.behind.last(file);
        let (mut failed, mut committed) = (false, None);
        while let Some(run) = self.behind.next(file, last) {
            if run.data.is_empty() {
                let (chown, late) = (run.request(file), Some(Saying::Late(file, None)));
                if let Err(error) = Box::pin(self.send_to(To::File(file), &run.ctx, &chown, late)).await {
                    tracing::warn!(%error, %file, "a buffered chown that changes nothing has not moved the ctime");
                }
                self.behind.sent(file, run.number, Ok(()));
                continue;
            }
            let (open, offset) = (Some(run.open), run.offset);
            let mut write = WriteRun { file, open, offset, data: run.data, durability: Durability::Unstable };
            // A long run is durable by itself if it goes straight to the drives.
            let direct = self.goes_direct(&write).then(|| self.behind.commits(file));
            let outcome = if direct.is_some() {
                Box::pin(self.write_run(&run.ctx, write, true)).await.map(drop)
            } else {
                let write = write.take_request();
                if commits && run.number == last {
                    let _committing = self.behind.commits(file);
                    committed = Box::pin(self.write_and_commit(&run.ctx, write.clone())).await;
                }
                match &committed {
                    Some(_) => Ok(()),
                    None => Box::pin(self.write_any_way(&run.ctx, write, true)).await.map(drop),
                }
            };
            if let Err(error) = &outcome {
                tracing::error!(%error, %file, "flush failed: buffered writes are lost");
                self.opens.note_loss(file, *error);
                mark_if_closed(self, file, *error);
                failed = true;
            }
            self.behind.sent(file, run.number, outcome);
        }
        drop(order);
        if failed {
            Box::pin(self.finish(file)).await;
        }
        committed
    }

    /// Flushes buffered writes before a request that goes `to` an owner. Skips and returns the files of other owners
    /// and those with a commit in progress, so that the request does not wait for them.
    pub(crate) async fn deliver_most(&self, to: To) -> Vec<FileId> {
        let mut skipped = self.behind.committing();
        for file in self.behind.files() {
            if self.links.owner_of(To::File(file)) != self.links.owner_of(to) {
                skipped.push(file);
            } else if !skipped.contains(&file) {
                self.deliver(file).await;
            }
        }
        skipped
    }

    pub(crate) async fn deliver_all(&self) {
        for file in self.behind.files() {
            self.deliver(file).await;
        }
    }

    /// Catches up after the mount was fenced: flushes and commits all writes, or records their failure for
    /// the writer. Returns whether nothing from before the fence remains.
    ///
    /// This covers the files of all owners: after a regrouping, one that has yet to start may inherit the list of
    /// sessions on which this puts the mount back.
    pub(crate) async fn catch_up(&self) -> bool {
        self.trees.end_all().await;
        for file in self.behind.delegated() {
            if self.behind.delegation(file).is_some() {
                self.ask_for(file).await;
            }
        }
        self.deliver_all().await;
        self.commit_older(Instant::now()).await
    }

    /// Requests a write-behind delegation of `file`, or renews the one that the mount holds.
    async fn ask_for(&self, file: FileId) {
        let Ok((Connected { link, member: client }, noting)) = self.links.enter(To::File(file)).await else {
            return;
        };
        let asking = link.asking.lock().await;
        let asked = Instant::now();
        if let Some(id) = self.behind.delegation(file) {
            let ask = Call::IsOurs { client: self.options.client(), id };
            let is_ours = matches!(client.call(ask, Bytes::new(), None).await, Ok((Answer::IsOurs(true), _)));
            self.behind.renewed(file, is_ours, asked);
            drop((asking, noting));
            if !is_ours {
                write_back_pages(self, file).await;
                self.deliver(file).await;
                self.finish(file).await;
            }
            return;
        }
        let given = self.may_write_behind(&client, file, false).await.unwrap_or(None);
        if !self.behind.given(file, given, asked)
            && let Some(id) = given
        {
            give_back(&client, id).await;
        }
    }

    async fn may_write_behind(
        &self,
        client: &Member,
        file: FileId,
        reclaim: bool,
    ) -> Result<Option<DelegationId>, FabricError> {
        let ask = Call::WriteBehind { client: self.options.client(), file, reclaim };
        match client.call(ask, Bytes::new(), None).await? {
            (Answer::WriteBehind(given), _) => Ok(given),
            _ => Err(FabricError::Protocol("unexpected reply type")),
        }
    }

    /// Reclaims the write-behind delegations after the daemon lost them. Call before any other request may be
    /// sent.
    pub(crate) async fn claim_behind(&self, client: &Member, scope: &Scope) -> Result<(), FabricError> {
        for file in self.behind.delegated() {
            if !scope.has(file) {
                continue;
            }
            let given = self.may_write_behind(client, file, true).await?;
            if given.is_none() && self.behind.order(file).is_some() {
                tracing::error!(%file, "delegation not reclaimed: buffered writes are lost");
                self.opens.note_loss(file, FsError::Io);
                mark_if_closed(self, file, FsError::Io);
            }
            self.behind.claimed(file, given);
        }
        Ok(())
    }

    /// Flushes the writes of an open that is about to close, and returns the delegation if no user is left.
    pub(crate) async fn end_writes(&self, file: FileId, open: OpenId) {
        if !self.behind.knows(file) {
            return;
        }
        self.deliver(file).await;
        self.behind.closed(file, open);
        self.finish(file).await;
    }

    /// Handles the daemon's recall of a delegation.
    pub(crate) async fn return_file(&self, owner: &Connected, file: FileId, id: DelegationId) {
        // The grant may be so recent that it is not recorded yet.
        drop(owner.link.asking.lock().await);
        self.trees.recall(file).await;
        self.behind.stop(file);
        write_back_pages(self, file).await;
        Box::pin(closes::send(self, file)).await;
        self.deliver(file).await;
        if self.finish(file).await != Some(id) {
            give_back(&owner.member, id).await;
        }
    }

    /// Returns the delegation of a file for which buffering has stopped, once no dirty data is left.
    async fn finish(&self, file: FileId) -> Option<DelegationId> {
        if self.behind.is_stopped(file) {
            self.tell_locks(file).await;
        }
        // While disconnected, keep the delegation: recovery reclaims it and write-behind continues.
        if self.links.is_down(To::File(file)) {
            return None;
        }
        // The delegation ID is valid only in this run of the daemon.
        let (Connected { member: client, .. }, _noting) = self.links.enter(To::File(file)).await.ok()?;
        let id = self.behind.finished(file)?;
        give_back(&client, id).await;
        Some(id)
    }
}

/// Has the kernel write the mapped pages that unlocks under the file's delegation have left dirty.
async fn write_back_pages(shared: &Shared, file: FileId) {
    if let Some(caches) = shared.caches.get()
        && shared.behind.has_been_locked(file)
    {
        let _ = timeout(WRITE_BACK_TIMEOUT, caches(HeadCallback::WriteBack(file))).await;
    }
}

pub(crate) async fn give_back(client: &Member, id: DelegationId) {
    // If this call is lost, the daemon repeats the recall.
    let _ = client.call(Call::ReturnDelegation { id }, Bytes::new(), None).await;
}
