//! Overwrites of bytes that another mount would replay after a restart of the daemon.

use super::{Changing, Coherent, page_caches};
use crate::recall::unsynced::OverwriteGuard;
use crate::sessions::serve::RECONNECT_GRACE;
use env::awake;
use frontend::BRIEF_WAIT;
use frontend::owners::holds::Outcome;
use locking::Need;
use rpc::callback::Callback;
use rpc::callback::WriteSeq;
use std::time::Duration;
use types::{ByteRange, DelegationId, FileId, FsError};
use vfs::Overwrite;
use vfs::*;

/// How long a live mount may take to drop its replay data.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry interval for a callback to a mount that is disconnected.
const AGAIN: Duration = Duration::from_millis(20);

impl Changing<'_> {
    /// Call once the bytes have been replaced durably. Drops the replay data that the client of `ctx` has for them.
    pub(super) async fn replaced(&mut self, ctx: &Ctx) {
        while let Some(hold) = self.foreign.pop() {
            hold.end(Outcome::Changed).await;
        }
        for replacing in &self.replacing {
            replacing.done(ctx.client);
        }
    }
}

impl Coherent {
    /// Begins an overwrite of the files in `used`. Other mounts with unsynced writes to those bytes first
    /// drop their replay data.
    ///
    /// # Errors
    /// [`FsError::Delay`] for clients that retry by themselves; the commit's error if the other mounts'
    /// writes cannot be made durable.
    pub(super) async fn replace(
        &self,
        ctx: &Ctx,
        used: &[(FileId, Need)],
        bytes: Overwrite,
    ) -> FsResult<Vec<OverwriteGuard<'_>>> {
        let mut replacing = Vec::new();
        if bytes == Overwrite::None {
            return Ok(replacing);
        }
        for (file, _) in used.iter().filter(|(_, need)| *need != Need::Names) {
            replacing.extend(self.unsynced.replace(ctx.client, *file, bytes));
            let Overwrite::Of(range) = bytes else { continue };
            // A replayed write coexisted with the writes that other mounts replay.
            let others = self.unsynced.kept_by_others(ctx.client, *file, bytes);
            if others.is_empty() || ctx.restores {
                continue;
            }
            // Commit first, so that a mount that drops its replay data loses nothing if the overwrite fails.
            match Box::pin(self.inner.commit(ctx, Commit { file: *file, range })).await {
                Ok(_) | Err(FsError::Stale) => {}
                Err(error) => return Err(error),
            }
            for other in others {
                Box::pin(self.has_forgotten(ctx, other, *file, range)).await?;
            }
        }
        Ok(replacing)
    }

    async fn has_forgotten(
        &self,
        ctx: &Ctx,
        other: ClientId,
        file: FileId,
        range: ByteRange,
    ) -> FsResult<()> {
        let before = self.unsynced.turn();
        let begun = awake::now();
        let until = begun + if ctx.impatient { BRIEF_WAIT } else { RECONNECT_TIMEOUT };
        while self.unsynced.kept_by_others(ctx.client, file, Overwrite::Of(range)).contains(&other) {
            let asked =
                self.listeners.ask(other, |question| Callback::Discard { file, range, before, question });
            match awake::timeout_at(until, asked).await {
                Ok(true) => break,
                // The mount has lost its connection: it either reconnects or is gone.
                Ok(false) if awake::now() < until.min(begun + RECONNECT_GRACE) => {
                    tokio::time::sleep(AGAIN).await;
                }
                // For a client that retries, the timeout runs from when the mount fell silent.
                _ if ctx.impatient && self.listeners.silent_for(other) < RECONNECT_TIMEOUT => {
                    return Err(FsError::Delay);
                }
                _ => {
                    tracing::warn!(%file, client = format!("{:032x}", other.0), "mount does not answer a callback: fencing it so that other clients can proceed");
                    self.delegating.pass(other).await?;
                    break;
                }
            }
        }
        self.unsynced.forgotten(other, file, range);
        Ok(())
    }

    /// Handles a mount's write. `late` marks a write-behind write, which the mount has already acknowledged
    /// under this delegation. If such a write ends up durable, the mount keeps no replay data for the file up
    /// to that sequence number.
    ///
    /// # Errors
    /// Also [`FsError::Io`] if other clients have proceeded without the acknowledged write.
    pub(crate) async fn write_of_mount(
        &self,
        ctx: &Ctx,
        request: Write,
        late: Option<(DelegationId, WriteSeq)>,
    ) -> FsResult<(WriteReply, WriteSeq)> {
        let file = request.file;
        let Some((id, noted)) = late else {
            if ctx.restores && self.is_too_late(ctx.client) {
                return Err(FsError::Io);
            }
            return self.write_noted(ctx, request).await;
        };
        let _taking = self.delegating.late(ctx.client, file, id).ok_or(FsError::Io)?;
        let (reply, turn) = self.write_noted(ctx, request).await?;
        if reply.durability != Durability::Unstable {
            self.unsynced.synced(ctx.client, file, noted);
        }
        Ok((reply, turn))
    }

    /// Writes, and returns the sequence number under which the client must keep the data until it is durable.
    pub(super) async fn write_noted(&self, ctx: &Ctx, request: Write) -> FsResult<(WriteReply, WriteSeq)> {
        self.write_retained_by(ctx, ctx, request).await
    }

    /// Like [`Self::write_noted`] for a write of `writer` that the client of `ctx` retains.
    pub(super) async fn write_retained_by(
        &self,
        ctx: &Ctx,
        writer: &Ctx,
        request: Write,
    ) -> FsResult<(WriteReply, WriteSeq)> {
        let (file, bytes) = (request.file, request.data.len() as u64);
        let mut alone = self.alone_for(ctx, writer, request.effects()).await?;
        debug_assert!(alone.using.is_some(), "a write runs only after the recall of delegations");
        // The write is registered by now, so the recall of a restore that begins later finds it.
        let may_retain = ctx.restores || !super::snapshots::is_draining(self, file.fs);
        let outcome = alone.make(|| self.inner.write(writer, request)).await;
        let mut reply = page_caches::unless_failed(self, ctx, file, outcome).await?;
        let (range, mut sequence) = (ByteRange::new(reply.offset, bytes), 0);
        // A client that cannot receive callbacks keeps replay data at its own risk.
        if let Some(replacing) = alone.replacing.first().filter(|_| self.listeners.has(ctx.client)) {
            if reply.durability != Durability::Unstable {
                replacing.done(ctx.client);
            } else if may_retain && let Some(retained) = self.unsynced.written(replacing, range) {
                sequence = retained;
            } else {
                Box::pin(self.inner.commit(ctx, Commit { file, range })).await?;
                replacing.done(ctx.client);
                reply.durability = Durability::File;
            }
        }
        if bytes > 0 {
            page_caches::changed(self, ctx, file, range).await;
        }
        Ok((reply, sequence))
    }

    /// Commits for a client that has recorded all its writes to the file up to sequence number `noted`, and
    /// drops their replay data afterwards.
    pub(crate) async fn commit_noted(
        &self,
        ctx: &Ctx,
        request: Commit,
        noted: WriteSeq,
    ) -> FsResult<CommitReply> {
        let file = request.file;
        let reply = self.inner.commit(ctx, request).await;
        match reply {
            Ok(_) => self.unsynced.synced(ctx.client, file, noted),
            Err(FsError::Stale) => self.unsynced.synced(ctx.client, file, WriteSeq::MAX),
            Err(_) => {}
        }
        reply
    }
}
