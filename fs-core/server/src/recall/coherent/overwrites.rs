//! Bytes that are replaced while somebody else would write them again after a restart.

use super::{Changing, Coherent};
use crate::recall::delegations::BRIEF_WAIT;
use crate::recall::unsynced::OverwriteGuard;
use crate::sessions::serve::RECONNECT_GRACE;
use env::awake;
use locking::Need;
use rpc::callback::Callback;
use rpc::callback::WriteSeq;
use rpc::effects::Overwrite;
use std::time::Duration;
use types::{ByteRange, DelegationId, FileId, FsError};
use vfs::*;

/// How long a mount that lives may take to forget.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How soon one is asked again that was not there to be asked.
const AGAIN: Duration = Duration::from_millis(20);

impl<V: Vfs> Changing<'_, V> {
    /// The bytes have been replaced durably: the client of `ctx` keeps nothing of them either, nor do those for whose there was no room.
    pub(super) async fn replaced(&self, ctx: &Ctx) {
        for replacing in &self.replacing {
            replacing.done(ctx.client);
            let Some((file, range)) = replacing.cuts().filter(|_| !ctx.restores) else { continue };
            for other in self.coherent.unsynced.kept_by_others(ctx.client, file, Overwrite::Of(range)) {
                let patient = Ctx { impatient: false, ..ctx.clone() };
                if let Err(error) = Box::pin(self.coherent.has_forgotten(&patient, other, file, range)).await
                {
                    tracing::warn!(%error, %file, "a restart may bring back what was cut off");
                }
            }
        }
    }
}

impl<V: Vfs> Coherent<V> {
    /// Begins to replace bytes of the files among these: others that keep what they have written of them forget it first.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again by themselves; that what others keep cannot be made durable.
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
            // What is brought back was there together with what others bring back.
            let others = self.unsynced.kept_by_others(ctx.client, *file, bytes);
            if others.is_empty() || ctx.restores {
                continue;
            }
            // Who forgets them must have nothing to lose, should they not be replaced in the end.
            match Box::pin(self.inner.commit(ctx, Commit { file: *file, range })).await {
                Ok(_) | Err(FsError::Stale) => {}
                // Cutting files is how a full drive is relieved: they forget once that is done.
                Err(FsError::NoSpace) if range.end == u64::MAX => continue,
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
                self.listeners.ask(other, |question| Callback::Forget { file, range, before, question });
            match awake::timeout_at(until, asked).await {
                Ok(true) => break,
                // It has lost its connection: it comes back, or is gone.
                Ok(false) if awake::now() < until.min(begun + RECONNECT_GRACE) => {
                    tokio::time::sleep(AGAIN).await;
                }
                // Who asks again each time has waited for long, too.
                _ if ctx.impatient && self.listeners.silent_for(other) < RECONNECT_TIMEOUT => {
                    return Err(FsError::Delay);
                }
                _ => {
                    tracing::warn!(%file, client = format!("{:032x}", other.0), "a mount does not answer: others go on without it");
                    self.delegating.pass(other).await?;
                    break;
                }
            }
        }
        self.unsynced.forgotten(other, file, range);
        Ok(())
    }

    /// A write of a mount; `late`: that it has acknowledged before, under this delegation. Where it is durable then, the mount keeps nothing
    /// of what it had written to the file up to that turn.
    ///
    /// # Errors
    /// [`FsError::Io`] also where others have gone on without what was acknowledged.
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

    /// A write, and the turn of what its client has to keep until it is durable.
    pub(super) async fn write_noted(&self, ctx: &Ctx, request: Write) -> FsResult<(WriteReply, WriteSeq)> {
        let (file, bytes) = (request.file, request.data.len() as u64);
        let mut alone = self.alone(ctx, &request).await?;
        let mut reply = alone.make(|| self.inner.write(ctx, request)).await?;
        // Who cannot be told keeps it at its own risk.
        let is_told = self.listeners.has(ctx.client);
        let Some(replacing) = alone.replacing.first().filter(|_| is_told) else { return Ok((reply, 0)) };
        if reply.durability != Durability::Unstable {
            replacing.done(ctx.client);
            return Ok((reply, 0));
        }
        let range = ByteRange::new(reply.offset, bytes);
        if let Some(turn) = self.unsynced.written(replacing, range) {
            return Ok((reply, turn));
        }
        Box::pin(self.inner.commit(ctx, Commit { file, range })).await?;
        replacing.done(ctx.client);
        reply.durability = Durability::File;
        Ok((reply, 0))
    }

    /// A commit by a client that has noted all that it has written to the file up to this turn, and keeps it no longer then.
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
