//! A source's owner, mode and ACL in the form in which Plexus stores them.

use crate::{Error, Result};
use access::{Object, PosixAcl, PosixKind};
use std::sync::Arc;
use types::{Ace, Acl, AclChange, FileKind, Flags, Mode, Sacl, Who};

/// The tag, id and `rwx` bits of an entry of a POSIX ACL. Linux and the NFSACL protocol have the same tags.
pub type PosixEntry = (u8, u32, u16);

/// What decides on access to an inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Permissions {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: Mode,
    pub(crate) acl: Option<Arc<Acl>>,
    /// Whether the source has shown its audit entries. Otherwise the target keeps its own.
    pub shows_sacl: bool,
}

impl Permissions {
    /// Without an ACL. The file type in `mode` is ignored.
    #[must_use]
    pub fn plain(uid: u32, gid: u32, mode: u32) -> Permissions {
        Permissions { uid, gid, mode: Mode((mode & 0o7777) as u16), acl: None, shows_sacl: false }
    }

    pub(crate) fn object(&self, kind: FileKind) -> Object<'_> {
        Object {
            uid: self.uid,
            gid: self.gid,
            mode: self.mode,
            kind,
            flags: Flags(0),
            acl: self.acl.as_deref(),
        }
    }

    /// After a change of the ACL.
    #[must_use]
    pub fn with(mut self, kind: FileKind, change: Option<AclChange>) -> Permissions {
        if let Some(change) = change {
            self.acl = change.acl;
            self.mode = Mode((self.mode.0 & !0o777) | (change.mode.0 & 0o777));
            self.mode = access::derived_mode(&self.object(kind));
        }
        self
    }

    /// With one of the two POSIX ACLs, if it has entries.
    ///
    /// # Errors
    /// A tag is unknown.
    pub fn with_posix(self, kind: FileKind, which: PosixKind, entries: &[PosixEntry]) -> Result<Permissions> {
        if entries.is_empty() {
            return Ok(self);
        }
        let mut acl = PosixAcl::default();
        for &(tag, id, bits) in entries {
            let place = match tag {
                0x01 => &mut acl.owner,
                0x02 => acl.users.entry(id).or_default(),
                0x04 => &mut acl.group,
                0x08 => acl.groups.entry(id).or_default(),
                0x10 => acl.mask.insert(0),
                0x20 => &mut acl.other,
                _ => return Err(Error::refused("its POSIX ACL is malformed")),
            };
            *place = bits & 7;
        }
        // NFSACL adds a mask to a plain mode.
        if acl.users.is_empty() && acl.groups.is_empty() && acl.mask == Some(acl.group) {
            acl.mask = None;
        }
        let change = access::set_posix_acl(&self.object(kind), which, Some(&acl));
        Ok(self.with(kind, change))
    }

    /// With an NFSv4 ACL, unless that only restates the mode.
    #[must_use]
    pub fn with_entries(self, kind: FileKind, entries: Vec<Ace>) -> Permissions {
        if entries.is_empty() {
            return self;
        }
        let is_of_mode = |ace: &Ace| {
            let denies_removal = !ace.allow && ace.mask & types::right::DELETE != 0;
            ace.flags == 0
                && !denies_removal
                && matches!(ace.who, Who::Owner | Who::OwningGroup | Who::Everyone)
        };
        let is_plain = entries.iter().all(is_of_mode);
        let new = self.clone().with(kind, access::set_entries(&self.object(kind), entries, 0));
        if is_plain && new.mode == self.mode { self } else { new }
    }

    /// The ACL that an inode should have in place of `old`.
    pub(crate) fn acl_after(&self, old: Option<&Acl>) -> Option<Arc<Acl>> {
        let audited = if self.shows_sacl { self.acl.as_deref() } else { old };
        access::with_sacl(self.acl.as_deref(), audited.and_then(Acl::sacl))
    }

    /// The change that gives it that ACL. Only an empty system ACL removes the inode's.
    pub(crate) fn acl_change(&self, old: Option<&Acl>) -> AclChange {
        let (mut acl, has_sacl) = (self.acl.clone(), |acl: Option<&Acl>| acl.and_then(Acl::sacl).is_some());
        if self.shows_sacl && has_sacl(old) && !has_sacl(acl.as_deref()) {
            let acl = acl.get_or_insert_with(|| Arc::new(Acl { masked: true, ..Acl::default() }));
            Arc::make_mut(acl).set_sacl(Some(&Sacl::default()));
        }
        AclChange { acl, mode: self.mode }
    }

    pub(crate) fn checked(self) -> Result<Permissions> {
        if self.uid == u32::MAX || self.gid == u32::MAX {
            return Err(Error::refused("4294967295 is not a user or group id"));
        }
        if self.acl.as_ref().is_some_and(|acl| !acl.fits() || !acl.is_valid()) {
            return Err(Error::refused("its ACL is too large or malformed"));
        }
        Ok(self)
    }
}
