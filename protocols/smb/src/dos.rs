//! DOS attributes (MS-FSCC 2.6), which are stored in the inode's flags.

use smb_wire::flags::attribute;
use smb_wire::{SmbResult, Status};
use types::{Attr, Cred, FileKind, FlagChange, Flags, Mode, Name, SetAttr};

const OWNER_WRITE: u16 = 0o200;
/// The attributes that clients set directly and that have the values of their flags.
const PLAIN: Flags = Flags::READ_ONLY
    .union(Flags::HIDDEN)
    .union(Flags::SYSTEM)
    .union(Flags::TEMPORARY)
    .union(Flags::OFFLINE)
    .union(Flags::NOT_INDEXED);

fn lacks_owner_write(attr: &Attr) -> bool {
    attr.kind == FileKind::File
        && attr.mode.0 & OWNER_WRITE == 0
        && attr.acl.as_ref().is_none_or(|acl| acl.masked)
}

/// Whether this is a file with the read-only attribute. A mode without the owner's write bit shows as that too.
pub(crate) fn is_read_only(attr: &Attr) -> bool {
    lacks_owner_write(attr) || (attr.kind == FileKind::File && attr.flags.has(Flags::READ_ONLY))
}

/// Names that start with a dot are hidden.
pub(crate) fn attributes(attr: &Attr, name: Option<&Name>) -> u32 {
    let mut attributes = attr.flags.0 & PLAIN.union(Flags::SPARSE).0;
    if attr.kind == FileKind::Directory {
        attributes |= attribute::DIRECTORY | attr.flags.0 & Flags::ARCHIVE.0;
    } else if !attr.flags.has(Flags::BACKED_UP) {
        attributes |= attribute::ARCHIVE;
    }
    if attr.kind == FileKind::Symlink {
        attributes |= attribute::REPARSE_POINT;
    }
    if is_read_only(attr) {
        attributes |= attribute::READONLY;
    }
    if name.is_some_and(|name| name.as_bytes().starts_with(b".")) {
        attributes |= attribute::HIDDEN;
    }
    if attributes == 0 { attribute::NORMAL } else { attributes }
}

/// The change that stores these DOS attributes.
pub fn flags(kind: FileKind, attributes: u32) -> FlagChange {
    let is_archive = attributes & attribute::ARCHIVE != 0;
    let archive = match kind {
        FileKind::Directory => FlagChange::of(Flags::ARCHIVE, is_archive),
        _ => FlagChange::of(Flags::BACKED_UP, !is_archive),
    };
    FlagChange { mask: PLAIN.union(archive.mask), values: Flags(attributes & PLAIN.0).union(archive.values) }
}

/// The flags of a new inode. A new file always has the archive attribute.
pub(crate) fn first_flags(kind: FileKind, attributes: u32) -> Option<FlagChange> {
    let archive = if kind == FileKind::Directory { 0 } else { attribute::ARCHIVE };
    Some(flags(kind, attributes | archive)).filter(|change| change.values.0 != 0)
}

/// The change that gives the inode these attributes.
///
/// POSIX users cannot see the read-only flag, so the owner's write bit follows it where that loses nothing.
pub(crate) fn change(cred: &Cred, attr: &Attr, attributes: u32) -> SetAttr {
    let mut change = flags(attr.kind, attributes);
    let mode = if !change.values.has(Flags::READ_ONLY) {
        lacks_owner_write(attr).then_some(Mode(attr.mode.0 | OWNER_WRITE))
    } else if is_read_only(attr) {
        change.mask = change.mask.without(Flags::READ_ONLY);
        None
    } else {
        let is_plain =
            attr.kind == FileKind::File && attr.acl.is_none() && attr.mode.0 & 0o222 == OWNER_WRITE;
        (is_plain && access::owns(cred, attr.uid)).then_some(Mode(attr.mode.0 & !OWNER_WRITE))
    };
    let flags = Some(change).filter(|change| change.apply(attr.flags) != attr.flags);
    SetAttr { mode, flags, ..SetAttr::default() }
}

/// The nearest change that needs no flags, for cluster version 1: only the read-only attribute is kept, in the mode.
pub(crate) fn without_flags(attr: &Attr, set: SetAttr) -> SetAttr {
    let protects = set.flags.is_some_and(|change| change.apply(attr.flags).has(Flags::READ_ONLY));
    let mode = (protects && attr.kind == FileKind::File).then_some(Mode(attr.mode.0 & !0o222));
    SetAttr { mode: mode.or(set.mode), flags: None, ..set }
}

/// A hidden or system file is overwritten only by a request that keeps those attributes (MS-FSA 2.1.5.1.2).
pub(crate) fn check_overwrite(attr: &Attr, attributes: u32) -> SmbResult<()> {
    let lost = attr.flags.0 & Flags::HIDDEN.union(Flags::SYSTEM).0 & !attributes;
    if lost == 0 { Ok(()) } else { Err(Status::ACCESS_DENIED) }
}
