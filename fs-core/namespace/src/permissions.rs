//! ACLs, flags, project and primary parent in commands.
//!
//! Inodes of format 1 have none of these, so commands of format 1 keep their effect on them.

use crate::inodes::{Step, Work};
use crate::records::{Extension, Inode};
use access::Object;
use std::sync::Arc;
use types::{Acl, AclChange, Cred, FileKind, Flags, FsError, InodeId, Mode, SetAttr, right};

impl Inode {
    /// The attributes that access depends on.
    #[must_use]
    pub fn object(&self) -> Object<'_> {
        let (Inode { uid, gid, mode, kind, .. }, Extension { flags, acl, .. }) = (self, &self.extension);
        Object { uid: *uid, gid: *gid, mode: *mode, kind: *kind, flags: *flags, acl: acl.as_deref() }
    }

    fn set_acl(&mut self, change: AclChange) {
        self.extension.acl = change.acl;
        self.mode = Mode(self.mode.0 & !0o777 | change.mode.0 & 0o777);
        self.mode = access::derived_mode(&self.object());
    }

    /// The inode has lost a name in `dir`. Whether it has another one there is unknown.
    pub(crate) fn leave(&mut self, dir: InodeId) {
        self.extension.parent.take_if(|parent| *parent == dir);
    }
}

/// Fails if the inode has one of `flags`.
pub(crate) fn refuse_flags(inode: &Inode, flags: Flags) -> Step<()> {
    if inode.extension.flags.has(flags) { Err(FsError::NotPermitted.into()) } else { Ok(()) }
}

/// Fails unless the caller has all of `rights`.
pub(crate) fn allow_rights(cred: &Cred, inode: &Inode, rights: u32) -> Step<()> {
    let bypassed = if access::may_bypass_traverse(cred, &inode.object()) { right::EXECUTE } else { 0 };
    let missing = rights & !bypassed & !access::rights(cred, &inode.object());
    if missing & (right::WRITE_DATA | right::APPEND_DATA | right::WRITE_XATTRS) != 0 {
        refuse_flags(inode, Flags::IMMUTABLE)?;
    }
    if missing == 0 { Ok(()) } else { Err(FsError::AccessDenied.into()) }
}

/// Whether an ACL that alone decides gives the caller a right that a mode reserves for the owner.
pub(crate) fn acl_gives(cred: &Cred, inode: &Inode, right: u32) -> bool {
    let object = inode.object();
    object.unmasked_acl().is_some() && access::rights(cred, &object) & right != 0
}

/// Whether the caller may set the mode and the ACL.
pub(crate) fn may_write_acl(cred: &Cred, inode: &Inode) -> bool {
    access::rights(cred, &inode.object()) & right::WRITE_ACL != 0
}

/// Whether the caller may set the ACL, flags and project in `set`.
pub(crate) fn check(cred: &Cred, inode: &Inode, set: &SetAttr) -> Step<()> {
    if inode.kind == FileKind::Symlink && set.acl.is_some() {
        return Err(FsError::NotSupported.into());
    }
    let acl = set.new_acl();
    if acl.is_some_and(|acl| !acl.is_valid())
        || set.flags.is_some_and(|change| change.mask.without(Flags::SETTABLE).0 != 0)
    {
        return Err(FsError::Invalid.into());
    }
    if acl.is_some_and(|acl| !acl.fits()) {
        return Err(FsError::AttributeTooLarge.into());
    }
    let old = inode.extension.flags;
    let changed = Flags(set.flags.map_or(0, |change| change.apply(old).0 ^ old.0));
    let needs_root =
        changed.has(Flags::PROTECTING) || set.project.is_some_and(|id| id != inode.extension.project);
    // As on Linux, the other flags may change together with those that protect the inode.
    let is_protected = old.has(Flags::PROTECTING) && changed.0 != 0 && !changed.has(Flags::PROTECTING);
    if (needs_root && cred.uid != 0) || is_protected || (set.acl.is_some() && !may_write_acl(cred, inode)) {
        return Err(FsError::NotPermitted.into());
    }
    if (set.flags.is_some() || set.project.is_some()) && !access::owns(cred, inode.uid) {
        // The sparse flag goes with the right to write data (MS-FSA 2.1.5.9.35).
        let or_data = if changed.without(Flags::SPARSE).0 == 0 { right::WRITE_DATA } else { 0 };
        if access::rights(cred, &inode.object()) & (right::WRITE_ATTRIBUTES | or_data) == 0 {
            return Err(FsError::AccessDenied.into());
        }
    }
    Ok(())
}

/// Follows a change of owner or group.
pub(crate) fn chown(inode: &mut Inode, set: &SetAttr) {
    let Some(acl) = &mut inode.extension.acl else { return };
    let Acl { foreign_owner, foreign_group, .. } = Arc::make_mut(acl);
    foreign_owner.take_if(|_| set.uid.is_some());
    foreign_group.take_if(|_| set.gid.is_some());
    inode.mode = access::derived_mode(&inode.object());
}

/// Sets the mode. The owner's write bit also clears the read-only attribute, which POSIX tools cannot see.
pub(crate) fn chmod(inode: &mut Inode, mode: Mode) {
    if let Some(change) = access::acl_after_chmod(&inode.object(), mode) {
        inode.extension.acl = change.acl;
    }
    if mode.0 & 0o200 != 0 && inode.kind == FileKind::File {
        inode.extension.flags = inode.extension.flags.without(Flags::READ_ONLY);
    }
    inode.mode = mode;
}

/// Sets the ACL, flags and project that [`check`] has allowed.
pub(crate) fn assign(cred: &Cred, inode: &mut Inode, set: &SetAttr) {
    if let Some(change) = &set.acl {
        let before = inode.mode;
        inode.set_acl(change.clone());
        if inode.mode != before {
            inode.mode = access::chmod(cred, inode.gid, inode.mode);
        }
    }
    let extension = &mut inode.extension;
    extension.flags = set.flags.map_or(extension.flags, |change| change.apply(extension.flags));
    extension.project = set.project.unwrap_or(extension.project);
}

impl Work<'_> {
    /// Gives a new inode the project and the inheritable entries of its directory.
    pub(crate) fn inherit_from(&self, dir: &Inode, inode: &mut Inode, mode_before_umask: Mode) {
        inode.extension.project = dir.extension.project;
        let Some(acl) = dir.extension.acl.as_deref() else { return };
        let inherit = if self.windows_rules { access::inherit_permissions } else { access::inherit_acl };
        if let Some(change) = inherit(acl, &inode.object(), mode_before_umask) {
            inode.set_acl(change);
        }
    }

    /// The inode has got a name in `dir`.
    pub(crate) fn enter(&self, inode: &mut Inode, dir: InodeId) {
        if self.keeps_parents && inode.kind != FileKind::Directory {
            inode.extension.parent.get_or_insert(dir);
        }
    }

    /// The caller may add an entry of this kind to `dir`.
    pub(crate) fn allow_adding(&self, dir: &Inode, kind: FileKind) -> Step<()> {
        let add = if kind == FileKind::Directory { right::APPEND_DATA } else { right::WRITE_DATA };
        allow_rights(&self.cred, dir, add | right::EXECUTE)
    }

    /// The caller may remove the entry of `inode` from `dir`.
    pub(crate) fn allow_removal(&self, dir: &Inode, inode: &Inode) -> Step<()> {
        refuse_flags(dir, Flags::PROTECTING)?;
        refuse_flags(inode, Flags::PROTECTING)?;
        if !access::may_delete(&self.cred, &dir.object(), &inode.object()) {
            return Err(FsError::AccessDenied.into());
        }
        let is_allowed = access::sticky_allows(&self.cred, dir.mode, dir.uid, inode.uid);
        if is_allowed { Ok(()) } else { Err(FsError::NotPermitted.into()) }
    }
}
