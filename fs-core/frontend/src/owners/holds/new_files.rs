//! Opens, leases and delegates a new file in the call that creates it.
//!
//! An exclusive create in a split directory sends its command to the owner of the name's part. The new file belongs to
//! that owner too, so its open, the kernel's request for its attributes, and its close would each cost another call.

use super::{Claim, steps};
use crate::ops::owners::open_created;
use crate::routing::is_replayed;
use crate::{Frontend, OwnerCall, Topic};
use namespace::{Command, Outcome, Reply};
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;
use types::{DelegationId, FileId};
use vfs::{ClientId, Ctx, GetAttrReply, Open, OpenReply, Verifier};

/// A write-behind delegation, and the verifier of the writes under it.
pub type Delegated = (DelegationId, Verifier);

/// A call to an owner's own coherence layer, about a file that a mount has created.
#[derive(Serialize, Deserialize)]
pub enum NewFileCall {
    /// Delegates the file. The reply also has its attributes with their lease.
    Delegate(ClientId, FileId),
    /// Recalls the delegation that an earlier attempt may have got. Its reply was lost, so no close would return it.
    Recall(ClientId, FileId),
}

impl OwnerCall for NewFileCall {
    const TOPIC: Topic = Topic::NewFiles;
    type Reply = Option<(GetAttrReply, Option<Delegated>)>;
}

/// An exclusive open, on its way with the command that creates its file.
pub(crate) struct ExclusiveOpen<'a> {
    pub(crate) ctx: &'a Ctx,
    pub(crate) request: &'a Open,
    /// Whether the client wants the file's lease and delegation from another owner.
    pub(crate) delegates: bool,
    /// Set if another owner has run the command and the open.
    pub(crate) opened: OnceLock<Opened>,
}

/// An open of a new file, and its delegation. The lease in the reply covers only the attributes, not yet the name.
pub(crate) type Opened = (OpenReply, Option<Delegated>);

/// An [`ExclusiveOpen`] in a call.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForwardedOpen {
    ctx: Ctx,
    request: Open,
    delegates: bool,
}

impl ExclusiveOpen<'_> {
    pub(super) fn forwarded(&self) -> Box<ForwardedOpen> {
        let (ctx, request) = (self.ctx.clone(), self.request.clone());
        Box::new(ForwardedOpen { ctx, request, delegates: self.delegates })
    }
}

/// Opens the file that `command` has just created. `None` leaves the open, and any error of it, to a call of its own.
pub(super) async fn open(
    fe: &Frontend,
    claims: Vec<Claim>,
    (command, outcome): (&Command, &Outcome),
    ForwardedOpen { ctx, request, delegates }: ForwardedOpen,
) -> Option<Opened> {
    let Ok(Reply::Created { attr, created: true, .. }) = outcome else { return None };
    let (owners, file) = (fe.owners(), attr.file);
    if !owners.owns(file) {
        return None;
    }
    // Other clients may be using the file of an earlier attempt, and nothing has been recalled from them.
    if is_replayed(command, attr) {
        if delegates {
            // This fails only when the owner stops, and the delegation ends with it.
            let _ = owners.call(owners.own(), NewFileCall::Recall(ctx.client, file)).await;
        }
        return None;
    }
    let opening = Box::pin(open_created(fe, &ctx, &request, attr));
    let reply = steps::run_under(fe, claims, &ctx, opening).await.ok()?;
    if !delegates {
        return Some((reply, None));
    }
    Some(match owners.call(owners.own(), NewFileCall::Delegate(ctx.client, file)).await {
        Ok(Some((GetAttrReply { attr, trust }, delegated))) => {
            (OpenReply { attr, trust, ..reply }, delegated)
        }
        Ok(None) | Err(_) => (reply, None),
    })
}
