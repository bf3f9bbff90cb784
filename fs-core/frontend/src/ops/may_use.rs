//! Permission checks for access to a file's data.

use crate::Frontend;
use crate::metadata_read::answer;
use namespace::queries::inode;
use namespace::records::Inode;
use types::{AccessMask, FileId, FileKind, FsError};
use vfs::{Ctx, OpenAccess, OpenId};

/// Only regular files have data.
pub(crate) fn must_be_file(kind: FileKind) -> Result<(), FsError> {
    match kind {
        FileKind::File => Ok(()),
        FileKind::Directory => Err(FsError::IsDirectory),
        FileKind::Symlink => Err(FsError::IsSymlink),
        _ => Err(FsError::WrongKind),
    }
}

/// Checks that the caller may access the file's data in this way: through its open, or else by its
/// permissions if no open denies the access.
pub(crate) async fn may_use(
    fe: &Frontend,
    ctx: &Ctx,
    file: FileId,
    open: Option<OpenId>,
    access: OpenAccess,
) -> Result<(), FsError> {
    if access.read {
        fe.recycle_bins().note_read(file);
    }
    if access.write {
        super::stream::check_write(fe, ctx, file, open).await?;
    }
    // An open file exists, so the inode need not be read.
    if let Some(open) = open
        && allows(fe, open, file, access)
    {
        return Ok(());
    }
    may_use_inode(fe, ctx, (file, &fe.inode(file).await?), open, access)
}

fn allows(fe: &Frontend, open: OpenId, file: FileId, access: OpenAccess) -> bool {
    fe.opens
        .of(open, file)
        .is_ok_and(|opened| (opened.access.read || !access.read) && (opened.access.write || !access.write))
}

/// Like [`may_use`], for an inode that has already been read.
pub(crate) fn may_use_inode(
    fe: &Frontend,
    ctx: &Ctx,
    (file, inode): (FileId, &Inode),
    open: Option<OpenId>,
    access: OpenAccess,
) -> Result<(), FsError> {
    must_be_file(inode.kind)?;
    if let Some(open) = open {
        return if allows(fe, open, file, access) { Ok(()) } else { Err(FsError::BadOpen) };
    }
    answer(inode::require(&ctx.cred, inode, rights(access)))?;
    // A replayed write was acknowledged under the share modes of its time.
    if ctx.restores {
        return Ok(());
    }
    fe.reclaim().clients.may_use(ctx.client)?;
    if fe.locks.denies(file, access) { Err(FsError::ShareConflict) } else { Ok(()) }
}

/// The rights that this access needs.
pub(crate) fn rights(access: OpenAccess) -> AccessMask {
    let mut mask = AccessMask::default();
    if access.read {
        mask = mask.union(AccessMask::READ);
    }
    if access.write {
        mask = mask.union(AccessMask::WRITE);
    }
    mask
}
