//! Makes a file durable before a rename puts it in another file's place.
//!
//! Programs replace a file by writing a new one and renaming it, often without fsync(2). The rename is durable at once,
//! so a crash would otherwise leave the name with neither the old content nor the new.

use super::Coherent;
use frontend::owners::holds::without_effect;
use types::{ByteRange, Cred, FileId, FsError};
use vfs::{Commit, Ctx, FsResult};

/// `entries` are the inodes at the rename's source and target. Does nothing unless both exist.
pub(super) async fn commit(
    coherent: &Coherent,
    ctx: &Ctx,
    entries: &[Option<FileId>],
    is_exchange: bool,
) -> FsResult<()> {
    // The request only asks for its first reply, which the error of a commit must not replace.
    if ctx.again {
        return Ok(());
    }
    let &[Some(source), Some(target)] = entries else { return Ok(()) };
    Box::pin(commit_file(coherent, source)).await?;
    if is_exchange { Box::pin(commit_file(coherent, target)).await } else { Ok(()) }
}

async fn commit_file(coherent: &Coherent, file: FileId) -> FsResult<()> {
    let (ctx, request) = (Ctx::new(Cred::root()), Commit { file, range: ByteRange::ALL });
    let outcome = match coherent.holds.foreign(file) {
        Some(owner) => coherent.run_at(owner, &ctx, request.into()).await.map(drop),
        None => coherent.inner.commit(&ctx, request).await.map(drop),
    };
    match outcome {
        // Symbolic links and special files have no data, and the rename itself reports a missing source.
        Err(FsError::WrongKind | FsError::Stale) => Ok(()),
        outcome => outcome.map_err(without_effect),
    }
}
