//! Extended attributes, and who may see and change them.

use super::{Answer, reader};
use crate::inodes::{Reader, Step};
use crate::keys;
use crate::permissions::allow_rights;
use crate::records::{Inode, Record, Xattr};
use bytes::Bytes;
use map::{MapError, OrderedMap};
use types::{Cred, FileId, FileKind, FsError, InodeId, Mode, XattrName, right};

/// The families of names that Linux knows (xattr(7)).
enum Family {
    User,
    Trusted,
    Security,
}

fn family(name: &XattrName) -> Step<Family> {
    let name = name.as_bytes();
    for (prefix, family) in
        [(&b"user."[..], Family::User), (b"trusted.", Family::Trusted), (b"security.", Family::Security)]
    {
        if let Some(rest) = name.strip_prefix(prefix) {
            return if rest.is_empty() { Err(FsError::Invalid.into()) } else { Ok(family) };
        }
    }
    Err(FsError::NotSupported.into())
}

/// Fails unless `cred` may set or remove `name`.
pub(crate) fn allow_change(cred: &Cred, inode: &Inode, name: &XattrName) -> Step<()> {
    crate::permissions::refuse_flags(inode, types::Flags::PROTECTING)?;
    match family(name)? {
        Family::User if !matches!(inode.kind, FileKind::File | FileKind::Directory) => {
            Err(FsError::NotPermitted.into())
        }
        Family::User
            if inode.kind == FileKind::Directory
                && inode.mode != Mode(inode.mode.0 & !access::STICKY)
                && !access::owns(cred, inode.uid) =>
        {
            Err(FsError::NotPermitted.into())
        }
        Family::User => allow_rights(cred, inode, right::WRITE_XATTRS),
        Family::Trusted | Family::Security if cred.uid == 0 => Ok(()),
        Family::Trusted | Family::Security => Err(FsError::NotPermitted.into()),
    }
}

/// The value of an attribute.
///
/// # Errors
/// [`FsError::NoAttribute`], [`FsError::AccessDenied`], [`FsError::NotSupported`].
pub fn get(map: &dyn OrderedMap, cred: &Cred, file: FileId, name: &XattrName) -> Answer<Bytes> {
    let read = reader(map, file.fs);
    let inode = read.inode(file.ino)?;
    match family(name)? {
        Family::User if !matches!(inode.kind, FileKind::File | FileKind::Directory) => {
            return Err(FsError::NoAttribute.into());
        }
        Family::User => allow_rights(cred, &inode, right::READ_XATTRS)?,
        Family::Trusted if cred.uid != 0 => return Err(FsError::NoAttribute.into()),
        Family::Trusted | Family::Security => {}
    }
    let record: Option<Xattr> = if inode.xattrs == 0 { None } else { read.record(&keys::xattr(file, name))? };
    record.map(|record| record.value).ok_or_else(|| FsError::NoAttribute.into())
}

/// The names that `cred` may see, in order.
///
/// # Errors
/// [`FsError::Stale`].
pub fn list(map: &dyn OrderedMap, cred: &Cred, file: FileId) -> Answer<Vec<XattrName>> {
    let read = reader(map, file.fs);
    if read.inode(file.ino)?.xattrs == 0 {
        return Ok(Vec::new());
    }
    let mut names = names(&read, file.ino)?;
    names.retain(|name| cred.uid == 0 || !name.as_bytes().starts_with(b"trusted."));
    // An import's record describes this inode alone, so programs that copy attributes must not find it.
    names.retain(|name| name.as_bytes() != b"trusted.plexus.origin.1");
    Ok(names)
}

/// All names of an inode.
pub(crate) fn names(read: &Reader<'_>, ino: InodeId) -> Result<Vec<XattrName>, MapError> {
    let (from, to) = keys::xattrs(read.file(ino));
    let mut names = Vec::new();
    let mut outcome = Ok(());
    read.map.scan(&from, &to, &mut |key, value| {
        let name =
            keys::xattr_name(key).ok_or_else(|| MapError::Inconsistent("an attribute has no name".into()));
        outcome = Xattr::decode(value).and(name).map(|name| names.push(name));
        outcome.is_ok()
    })?;
    outcome.map(|()| names)
}

/// Whether a write of `cred` makes privileges of the file fall: setuid, setgid, capabilities.
///
/// # Errors
/// Those of the map.
pub fn has_privileges(map: &dyn OrderedMap, cred: &Cred, file: FileId, inode: &Inode) -> Answer<bool> {
    Ok(access::kill_privileges(cred, inode.kind, inode.mode, inode.gid, false) != inode.mode
        || (inode.xattrs > 0 && map.get(&keys::capability(file))?.is_some()))
}
