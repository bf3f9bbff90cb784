//! Computes the permissions of an inode after an edit of its ACL, or of its directory's.

use access::Object;
use std::sync::Arc;
use types::{Ace, Acl, AclChange, Attr, Cred, FileKind, Flags, Mode, Who, right};

/// What an inode's permissions consist of.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Permissions {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) kind: FileKind,
    pub(super) mode: Mode,
    pub(super) acl: Option<Arc<Acl>>,
}

impl Permissions {
    pub(super) fn of(attr: &Attr) -> Permissions {
        Permissions { uid: attr.uid, gid: attr.gid, kind: attr.kind, mode: attr.mode, acl: attr.acl.clone() }
    }

    pub(super) fn object(&self) -> Object<'_> {
        let Permissions { uid, gid, kind, mode, .. } = *self;
        Object { uid, gid, kind, mode, flags: Flags::default(), acl: self.acl.as_deref() }
    }

    pub(super) fn entries(&self) -> Vec<Ace> {
        access::entries(&self.object())
    }

    pub(super) fn is_protected(&self) -> bool {
        self.acl.as_ref().is_some_and(|acl| acl.control & Acl::PROTECTED != 0)
    }

    /// The permissions after `chown`, which takes setuid and setgid from a program.
    pub(super) fn owned_by(mut self, owner: Option<u32>) -> Permissions {
        let Some(uid) = owner else { return self };
        if let Some(acl) = &mut self.acl {
            Arc::make_mut(acl).foreign_owner = None;
        }
        if uid != self.uid {
            self.uid = uid;
            let mode = access::derived_mode(&self.object());
            self.mode = access::kill_privileges(&Cred::root(), self.kind, mode, self.gid, true);
        }
        self
    }

    /// The entries that `child` inherits from this directory, marked as inherited.
    pub(super) fn passed_to(&self, child: &Permissions) -> Vec<Ace> {
        let parent = Acl { entries: self.entries(), control: Acl::AUTO_INHERIT, ..Acl::default() };
        let inherited = access::inherit_acl(&parent, &child.object(), Mode(0o777));
        inherited.and_then(|change| change.acl).map(|acl| acl.entries.clone()).unwrap_or_default()
    }

    /// The permissions with the entries `list`. See [`admin::SetAcl::inherit`].
    pub(super) fn edited(
        &self,
        mut list: Vec<Ace>,
        inherit: Option<bool>,
        inheritable: Vec<Ace>,
    ) -> Permissions {
        match inherit {
            Some(true) => list.retain(|ace| ace.flags & Ace::INHERITED == 0),
            Some(false) => list.iter_mut().for_each(|ace| ace.flags &= !Ace::INHERITED),
            None => {}
        }
        self.complete_write_level(&mut list);
        self.keep_creators_access(&mut list);
        if inherit == Some(true) {
            list.extend(inheritable);
        }
        self.with_entries(list, inherit.map_or(self.is_protected(), |inherit| !inherit))
    }

    /// The permissions after inheriting from `parent` again.
    pub(super) fn inheriting(&self, parent: &Permissions, keeps_own: bool) -> Permissions {
        let mut list = self.entries();
        list.retain(|ace| keeps_own && ace.flags & Ace::INHERITED == 0);
        list.extend(parent.passed_to(self));
        self.with_entries(list, false)
    }

    /// Adds what clients need in order to use the level "write": they read attributes and permissions, and enter
    /// directories. The right to enter gets an entry that files do not inherit, since executing a file reads it.
    fn complete_write_level(&self, list: &mut Vec<Ace>) {
        const WRITE: u32 = admin::MODIFY_MASK & !admin::READ_MASK;
        for at in (0..list.len()).rev() {
            let ace = &mut list[at];
            let is_bare = ace.mask & (WRITE | right::READ_ACL) == WRITE;
            if !ace.allow || !is_bare || ace.flags & Ace::INHERITED != 0 {
                continue;
            }
            ace.mask |= right::READ_ATTRIBUTES | right::READ_ACL | right::SYNCHRONIZE;
            let is_passed_on = ace.flags & Ace::DIRECTORY_INHERIT != 0;
            let flags = if is_passed_on { ace.flags & !Ace::FILE_INHERIT } else { 0 };
            let enter = Ace { flags, mask: right::EXECUTE | right::SYNCHRONIZE, ..ace.clone() };
            if self.kind == FileKind::Directory
                && (is_passed_on || ace.is_effective())
                && !list.contains(&enter)
            {
                list.insert(at + 1, enter);
            }
        }
    }

    /// Applies the rule for edits through SMB, where the owner's entry has the owner's id.
    fn keep_creators_access(&self, list: &mut Vec<Ace>) {
        let of_mode = |who| Ace::allow(who, right::ALL & !right::DELETE);
        if list.contains(&of_mode(Who::Owner)) && !self.entries().iter().any(Ace::is_inheritable) {
            list.insert(0, of_mode(Who::User(self.uid)));
            access::keep_creators_access(&Object { acl: None, ..self.object() }, list);
            list.remove(0);
        }
    }

    fn with_entries(&self, list: Vec<Ace>, is_protected: bool) -> Permissions {
        if list == self.entries() && is_protected == self.is_protected() {
            return self.clone();
        }
        let mut control = Acl::AUTO_INHERIT | if is_protected { Acl::PROTECTED } else { 0 };
        // The usual sets of rights include execution, which must not turn documents into programs.
        let allows_execution = list.iter().any(|ace| ace.allow && ace.mask & right::EXECUTE != 0);
        if self.kind != FileKind::Directory && self.mode.0 & 0o111 == 0 && allows_execution {
            control |= Acl::NO_EXECUTE_BITS;
        }
        self.with(access::set_entries(&self.object(), list, control))
    }

    pub(super) fn with(&self, change: Option<AclChange>) -> Permissions {
        change
            .map_or_else(|| self.clone(), |AclChange { acl, mode }| Permissions { acl, mode, ..self.clone() })
    }
}
