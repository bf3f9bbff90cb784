//! Exclusive creates, and the write-behind delegation that comes with the reply to a create.

use super::Coherent;
use frontend::ClientRecords;
use frontend::owners::holds::{Delegated, NewFileCall};
use rpc::callback::{Callback, LEASE_TTL};
use types::{Cred, FileId, FsError, Leased};
use vfs::{
    ClientId, CreateHow, Ctx, FsResult, GetAttr, GetAttrReply, Open, OpenReply, OpenTarget, Operation,
    Target, Vfs,
};

/// Runs an open that fails if its name exists. It disturbs no file, so it does not resolve the name, which may be in a
/// part at another owner. Returns `None` for any other open, and for a resent one whose file exists.
///
/// With `delegates`, the owner of such a part also leases and delegates the file, unless other clients work in its directory.
pub(super) async fn open_exclusive(
    this: &Coherent,
    ctx: &Ctx,
    request: &Open,
    delegates: bool,
) -> FsResult<Option<(OpenReply, Option<Delegated>)>> {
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
    let delegates = delegates && this.may_lease_names(*dir);
    let (reply, delegated) =
        match alone.make(|| frontend::open_new(files, ctx, request.clone(), delegates)).await {
            Err(FsError::NotDone) => return Ok(None),
            reply => reply?,
        };
    alone.replaced(ctx).await;
    this.known_parts.note_create(*dir, &reply.attr);
    Ok(Some((reply, delegated)))
}

/// This owner's part in a mount's create in the directory of another owner, which then leases the name.
pub(super) async fn answer(
    this: &Coherent,
    call: NewFileCall,
) -> FsResult<Option<(GetAttrReply, Option<Delegated>)>> {
    match call {
        NewFileCall::Delegate(client, file) => lease_and_delegate(this, client, file).await.map(Some),
        NewFileCall::Recall(client, file) => {
            if let Some(id) = this.delegating.held_by(client, file) {
                // A mount that misses this gets another recall when a client needs the file.
                let _ = this.listeners.notify(client, Callback::Recall { file, id });
            }
            Ok(None)
        }
    }
}

async fn lease_and_delegate(
    this: &Coherent,
    client: ClientId,
    file: FileId,
) -> FsResult<(GetAttrReply, Option<Delegated>)> {
    let (ctx, mark) = (Ctx { client, ..Ctx::new(Cred::root()) }, this.mark());
    let attr = Vfs::getattr(this, &ctx, GetAttr { file }).await?.attr;
    if this.grant(client, Leased::Attributes(file), mark, false).is_none() {
        return Ok((GetAttrReply::untrusted(attr), None));
    }
    Ok((GetAttrReply { attr, trust: LEASE_TTL }, delegate(this, client, file, true).await))
}

/// Delegates a file of this owner to the client that has created it. Without `grants`, only finds the delegation of
/// an earlier attempt, whose reply was lost.
pub(crate) async fn delegate(
    this: &Coherent,
    client: ClientId,
    file: FileId,
    grants: bool,
) -> Option<Delegated> {
    let verifier = ClientRecords(this.frontend.as_deref()?.clone()).verifier_for_new_file(file).await?;
    let id = match this.delegating.held_by(client, file) {
        Some(id) => id,
        None if grants => this.let_write_behind(client, file, false).await?,
        None => return None,
    };
    Some((id, verifier))
}
