//! Attributes and rights of an inode, in SMB's terms.

use crate::call::Call;
pub(crate) use crate::dos::is_read_only;
use crate::status::status;
use ::access::{Object, may_delete, sticky_allows};
use smb_wire::SmbResult;
use smb_wire::file_info::FileInfo;
use smb_wire::flags::{access, attribute};
use types::limits::BLOCK_BYTES;
use types::{Attr, FileId, FileKind, Name};
use vfs::GetAttr;

/// The rights on a read-only share.
pub(crate) const READ_ONLY_ACCESS: u32 = access::FILE_READ | access::FILE_EXECUTE;

pub(crate) async fn getattr(call: &Call<'_>, file: FileId) -> SmbResult<Attr> {
    Ok(call.vfs.getattr(call.ctx, GetAttr { file }).await.map_err(status)?.attr)
}

/// Special files appear as empty files. `root` is that of the share.
pub(crate) fn file_info(attr: &Attr, root: FileId, name: Option<&Name>) -> FileInfo {
    let is_directory = attr.kind == FileKind::Directory;
    let attributes = crate::dos::attributes(attr, name);
    let size = if attr.kind == FileKind::File { attr.size } else { 0 };
    FileInfo {
        creation: attr.btime.into(),
        last_access: attr.atime.into(),
        last_write: attr.mtime.into(),
        change: attr.windows_ctime().into(),
        // Only a file that is reported as sparse may take less space than its size.
        allocation: if attributes & attribute::SPARSE == 0 { size } else { attr.used }
            .next_multiple_of(BLOCK_BYTES as u64)
            .min(i64::MAX as u64),
        end_of_file: size,
        attributes,
        links: if is_directory { 1 } else { attr.links },
        id: vfs::inode_number(attr.file, root),
    }
}

/// The most that the user can open an inode with; `parent` is `None` for the root of the share.
pub(crate) async fn maximal_access(call: &Call<'_>, attr: &Attr, parent: Option<FileId>) -> SmbResult<u32> {
    match parent {
        Some(parent) => maximal_access_in(call, attr, Some(&getattr(call, parent).await?)),
        None => maximal_access_in(call, attr, None),
    }
}

/// Like [`maximal_access`], if the attributes of the parent have just been read.
pub(crate) fn maximal_access_in(call: &Call<'_>, attr: &Attr, parent: Option<&Attr>) -> SmbResult<u32> {
    let (cred, object) = (&call.ctx.cred, Object::from(attr));
    // Whoever can look a name up sees its attributes.
    let mut rights = crate::privileges::rights(cred, &object) | access::READ_ATTRIBUTES | access::SYNCHRONIZE;
    if object.unmasked_acl().is_none() {
        // Windows programs need no execute bit, and ask for all rights when they mean to write a file.
        if rights & access::READ_DATA != 0 {
            rights |= access::EXECUTE;
        }
        if rights & access::WRITE_DATA != 0 {
            rights |= access::DELETE_CHILD;
        }
    }
    if !matches!(attr.kind, FileKind::File | FileKind::Directory) {
        rights &= !(access::ANY_READ | access::ANY_WRITE | access::DELETE_CHILD);
    }
    if is_read_only(attr) {
        rights &= !(access::ANY_WRITE | access::DELETE_CHILD);
    }
    // The core decides again when the name is removed; this lets the client hear of a refusal at the open.
    rights &= !access::DELETE;
    if let Some(parent) = parent
        && may_delete(cred, &parent.into(), &object)
        && sticky_allows(cred, parent.mode, parent.uid, attr.uid)
    {
        rights |= access::DELETE;
    }
    let is_writable = attr.file.fs.is_live() && !call.tree.disk()?.share.read_only;
    Ok(if is_writable { rights } else { rights & READ_ONLY_ACCESS })
}
