//! Symbolic links. Unless the share follows them, the server reports the target, as an error of CREATE or as a reparse
//! point, and the client opens that under its own rights.

use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::open::Open;
use crate::status::status;
use crate::{names, path};
use smb_wire::flags::access;
use smb_wire::request::Ioctl;
use smb_wire::{SmbResult, Status, symlink};
use types::limits::SYMLINK_BYTES_MAX;
use types::{FileId, FileKind, FsError, Name, SetAttr};
use vfs::{HandleOp, ReadLink, RemoveIf, Symlink};

const HEADER_BYTES: usize = 8;

/// The reply to a CREATE whose path has met a link.
pub(super) async fn stopped(call: &Call<'_>, whole: &str) -> SmbResult<Reply> {
    let mut dir = call.tree.disk()?.root;
    for (component, end) in path::components(whole.split(':').next().unwrap_or(whole))? {
        match path::find_in(call, dir, component).await? {
            Some((_, attr)) if attr.kind == FileKind::Symlink => {
                let body = symlink::error(&target(call, attr.file).await?, &whole[end..], call.is_311());
                return Ok(Reply::with_status(Status::STOPPED_ON_SYMLINK, body));
            }
            Some((_, attr)) if attr.kind == FileKind::Directory => dir = attr.file,
            _ => break,
        }
    }
    // The link has been removed or replaced meanwhile.
    Err(Status::OBJECT_PATH_NOT_FOUND)
}

pub(super) async fn get_reparse_point(
    call: &Call<'_>,
    open: &Open,
    request: &Ioctl,
) -> SmbResult<(Status, Vec<u8>)> {
    if open.kind != FileKind::Symlink && open.shown() == open.file {
        return Err(Status::NOT_A_REPARSE_POINT);
    }
    if request.output_max < HEADER_BYTES {
        return Err(Status::BUFFER_TOO_SMALL);
    }
    let mut data = symlink::encode(&target(call, open.shown()).await?, 0);
    let outcome = if data.len() > request.output_max { Status::BUFFER_OVERFLOW } else { Status::SUCCESS };
    data.truncate(request.output_max);
    Ok((outcome, data))
}

/// Clients create a link as an empty file or directory, and then make that a reparse point. The link replaces it, so
/// the user needs the right to remove and create the name.
pub(super) async fn set_reparse_point(call: &Call<'_>, open: &Open, input: &[u8]) -> SmbResult<()> {
    open.require(access::WRITE_DATA | access::WRITE_ATTRIBUTES)?;
    let target = stored_target(&symlink::decode(input)?)?;
    open.apply(call.vfs, HandleOp::Query).await.map_err(status)?;
    let entry = open.entry().filter(|_| open.extra.base.is_none()).ok_or(Status::ACCESS_DENIED)?;
    let attr = getattr(call, open.shown()).await?;
    match attr.kind {
        FileKind::Directory if attr.size > 0 => return Err(Status::DIRECTORY_NOT_EMPTY),
        FileKind::Directory | FileKind::Symlink => {}
        FileKind::File if attr.size == 0 => {}
        _ => return Err(Status::IO_REPARSE_DATA_INVALID),
    }
    if !super::stream::list(call, attr.file, None).await?.is_empty() {
        return Err(Status::IO_REPARSE_DATA_INVALID);
    }
    if attr.kind == FileKind::Symlink {
        let link = retarget(call, entry, attr.file, target).await?;
        *open.extra.link.lock() = Some(link);
        return Ok(());
    }
    let (dir, name) = (entry.dir, entry.name);
    call.vfs
        .remove_if(call.ctx, RemoveIf { dir, name: name.clone(), file: open.file })
        .await
        .map_err(status)?;
    let link = Symlink { dir, name, target: target.into(), set: SetAttr::default() };
    let link = call.vfs.symlink(call.ctx, link).await.map_err(|error| match error {
        // The request cannot run again, as its file is gone.
        FsError::Delay | FsError::Grace => Status::IO_TIMEOUT,
        error => status(error),
    })?;
    *open.extra.link.lock() = Some(link.attr.file);
    Ok(())
}

/// Replaces the link `old`. The new one is made first, so that a lack of rights or space leaves the old one.
async fn retarget(call: &Call<'_>, entry: vfs::EntryPath, old: FileId, target: Vec<u8>) -> SmbResult<FileId> {
    let (dir, spare) = (entry.dir, format!(".link-{:016x}", call.server.random.next()));
    let spare = types::Name::new(spare).map_err(|_| Status::INTERNAL_ERROR)?;
    let link = Symlink { dir, name: spare.clone(), target: target.into(), set: SetAttr::default() };
    let file = call.vfs.symlink(call.ctx, link).await.map_err(status)?.attr.file;
    if let Err(error) =
        call.vfs.remove_if(call.ctx, RemoveIf { dir, name: entry.name.clone(), file: old }).await
    {
        let undo = RemoveIf { dir, name: spare, file };
        call.vfs.remove_if(&crate::open::granted(call.ctx), undo).await.map_err(status)?;
        return Err(status(error));
    }
    let rename = vfs::Rename {
        from_dir: dir,
        from_name: spare,
        to_dir: dir,
        to_name: entry.name,
        how: vfs::RenameHow::NoReplace,
    };
    // The request cannot run again, as its link is gone.
    call.vfs.rename(call.ctx, rename).await.map(|_| file).map_err(|error| match status(error) {
        Status::RETRY => Status::IO_TIMEOUT,
        other => other,
    })
}

/// The target of a link as clients spell it.
async fn target(call: &Call<'_>, file: FileId) -> SmbResult<String> {
    let target = call.vfs.readlink(call.ctx, ReadLink { file }).await.map_err(status)?.target;
    let component = |bytes: &[u8]| match bytes {
        b"" | b"." | b".." => String::from_utf8(bytes.to_vec()).ok(),
        _ => Some(names::spelled(&Name::new(bytes.to_vec()).ok()?)),
    };
    let components: Option<Vec<String>> = target.split(|byte| *byte == b'/').map(component).collect();
    Ok(components.ok_or(Status::IO_REPARSE_DATA_INVALID)?.join("\\"))
}

/// A target with a drive letter or an NT prefix has forbidden characters, and means nothing to other protocols.
fn stored_target(spelled: &str) -> SmbResult<Vec<u8>> {
    let component = |text: &str| match text {
        "" | "." | ".." => Ok(text.as_bytes().to_vec()),
        _ => names::stored(text).map(|name| name.as_bytes().to_vec()).map_err(|_| Status::NOT_SUPPORTED),
    };
    let target = spelled.split(['\\', '/']).map(component).collect::<SmbResult<Vec<_>>>()?.join(&b'/');
    if (1..=SYMLINK_BYTES_MAX).contains(&target.len()) {
        Ok(target)
    } else {
        Err(Status::IO_REPARSE_DATA_INVALID)
    }
}
