//! FileRenameInformation and FileLinkInformation of SET_INFO (MS-FSA 2.1.5.15).

use crate::attrs::is_read_only;
use crate::call::Call;
use crate::files::ShareMode;
use crate::open::Open;
use crate::path::{self, Entry};
use crate::status::status;
use smb_wire::flags::{access, sharing};
use smb_wire::set_info::Target;
use smb_wire::{SmbResult, Status};
use types::FileKind;
use vfs::{Link, Rename, RenameHow, Vfs};

/// Windows opens the target's directory like this, and applications see the conflicts that follow.
const TARGET_DIRECTORY: ShareMode =
    ShareMode { access: access::WRITE_DATA, sharing: sharing::READ | sharing::WRITE };

pub(super) async fn rename<V: Vfs>(call: &Call<'_, V>, open: &Open, target: &Target) -> SmbResult<()> {
    open.require(access::DELETE)?;
    let files = &call.server.files;
    let to = destination(call, target).await?;
    files.get(to.dir).state.lock().check_sharing(TARGET_DIRECTORY)?;
    let _guard = files.guard_name(&to).await;
    let _gate = open.file.gate.lock().await;
    let from = open.entry().ok_or(Status::ACCESS_DENIED)?;
    if open.file.state.lock().is_delete_pending(Some(&from)) {
        return Err(Status::DELETE_PENDING);
    }
    if !open.is_at(call.vfs, call.ctx, &from).await.map_err(status)? {
        return Err(Status::OBJECT_NAME_NOT_FOUND);
    }
    if from.is_same(&to) {
        return Ok(());
    }
    if open.kind == FileKind::Directory && files.has_opens_below(open.file.id) {
        return Err(Status::ACCESS_DENIED);
    }
    // Finding the source itself means that only the case changes.
    if let Some((existing, attr)) = to.find(call).await?.filter(|(existing, _)| !existing.is_same(&from)) {
        if !target.replace {
            return Err(Status::OBJECT_NAME_COLLISION);
        }
        let is_open = !files.get(attr.file).state.lock().opens.is_empty();
        if is_open || attr.kind == FileKind::Directory || is_read_only(&attr) {
            return Err(Status::ACCESS_DENIED);
        }
        // The replacement is atomic under the stored name. The change of case after it may fail harmlessly.
        move_entry(call, open, &from, &existing, RenameHow::Replace).await?;
        if !existing.is_same(&to)
            && move_entry(call, open, &existing, &to, RenameHow::NoReplace).await.is_err()
        {
            tracing::debug!(name = %existing.name, "a replaced file keeps the case of its old name");
        }
        return Ok(());
    }
    move_entry(call, open, &from, &to, RenameHow::NoReplace).await
}

async fn move_entry<V: Vfs>(
    call: &Call<'_, V>,
    open: &Open,
    from: &Entry,
    to: &Entry,
    how: RenameHow,
) -> SmbResult<()> {
    let rename = Rename {
        from_dir: from.dir,
        from_name: from.name.clone(),
        to_dir: to.dir,
        to_name: to.name.clone(),
        how,
    };
    call.vfs.rename(call.ctx, rename).await.map_err(status)?;
    open.file.state.lock().renamed(from, to);
    Ok(())
}

/// A link never replaces a name, as the core cannot do that in one step.
pub(super) async fn link<V: Vfs>(call: &Call<'_, V>, open: &Open, target: &Target) -> SmbResult<()> {
    if open.kind == FileKind::Directory {
        return Err(Status::FILE_IS_A_DIRECTORY);
    }
    let to = destination(call, target).await?;
    let _guard = call.server.files.guard_name(&to).await;
    if to.find(call).await?.is_some() {
        return Err(if target.replace { Status::ACCESS_DENIED } else { Status::OBJECT_NAME_COLLISION });
    }
    call.vfs
        .link(call.ctx, Link { file: open.file.id, dir: to.dir, name: to.name })
        .await
        .map(drop)
        .map_err(status)
}

async fn destination<V: Vfs>(call: &Call<'_, V>, target: &Target) -> SmbResult<Entry> {
    if call.tree.disk()?.share.read_only {
        return Err(Status::ACCESS_DENIED);
    }
    let path = target.path.strip_prefix('\\').unwrap_or(&target.path);
    let entry = path::resolve(call, path).await?.ok_or(Status::OBJECT_NAME_INVALID)?;
    call.server.files.check_not_deleted(entry.dir)?;
    Ok(entry)
}
