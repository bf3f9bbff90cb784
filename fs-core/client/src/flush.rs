//! Sends what was written behind, and asks the daemon which files may be.

use crate::session::Shared;
use crate::write_behind::FLUSH_AGE;
use bytes::Bytes;
use fabric::{Client, FabricError};
use rpc::wire::{Answer, Call};
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinSet;
use tokio::time::timeout;
use types::{DelegationId, FileId, FsError};
use vfs::{CommitReply, Durability, OpenId, Write, WriteOffset};

/// Sends what has been here for long enough, or is enough, for as long as the mount lives.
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
            sending.spawn(async move { shared.ask_for(file).await });
        }
        let now = Instant::now();
        let (due, later) = shared.behind.due(now);
        let (untold, again) = shared.behind.untold(now);
        more = later || again || !due.is_empty();
        for file in untold {
            let shared = shared.clone();
            sending.spawn(async move { shared.tell_locks(file).await });
        }
        for file in due {
            let shared = shared.clone();
            sending.spawn(async move { shared.deliver(file).await });
        }
    }
}

impl Shared {
    /// Returns when the daemon has everything that was written to `file` before, or whoever wrote it will be told.
    pub(crate) async fn deliver(&self, file: FileId) {
        self.send_all(file, false).await;
    }

    /// As [`Shared::deliver`], and has all of the file made durable with the last of it. `None`: that has still to be done.
    pub(crate) async fn deliver_and_commit(&self, file: FileId) -> Option<CommitReply> {
        self.send_all(file, true).await
    }

    async fn send_all(&self, file: FileId, commits: bool) -> Option<CommitReply> {
        let order = self.behind.order(file)?;
        let order = order.lock().await;
        let last = self.behind.last(file);
        let (mut failed, mut committed) = (false, None);
        while let Some(run) = self.behind.next(file, last) {
            let (open, offset) = (Some(run.open), WriteOffset::At(run.offset));
            let write = Write { file, open, offset, data: run.data, durability: Durability::Unstable };
            if commits && run.number == last {
                let _committing = self.behind.commits(file);
                committed = Box::pin(self.write_and_commit(&run.ctx, write.clone())).await;
            }
            let outcome = match &committed {
                Some(_) => Ok(()),
                None => Box::pin(self.write_now(&run.ctx, write, true)).await.map(drop),
            };
            if let Err(error) = &outcome {
                tracing::error!(%error, %file, "written data are lost");
                self.opens.note_loss(file, *error);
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

    /// Has the daemon have what is here of all files, but of those that come back: they are being made durable, which nobody waits for who may ask
    /// about others.
    pub(crate) async fn deliver_most(&self) -> Vec<FileId> {
        let committing = self.behind.committing();
        for file in self.behind.files() {
            if !committing.contains(&file) {
                self.deliver(file).await;
            }
        }
        committing
    }

    pub(crate) async fn deliver_all(&self) {
        for file in self.behind.files() {
            self.deliver(file).await;
        }
    }

    /// Others have gone on without something that was here: what there is is sent and made durable, or whoever wrote it will be told. Says whether nothing is
    /// left of before.
    pub(crate) async fn catch_up(&self) -> bool {
        for file in self.behind.delegated() {
            if self.behind.delegation(file).is_some() {
                self.ask_for(file).await;
            }
        }
        self.deliver_all().await;
        self.commit_older(Instant::now()).await
    }

    /// Asks whether `file` may be written behind, or still may.
    async fn ask_for(&self, file: FileId) {
        let asking = self.behind.asking.lock().await;
        let Ok(client) = self.present().await else { return };
        // Until it is noted here what this life has answered.
        let noting = self.life.clone().read_owned().await;
        let asked = Instant::now();
        if let Some(id) = self.behind.delegation(file) {
            let ask = Call::IsOurs { client: self.options.client(), id };
            let is_ours = matches!(client.call(ask, Bytes::new(), None).await, Ok((Answer::IsOurs(true), _)));
            self.behind.renewed(file, is_ours, asked);
            drop((asking, noting));
            if !is_ours {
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
        client: &Client<Call, Answer>,
        file: FileId,
        reclaim: bool,
    ) -> Result<Option<DelegationId>, FabricError> {
        let ask = Call::WriteBehind { client: self.options.client(), file, reclaim };
        match client.call(ask, Bytes::new(), None).await? {
            (Answer::WriteBehind(given), _) => Ok(given),
            _ => Err(FabricError::Protocol("something else than a reply")),
        }
    }

    /// Claims in a new life of the daemon what was written behind in the last; to be called before anybody else may ask.
    pub(crate) async fn claim_behind(&self, client: &Client<Call, Answer>) -> Result<(), FabricError> {
        for file in self.behind.delegated() {
            let given = self.may_write_behind(client, file, true).await?;
            if given.is_none() && self.behind.order(file).is_some() {
                tracing::error!(%file, "others have gone on: what was not sent yet is lost");
                self.opens.note_loss(file, FsError::Io);
            }
            self.behind.claimed(file, given);
        }
        Ok(())
    }

    /// An open is about to end: nobody writes through it any more.
    pub(crate) async fn end_writes(&self, file: FileId, open: OpenId) {
        if !self.behind.knows(file) {
            return;
        }
        self.deliver(file).await;
        self.behind.closed(file, open);
        self.finish(file).await;
    }

    /// The daemon wants a file back.
    pub(crate) async fn return_file(&self, client: &Client<Call, Answer>, file: FileId, id: DelegationId) {
        // It may have been given so lately that this has not been noted yet.
        drop(self.behind.asking.lock().await);
        self.behind.stop(file);
        self.deliver(file).await;
        if self.finish(file).await != Some(id) {
            give_back(client, id).await;
        }
    }

    /// Gives a file back that is not written behind any more, once nothing of it is here.
    async fn finish(&self, file: FileId) -> Option<DelegationId> {
        if self.behind.is_stopped(file) {
            self.tell_locks(file).await;
        }
        // The number counts in this life of the daemon only.
        let _noting = self.life.clone().read_owned().await;
        // While there is none, whoever claims the file in the next life goes on writing it behind.
        let client = self.link.borrow().clone()?;
        let id = self.behind.finished(file)?;
        give_back(&client, id).await;
        Some(id)
    }
}

async fn give_back(client: &Client<Call, Answer>, id: DelegationId) {
    // Where this is lost the daemon asks again.
    let _ = client.call(Call::GiveBack { id }, Bytes::new(), None).await;
}
