//! Attributes and rights of an inode, in SMB's terms.

use crate::call::Call;
use crate::status::status;
use smb_wire::SmbResult;
use smb_wire::file_info::FileInfo;
use smb_wire::flags::{access, attribute};
use types::limits::BLOCK_BYTES;
use types::{AccessMask, Attr, FileId, FileKind, Mode, Name};
use vfs::{Access, GetAttr, Vfs};

const OWNER_WRITE: u16 = 0o200;
const ALL_WRITE: u16 = 0o222;
const STICKY: u16 = 0o1000;
/// The rights on a read-only share.
pub(crate) const READ_ONLY_ACCESS: u32 = access::FILE_READ | access::FILE_EXECUTE;

pub(crate) async fn getattr<V: Vfs>(call: &Call<'_, V>, file: FileId) -> SmbResult<Attr> {
    Ok(call.vfs.getattr(call.ctx, GetAttr { file }).await.map_err(status)?.attr)
}

/// The read-only attribute is the absence of the owner's write bit.
pub(crate) fn is_read_only(attr: &Attr) -> bool {
    attr.kind == FileKind::File && attr.mode.0 & OWNER_WRITE == 0
}

pub(crate) fn with_read_only(mode: Mode, read_only: bool) -> Mode {
    Mode(if read_only { mode.0 & !ALL_WRITE } else { mode.0 | OWNER_WRITE })
}

/// Special files appear as empty files. Names that start with a dot are hidden.
pub(crate) fn file_info(attr: &Attr, name: Option<&Name>) -> FileInfo {
    let is_directory = attr.kind == FileKind::Directory;
    let mut attributes = if is_directory { attribute::DIRECTORY } else { attribute::ARCHIVE };
    if is_read_only(attr) {
        attributes |= attribute::READONLY;
    }
    if name.is_some_and(|name| name.as_bytes().starts_with(b".")) {
        attributes |= attribute::HIDDEN;
    }
    if attr.kind == FileKind::Symlink {
        attributes |= attribute::REPARSE_POINT;
    }
    attributes |= attr.flags.0 & attribute::SPARSE;
    let size = if attr.kind == FileKind::File { attr.size } else { 0 };
    FileInfo {
        creation: attr.btime.into(),
        last_access: attr.atime.into(),
        last_write: attr.mtime.into(),
        change: attr.ctime.into(),
        // Only a file that is reported as sparse may take less space than its size.
        allocation: if attributes & attribute::SPARSE == 0 { size } else { attr.used }
            .next_multiple_of(BLOCK_BYTES as u64)
            .min(i64::MAX as u64),
        end_of_file: size,
        attributes,
        links: if is_directory { 1 } else { attr.links },
        id: attr.file.ino.0,
    }
}

/// The most that the user can open an inode with; `parent` is `None` for the root of the share.
pub(crate) async fn maximal_access<V: Vfs>(
    call: &Call<'_, V>,
    attr: &Attr,
    parent: Option<FileId>,
) -> SmbResult<u32> {
    let ask =
        async |file| call.vfs.access(call.ctx, Access { file, mask: AccessMask::ALL }).await.map_err(status);
    let granted = ask(attr.file).await?.granted;
    let has_data = matches!(attr.kind, FileKind::File | FileKind::Directory);
    let mut rights = access::FILE_ALL;
    if !has_data || !granted.contains(AccessMask::READ) {
        rights &= !access::READ_DATA;
        if !has_data || !granted.contains(AccessMask::EXECUTE) {
            rights &= !access::EXECUTE;
        }
    }
    if !has_data || !granted.contains(AccessMask::WRITE) || is_read_only(attr) {
        rights &= !(access::ANY_WRITE | access::DELETE_CHILD);
    }
    // The core decides again when the name is removed; this lets the client hear of a refusal at the open.
    let may_delete = match parent {
        Some(parent) => {
            let parent = ask(parent).await?;
            let is_owner = [0, attr.uid, parent.attr.uid].contains(&call.ctx.cred.uid);
            parent.granted.contains(AccessMask::WRITE) && (parent.attr.mode.0 & STICKY == 0 || is_owner)
        }
        None => false,
    };
    if !may_delete {
        rights &= !access::DELETE;
    }
    Ok(if call.tree.disk()?.share.read_only { rights & READ_ONLY_ACCESS } else { rights })
}
