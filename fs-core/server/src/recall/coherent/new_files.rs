//! Exclusive creates, and the write-behind delegation that comes with the reply to a create.

use super::Coherent;
use frontend::ClientRecords;
use types::{DelegationId, FsError};
use vfs::{ClientId, CreateHow, Ctx, FsResult, Open, OpenReply, OpenTarget, Operation, Target, Verifier};

/// Runs an open that fails if its name exists. It disturbs no file, so it does not resolve the name, which may be in a
/// part at another owner. Returns `None` for any other open, and for a resent one whose file exists.
pub(super) async fn open_exclusive(
    this: &Coherent,
    ctx: &Ctx,
    request: &Open,
) -> FsResult<Option<OpenReply>> {
    let (Some(files), OpenTarget::Entry { dir, .. }, Some(create)) =
        (this.frontend.as_deref(), &request.target, &request.create)
    else {
        return Ok(None);
    };
    if create.how != CreateHow::Guarded || ctx.again || this.owners().is_alone() {
        return Ok(None);
    }
    let mut effects = request.effects();
    effects.targets.retain(|target| !matches!(target, Target::Entry(..)));
    let mut alone = this.alone(ctx, effects).await?;
    let reply = match alone.make(|| frontend::open_new(files, ctx, request.clone())).await {
        Err(FsError::NotDone) => return Ok(None),
        reply => reply?,
    };
    alone.replaced(ctx).await;
    this.known_parts.note_create(*dir, &reply.attr);
    Ok(Some(reply))
}

/// Delegates the file that `client` has created, unless other clients work in its directory.
pub(crate) async fn delegate(
    this: &Coherent,
    client: ClientId,
    created: &OpenReply,
) -> Option<(DelegationId, Verifier)> {
    let (file, records) = (created.attr.file, ClientRecords(this.frontend.as_deref()?.clone()));
    let verifier = records.verifier_for_new_file(file).await?;
    let id = match this.delegating.held_by(client, file) {
        // The first reply was lost.
        Some(id) => id,
        None if created.trust.is_zero() => return None,
        None => this.let_write_behind(client, file, false).await?,
    };
    Some((id, verifier))
}
