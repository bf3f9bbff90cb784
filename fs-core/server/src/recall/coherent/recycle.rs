//! The recycle bin and clients' caches. A request does not name the bin that it changes, so not even its own client
//! knows of that change. The bin is therefore recalled from all clients, after the change and before the reply.

use super::{Coherent, NOBODY};
use frontend::{BinEntry, RecycleBins};
use std::sync::atomic::Ordering;
use types::{Cred, FileId, FsError, Name};
use vfs::{Ctx, Effects, FsResult, Operation, RemoveReply, Target};

/// The service, if the filesystem of `file` may have a recycle bin.
fn bins_of(this: &Coherent, file: FileId) -> Option<RecycleBins<'_>> {
    Some(this.frontend.as_deref()?.recycle_bins()).filter(|bins| bins.apply_to(file.fs))
}

fn nobody(restores: bool) -> Ctx {
    Ctx { client: NOBODY, restores, ..Ctx::new(Cred::root()) }
}

async fn recall(this: &Coherent, restores: bool, targets: Vec<Target>) {
    // This fails only when the tenure ends, and the leases with it.
    let _ = this.alone(&nobody(restores), Effects::on(targets)).await;
}

/// Runs `removal`, which removes `name` from `dir` and has these effects.
pub(super) async fn remove(
    this: &Coherent,
    ctx: &Ctx,
    (dir, name, effects): (FileId, Name, Effects),
    removal: impl Future<Output = FsResult<RemoveReply>>,
) -> FsResult<RemoveReply> {
    let mut alone = this.alone(ctx, effects).await?;
    let bins = bins_of(this, dir);
    let displaced = match &bins {
        Some(bins) => bins.displaced_by(dir, &name).await.ok().flatten(),
        None => None,
    };
    let reply = alone.make(|| removal).await?;
    alone.replaced(ctx).await;
    drop(alone);
    if let Some(bins) = &bins
        && let Ok(Some(bin)) = bins.bin_of(dir).await
    {
        let mut targets = vec![Target::Directory(bin), Target::New(bin, name)];
        targets.extend(displaced.map(|name| Target::Entry(bin, name)));
        recall(this, ctx.restores, targets).await;
    }
    Ok(reply)
}

/// Passes a directory's permissions on to its bin. If this fails, the next lookup of the bin does it.
pub(crate) async fn refresh(this: &Coherent, dir: FileId, restores: bool) {
    let Some(bins) = bins_of(this, dir) else { return };
    if let Ok(Some(bin)) = bins.bin_of(dir).await
        && bins.refresh(dir, bin).await == Ok(true)
    {
        recall(this, restores, vec![Target::File(bin)]).await;
    }
}

/// Removes an entry for good. Returns `false` if it is gone, restored, changed, protected or not empty.
pub(crate) async fn purge(this: &Coherent, entry: &BinEntry) -> FsResult<bool> {
    if this.closed.load(Ordering::Acquire) {
        return Err(FsError::Delay);
    }
    let (ctx, frontend) = (nobody(false), this.frontend()?);
    // Most directories still have entries, and need neither a recall nor a command.
    if entry.attr.kind == types::FileKind::Directory {
        let now = this.inner.getattr(&ctx, vfs::GetAttr { file: entry.attr.file }).await;
        if now.is_ok_and(|now| now.attr.size > 0) {
            return Ok(false);
        }
    }
    let (bins, mut alone) = (frontend.recycle_bins(), this.alone(&ctx, entry.removal().effects()).await?);
    match alone.make(|| bins.purge(entry)).await {
        Ok(()) => alone.replaced(&ctx).await,
        Err(error @ (FsError::Delay | FsError::Uncertain | FsError::NoSpace)) => return Err(error),
        Err(error) => {
            tracing::debug!(%error, file = %entry.attr.file, "an entry of the recycle bin is not purged");
            return Ok(false);
        }
    }
    Ok(true)
}
