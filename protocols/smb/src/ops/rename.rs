//! FileRenameInformation and FileLinkInformation of SET_INFO (MS-FSA 2.1.5.15).

use crate::attrs::{getattr, is_read_only, maximal_access_in};
use crate::call::Call;
use crate::open::Open;
use crate::path;
use crate::status::{handle_status, status};
use smb_wire::flags::access;
use smb_wire::set_info::Target;
use smb_wire::{SmbResult, Status};
use types::{Attr, FileKind, FsError, right};
use vfs::{EntryPath, FsResult, HandleOp, NameHandle};

pub(super) async fn rename(call: &Call<'_>, open: &Open, target: &Target) -> SmbResult<()> {
    open.require(access::DELETE)?;
    if open.extra.base.is_some() || target.path.starts_with(':') {
        return super::stream::rename(call, open, target).await;
    }
    if open.kind == FileKind::File && target.path.ends_with('\\') {
        return Err(Status::OBJECT_NAME_INVALID);
    }
    let to = destination(call, target).await?;
    let from = current_entry(call, open).await?;
    // Finding the source itself means that only the case changes.
    let replaced = if target.replace { path::find(call, &to).await? } else { None };
    let replaced = replaced.filter(|(existing, _)| !existing.is_same(&from));
    if replaced.as_ref().is_some_and(|(_, attr)| attr.kind == FileKind::Directory || is_read_only(attr)) {
        return Err(Status::ACCESS_DENIED);
    }
    // The replacement is atomic under the stored name. The change of case after it may fail harmlessly.
    let stored = replaced.as_ref().map_or(&to, |(existing, _)| existing);
    let mut renamed = give_name(call, open, Some(&from), stored, replaced.is_some()).await;
    if renamed == Err(FsError::AccessDenied)
        && handle_suffices(call, open, (&from, stored), replaced.as_ref().map(|(_, attr)| attr)).await?
    {
        let ctx = crate::privileges::superuser(call.ctx);
        renamed =
            give_name(&Call { ctx: &ctx, ..*call }, open, Some(&from), stored, replaced.is_some()).await;
    }
    match renamed {
        Ok(()) => {}
        // Another client has taken the new name, or renamed the file, since they were looked up.
        Err(FsError::Exists) if target.replace => return Err(Status::RETRY),
        Err(FsError::NotFound) if !current_entry(call, open).await?.is_same(&from) => {
            return Err(Status::RETRY);
        }
        Err(error) => return Err(handle_status(error)),
    }
    if !stored.is_same(&to) && give_name(call, open, Some(stored), &to, false).await.is_err() {
        tracing::debug!(name = %stored.name, "a replaced file keeps the case of its old name");
    }
    Ok(())
}

/// Whether a rename lacks only the right to delete the file, which the handle keeps when the ACL changes.
async fn handle_suffices(
    call: &Call<'_>,
    open: &Open,
    (from, to): (&EntryPath, &EntryPath),
    replaced: Option<&Attr>,
) -> SmbResult<bool> {
    let is_directory = open.kind == FileKind::Directory;
    // A privilege ends with the membership, and a directory that gets another parent must be writable.
    if open.ctx.cred.uid == 0 || (is_directory && from.dir != to.dir) {
        return Ok(false);
    }
    // Both directories must be searchable.
    path::find(call, from).await?;
    path::find(call, to).await?;
    let dir = getattr(call, to.dir).await?;
    if let Some(replaced) = replaced
        && maximal_access_in(call, replaced, Some(&dir))? & access::DELETE == 0
    {
        return Ok(false);
    }
    let add = if is_directory { right::APPEND_DATA } else { right::WRITE_DATA };
    Ok(::access::rights(&call.ctx.cred, &(&dir).into()) & add != 0)
}

/// A link never replaces a name, as the core cannot do that in one step.
pub(super) async fn link(call: &Call<'_>, open: &Open, target: &Target) -> SmbResult<()> {
    if open.extra.base.is_some() {
        return Err(Status::INVALID_PARAMETER);
    }
    if open.kind == FileKind::Directory {
        return Err(Status::FILE_IS_A_DIRECTORY);
    }
    let to = destination(call, target).await?;
    give_name(call, open, None, &to, false).await.map_err(|error| match error {
        FsError::Exists if target.replace => Status::ACCESS_DENIED,
        error => handle_status(error),
    })
}

async fn current_entry(call: &Call<'_>, open: &Open) -> SmbResult<EntryPath> {
    open.apply(call.vfs, HandleOp::Query).await.map_err(status)?;
    open.entry().ok_or(Status::ACCESS_DENIED)
}

async fn give_name(
    call: &Call<'_>,
    open: &Open,
    from: Option<&EntryPath>,
    to: &EntryPath,
    replace: bool,
) -> FsResult<()> {
    let from = from.map(|from| (from.dir, from.name.clone()));
    // Time Machine renames its bundle with files open inside.
    let despite_opens = call.tree.apple.is_client.load(std::sync::atomic::Ordering::Relaxed);
    let request =
        NameHandle { file: open.file, open: open.core, from, to: to.clone(), replace, despite_opens };
    // While other clients close their cached handles, the request waits in a way that can be cancelled.
    let ctx = vfs::Ctx { impatient: true, ..call.ctx.clone() };
    call.vfs.name_handle(&ctx, request).await.map(|now| open.follow(&now))
}

async fn destination(call: &Call<'_>, target: &Target) -> SmbResult<EntryPath> {
    if call.tree.disk()?.share.read_only {
        return Err(Status::ACCESS_DENIED);
    }
    let path = target.path.strip_prefix('\\').unwrap_or(&target.path);
    match path::resolve_target(call, path).await {
        Err(Status::STOPPED_ON_SYMLINK) => Err(Status::OBJECT_PATH_NOT_FOUND),
        entry => entry,
    }
}
