//! Writes and commits, and the record of unstable writes that goes with them.

use super::{Saying, Shared};
use crate::links::To;
use crate::retained::{RetainedWrite, WriteOrder};
use crate::write_behind::Kept as KeptBehind;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;
use types::{ByteRange, Cred, FileId, FsError};
use vfs::*;

/// Commits retained writes once they are older than [`crate::ClientOptions::commit_after`].
pub(super) async fn commit_old(shared: Arc<Shared>) {
    while !shared.is_revoked() {
        env::ticks::tick(shared.options.commit_after / 2).await;
        let Some(before) = Instant::now().checked_sub(shared.options.commit_after) else { continue };
        let mut files = shared.retained.older(before);
        files.retain(|file| !shared.links.is_down(To::File(*file)));
        // A failure is logged, and the next round tries again.
        let _ = shared.commit_all(files).await;
    }
}

impl Shared {
    /// Commits the files with writes retained since before this instant. Returns whether all are durable.
    pub(crate) async fn commit_older(&self, before: Instant) -> bool {
        self.commit_all(self.retained.older(before)).await.is_ok()
    }

    /// Commits all these files, even if some fail. An absent owner holds up only its own.
    pub(super) async fn commit_all(&self, files: Vec<FileId>) -> FsResult<()> {
        let (mut by_owner, mut commits) = (BTreeMap::<_, Vec<FileId>>::new(), Vec::new());
        for file in files {
            by_owner.entry(self.links.owner_of(To::File(file))).or_default().push(file);
        }
        for files in by_owner.into_values() {
            commits.push(self.commit_each(files));
        }
        join_all(commits).await.into_iter().collect()
    }

    async fn commit_each(&self, files: Vec<FileId>) -> FsResult<()> {
        let (mut result, mut rest) = (Ok(()), Vec::new());
        for files in files.chunks(rpc::wire::STEPS_MAX) {
            rest.extend(Box::pin(super::sequence::commit(self, files)).await);
        }
        for file in rest {
            match self.commit(file, ByteRange::ALL).await {
                // The file was removed, so its data is no longer needed.
                Ok(_) | Err(FsError::Stale) => {}
                Err(error) => {
                    tracing::warn!(%error, %file, "commit failed: written data is not durable yet");
                    result = Err(error);
                }
            }
        }
        result
    }

    /// Sends a request that durably replaces or truncates bytes of a file, and discards the retained writes
    /// to them, which must not be replayed.
    pub(super) async fn cut(
        &self,
        ctx: &Ctx,
        file: FileId,
        gone: ByteRange,
        request: Request,
    ) -> FsResult<Reply> {
        if self.head.is_some() {
            self.flush_upload(file).await?;
            // The owner has the session discard them first, as for any other client's overwrite.
            return Ok(self.change(ctx, request).await?.0);
        }
        let _pause = self.behind.pause(Some(file));
        self.deliver(file).await;
        let gate = self.retained.gate(file);
        let _alone = gate.write().await;
        let (reply, _noting) = self.change(ctx, request).await?;
        self.retained.cut(file, gone);
        if gone == ByteRange::ALL {
            self.trees.clear_loss(file);
        }
        Ok(reply)
    }

    pub(super) async fn write(&self, ctx: &Ctx, request: Write) -> FsResult<WriteReply> {
        if self.is_revoked() {
            return Err(FsError::AccessDenied);
        }
        // A flush waits for no commit, because the delegation may be recalled and expire meanwhile. So it can exceed
        // the limit by what was buffered, and the next writer waits instead.
        self.make_room(request.file, 0).await?;
        loop {
            match self.behind.keep(ctx, &request)? {
                KeptBehind::Yes(reply) => return Ok(reply),
                KeptBehind::Later => self.deliver(request.file).await,
                KeptBehind::No => break,
            }
        }
        // From here on, no write is buffered that an append would not see.
        let mut passing = self.behind.passes(&request);
        self.deliver(request.file).await;
        self.behind.check(&request)?;
        let reply = self.write_any_way(ctx, request, false).await?;
        passing.succeeded(&reply);
        Ok(reply)
    }

    /// Sends a write to the daemon. `late`: the mount has already acknowledged it.
    pub(crate) async fn write_now(&self, ctx: &Ctx, request: Write, late: bool) -> FsResult<WriteReply> {
        let file = request.file;
        if !late {
            self.make_room(file, request.data.len() as u64).await?;
        }
        let gate = self.retained.gate(file);
        let _together = gate.read().await;
        let (data, _on_its_way) = (request.data.clone(), self.retained.write(file));
        let answered = if late {
            // The delegation keeps other writers out, so this write needs no request ID. Requests that wait for it
            // may hold all the channels.
            self.send(ctx, &request.into(), Some(Saying::Late(file, None))).await?
        } else {
            self.change(ctx, request.into()).await?
        };
        let (Reply::Write(reply), noting) = answered else { return Err(FsError::Io) };
        self.record_write(file, data, &reply, noting.written);
        Ok(reply)
    }

    /// Retains a write that the daemon has accepted, unless it is durable. Call with the recovery guard of the reply.
    pub(super) fn record_write(
        &self,
        file: FileId,
        data: bytes::Bytes,
        reply: &WriteReply,
        turn: rpc::callback::WriteSeq,
    ) {
        if reply.durability == Durability::Unstable && !data.is_empty() && !self.is_local() {
            let (offset, verifier) = (reply.offset, reply.verifier);
            self.retained.keep(file, RetainedWrite { offset, data, verifier, turn });
        } else {
            // A replay of older writes must not overwrite durable bytes.
            self.retained.cut(file, ByteRange::new(reply.offset, data.len() as u64));
        }
    }

    /// Commits files of the owner of `written` until `bytes` more can be retained.
    async fn make_room(&self, written: FileId, bytes: u64) -> FsResult<()> {
        let (max, owner) = (self.options.retained_bytes, self.links.owner_of(To::File(written)));
        let limits = (max, max / self.links.count() as u64);
        let is_near = |file| self.links.owner_of(To::File(file)) == owner;
        while let Some(file) = self.retained.in_the_way(bytes, limits, is_near) {
            match self.commit(file, ByteRange::ALL).await {
                // The file was removed, and none of its writes are retained any more.
                Err(FsError::Stale) => {}
                done => {
                    done?;
                }
            }
        }
        Ok(())
    }

    /// Sends an already acknowledged write and commits the whole file with it. Returns `None` if not all
    /// writes to the file became durable.
    pub(crate) async fn write_and_commit(&self, ctx: &Ctx, request: Write) -> Option<CommitReply> {
        let (file, bytes) = (request.file, request.data.len() as u64);
        let gate = self.retained.gate(file);
        let _together = gate.read().await;
        let (noted, kept) = (self.retained.noted(file), self.retained.of(file));
        let _on_its_way = self.retained.write(file);
        let request = Write { durability: Durability::File, ..request }.into();
        let answered = self.send(ctx, &request, Some(Saying::Late(file, Some(noted)))).await;
        let Ok((Reply::Write(reply), _noting)) = answered else { return None };
        // A replay of older writes must not overwrite durable bytes.
        self.retained.cut(file, ByteRange::new(reply.offset, bytes));
        self.drop_durable(file, &kept, reply.verifier).then_some(CommitReply { verifier: reply.verifier })
    }

    /// Drops the retained writes that the daemon's run with this verifier received and has made durable.
    /// Returns whether that was all of `kept`.
    pub(super) fn drop_durable(
        &self,
        file: FileId,
        kept: &[(WriteOrder, RetainedWrite)],
        verifier: Verifier,
    ) -> bool {
        let durable = kept.iter().filter(|(_, kept)| kept.verifier == verifier);
        let places: Vec<_> = durable.map(|(place, _)| *place).collect();
        self.retained.drop_writes(file, &places);
        places.len() == kept.len()
    }

    /// Makes durable the writes that were sent to the daemon.
    pub(crate) async fn commit(&self, file: FileId, range: ByteRange) -> FsResult<CommitReply> {
        let ctx = Ctx { client: self.options.client(), ..Ctx::new(Cred::root()) };
        loop {
            let noted = self.retained.noted(file);
            let kept = self.retained.of(file);
            // Retained writes are dropped as a whole, so commit the whole file.
            let range = if kept.is_empty() { range } else { ByteRange::ALL };
            let commit = Commit { file, range }.into();
            let committed = self.send(&ctx, &commit, Some(Saying::Noted(noted))).await;
            let (reply, _noting) = match committed {
                Ok((Reply::Commit(reply), noting)) => (reply, noting),
                Ok(_) => return Err(FsError::Io),
                Err(error) => {
                    if error == FsError::Stale {
                        // The file was removed, and its data with it.
                        let places: Vec<_> = kept.iter().map(|(place, _)| *place).collect();
                        self.retained.drop_all(file, &places);
                    }
                    return Err(error);
                }
            };
            if self.drop_durable(file, &kept, reply.verifier) {
                return Ok(reply);
            }
            // The daemon restarted meanwhile and the other writes were replayed: commit again.
        }
    }
}

pub(crate) fn again(file: FileId, open: Option<OpenId>, kept: &RetainedWrite) -> Request {
    Write {
        file,
        open,
        offset: WriteOffset::At(kept.offset),
        data: kept.data.clone(),
        durability: Durability::Unstable,
    }
    .into()
}
