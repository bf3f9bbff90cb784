//! Extended attributes.

use crate::Frontend;
use crate::propose::unexpected;
use bytes::Bytes;
use namespace::queries::xattr;
use namespace::{Action, Reply};
use types::{FileId, FsError, XattrName};
use vfs::{
    Ctx, DirChange, GetXattr, GetXattrReply, ListXattr, ListXattrReply, RemoveXattr, SetXattr, SetXattrHow,
    SetXattrReply,
};

pub(crate) async fn getxattr(fe: &Frontend, ctx: &Ctx, request: GetXattr) -> Result<GetXattrReply, FsError> {
    let look = || fe.query(|map| xattr::get(map, &ctx.cred, request.file, &request.name));
    let value = match fe.unlocked(look).await {
        Err(FsError::NoAttribute) => fe.sizes().attribute(&ctx.cred, request.file, &request.name).await?,
        stored => stored?,
    };
    Ok(GetXattrReply { value })
}

pub(crate) async fn listxattr(
    fe: &Frontend,
    ctx: &Ctx,
    request: ListXattr,
) -> Result<ListXattrReply, FsError> {
    let look = || fe.query(|map| xattr::list(map, &ctx.cred, request.file));
    Ok(ListXattrReply { names: fe.unlocked(look).await? })
}

pub(crate) async fn setxattr(fe: &Frontend, ctx: &Ctx, request: SetXattr) -> Result<SetXattrReply, FsError> {
    let must_exist = match request.how {
        SetXattrHow::Either => None,
        SetXattrHow::Create => Some(false),
        SetXattrHow::Replace => Some(true),
    };
    change(fe, ctx, request.file, request.name, Some(request.value), must_exist).await
}

pub(crate) async fn removexattr(
    fe: &Frontend,
    ctx: &Ctx,
    request: RemoveXattr,
) -> Result<SetXattrReply, FsError> {
    change(fe, ctx, request.file, request.name, None, None).await
}

async fn change(
    fe: &Frontend,
    ctx: &Ctx,
    file: FileId,
    name: XattrName,
    value: Option<Bytes>,
    must_exist: Option<bool>,
) -> Result<SetXattrReply, FsError> {
    let action = Action::SetXattr { ino: file.ino, name, value, must_exist };
    // Held, so that the change attribute that readers have seen is still known afterwards.
    let active = fe.inodes.get(file);
    match fe.propose(ctx, file.fs, || Ok(action.clone())).await? {
        Reply::Attr { attr, before, .. } => {
            let (seen_before, seen_after) = active.state.lock().note_change(attr.change);
            let change = DirChange {
                before: before.max(seen_before),
                after: attr.change.max(seen_after),
                atomic: true,
            };
            Ok(SetXattrReply { change })
        }
        reply => Err(unexpected(&reply)),
    }
}
