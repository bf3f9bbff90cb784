//! Access control lists. The `access` crate interprets them (`docs/internals/permissions.md`).

use crate::limits::ACL_BYTES_MAX;
use crate::{Mode, Sacl, Sid};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The bits of an access mask, which NFSv4 (RFC 8881 6.2.1.3) and Windows (MS-DTYP 2.4.3) share.
pub mod right {
    /// Read a file, or list a directory.
    pub const READ_DATA: u32 = 0x1;
    /// Write a file, or add a file to a directory.
    pub const WRITE_DATA: u32 = 0x2;
    /// Append to a file, or add a subdirectory.
    pub const APPEND_DATA: u32 = 0x4;
    /// Read extended attributes.
    pub const READ_XATTRS: u32 = 0x8;
    /// Write extended attributes.
    pub const WRITE_XATTRS: u32 = 0x10;
    /// Execute a file, or search a directory.
    pub const EXECUTE: u32 = 0x20;
    /// Remove entries of a directory.
    pub const DELETE_CHILD: u32 = 0x40;
    /// Read times and DOS attributes.
    pub const READ_ATTRIBUTES: u32 = 0x80;
    /// Set times and DOS attributes.
    pub const WRITE_ATTRIBUTES: u32 = 0x100;
    /// Remove the inode's name.
    pub const DELETE: u32 = 0x1_0000;
    /// Read the ACL.
    pub const READ_ACL: u32 = 0x2_0000;
    /// Set the ACL or the mode.
    pub const WRITE_ACL: u32 = 0x4_0000;
    /// Take ownership, or set the group.
    pub const WRITE_OWNER: u32 = 0x8_0000;
    /// Wait on a handle.
    pub const SYNCHRONIZE: u32 = 0x10_0000;
    /// All of the above.
    pub const ALL: u32 = 0x1f_01ff;
}

/// The principal that an entry applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Who {
    /// The inode's owner (`OWNER@`; when inherited, CREATOR OWNER).
    Owner,
    /// Members of the inode's group (`GROUP@`; when inherited, CREATOR GROUP).
    OwningGroup,
    /// Every caller, the owner included.
    Everyone,
    /// A user.
    User(u32),
    /// Members of a group.
    Group(u32),
    /// A well-known SID, or one that maps to no user or group.
    Sid(Sid),
}

/// An access control entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Ace {
    /// Whether it allows or denies.
    pub allow: bool,
    /// Inheritance flags.
    pub flags: u8,
    /// Its [rights](right).
    pub mask: u32,
    /// The principal.
    pub who: Who,
}

impl Ace {
    /// New files inherit it.
    pub const FILE_INHERIT: u8 = 0x1;
    /// New directories inherit it.
    pub const DIRECTORY_INHERIT: u8 = 0x2;
    /// It is inherited one level only.
    pub const NO_PROPAGATE: u8 = 0x4;
    /// It does not apply to the inode that has it.
    pub const INHERIT_ONLY: u8 = 0x8;
    /// It was inherited.
    pub const INHERITED: u8 = 0x10;
    /// All flags that clients see.
    pub const FLAGS: u8 = 0x1f;
    /// The flags of an entry that holds a part of the [`Sacl`].
    pub const OF_SACL: u8 = 0x20 | Ace::INHERIT_ONLY;
    /// The flags of the entry that chmod keeps for the bits of others.
    pub const OF_MODE: u8 = 0x40;

    /// An allow entry without flags.
    #[must_use]
    pub fn allow(who: Who, mask: u32) -> Ace {
        Ace { allow: true, flags: 0, mask, who }
    }

    /// A deny entry without flags.
    #[must_use]
    pub fn deny(who: Who, mask: u32) -> Ace {
        Ace { allow: false, flags: 0, mask, who }
    }

    /// Whether it applies to the inode that has it.
    #[must_use]
    pub fn is_effective(&self) -> bool {
        self.flags & Ace::INHERIT_ONLY == 0
    }

    /// Whether new files or directories inherit it.
    #[must_use]
    pub fn is_inheritable(&self) -> bool {
        self.flags & (Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT) != 0
    }

    /// An upper bound of its encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        if let Who::Sid(sid) = &self.who { 16 + 5 * sid.parts.len() } else { 13 }
    }
}

/// An access control list.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Acl {
    /// The entries, in the order of evaluation.
    pub entries: Vec<Ace>,
    /// The mode governs, as with a POSIX ACL: the owner and others get exactly their bits, and the group bits
    /// limit what the entries give. Otherwise the entries alone decide, and the mode is derived from them.
    pub masked: bool,
    /// The owner, mask and other bits of a POSIX default ACL, whose named entries are the inheritable ones.
    pub default_mode: Option<Mode>,
    /// Control flags.
    pub control: u8,
    /// An owner that a Windows client set and that maps to no user. It is only shown.
    pub foreign_owner: Option<Sid>,
    /// The same for the group.
    pub foreign_group: Option<Sid>,
}

impl Acl {
    /// Clients propagate changes of the parent's ACL to this one, and mark the inherited entries.
    pub const AUTO_INHERIT: u8 = 0x1;
    /// Clients do not propagate the parent's ACL to this one.
    pub const PROTECTED: u8 = 0x2;
    /// It was not set explicitly.
    pub const DEFAULTED: u8 = 0x4;
    /// It was set as a NULL DACL, and has one entry that allows everything.
    pub const NULL: u8 = 0x8;
    /// The derived mode has no execute bits, because the file's creator asked for none.
    pub const NO_EXECUTE_BITS: u8 = 0x10;

    /// The entries that apply to the inode itself.
    pub fn effective(&self) -> impl Iterator<Item = &Ace> + Clone {
        self.entries.iter().filter(|ace| ace.is_effective())
    }

    /// The entries that new inodes inherit.
    pub fn inheritable(&self) -> impl Iterator<Item = &Ace> + Clone {
        self.entries.iter().filter(|ace| ace.is_inheritable())
    }

    /// An upper bound of the encoded size of its entries.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(Ace::bytes).sum()
    }

    /// Whether it is small enough to be stored.
    #[must_use]
    pub fn fits(&self) -> bool {
        let bytes_of =
            |flags: u8| self.entries.iter().filter(|ace| ace.flags == flags).map(Ace::bytes).sum::<usize>();
        let sacl = bytes_of(Ace::OF_SACL);
        sacl <= Sacl::BYTES_MAX && self.bytes() - sacl - bytes_of(Ace::OF_MODE) <= ACL_BYTES_MAX
    }

    /// Whether it has flags that need cluster version 7.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.control >= Acl::NO_EXECUTE_BITS || self.entries.iter().any(|ace| ace.flags > Ace::FLAGS)
    }

    /// Whether all flags are known and all SIDs well-formed.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_valid = |ace: &Ace| {
            matches!(ace.flags, 0..=Ace::FLAGS | Ace::OF_SACL | Ace::OF_MODE)
                && !matches!(&ace.who, Who::Sid(sid) if !sid.is_valid())
        };
        self.entries.iter().all(is_valid)
            && self.entries.iter().filter(|ace| ace.flags == Ace::OF_MODE).count() <= 1
            && self.control <= 0x1f
            && self.default_mode.is_none_or(|mode| mode.0 <= 0o777)
            && self.foreign_owner.iter().chain(&self.foreign_group).all(Sid::is_valid)
    }
}

/// A new ACL together with the permission bits that belong to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AclChange {
    /// The ACL; `None` leaves only the mode.
    pub acl: Option<Arc<Acl>>,
    /// The nine permission bits. Ignored unless the ACL is masked or absent.
    pub mode: Mode,
}
