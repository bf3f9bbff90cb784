//! What an inode says of itself.

use crate::{Acl, AclChange, FileId, FlagChange, Flags, Time};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::sync::Arc;

/// What an inode is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A FIFO.
    Fifo,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl FileKind {
    /// Whether an inode of this kind has device numbers.
    #[must_use]
    pub fn is_device(self) -> bool {
        matches!(self, FileKind::CharDevice | FileKind::BlockDevice)
    }
}

/// Permission bits with setuid (0o4000), setgid (0o2000) and sticky (0o1000): 12 bits, no file type.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Mode(pub u16);

/// Numbers of a device node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Device {
    /// The major number.
    pub major: u32,
    /// The minor number.
    pub minor: u32,
}

/// All attributes of an inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Attr {
    /// Which inode.
    pub file: FileId,
    /// What it is.
    pub kind: FileKind,
    /// Permission bits.
    pub mode: Mode,
    /// Number of names; of a directory 2 plus its subdirectories.
    pub links: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The numbers of a device node; zero for other inodes.
    pub device: Device,
    /// Bytes; of a symlink the length of its target, of a directory the number of its entries.
    pub size: u64,
    /// Bytes that the file occupies, holes not counted, before protection.
    pub used: u64,
    /// Last read.
    pub atime: Time,
    /// Last change of the content.
    pub mtime: Time,
    /// Last change of anything.
    pub ctime: Time,
    /// The change time that an SMB client has set, in units of 100 ns since 1601. See [`Attr::windows_ctime`].
    #[serde(skip)]
    pub windows_ctime_ticks: Option<NonZeroU64>,
    /// Creation.
    pub btime: Time,
    /// Grows with every change of content, attributes or (of a directory) entries ([`Time::next_change`]).
    pub change: u64,
    /// What `change` was when the content of a regular file changed last: two contents of a file never have the same.
    pub content: u64,
    /// DOS attributes and `chattr` flags.
    pub flags: Flags,
    /// The project, inherited from the directory; 0 is none.
    pub project: u32,
    /// The ACL, if there is more than the mode.
    pub acl: Option<Arc<Acl>>,
}

/// A time to set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SetTime {
    /// The server's present.
    Now,
    /// A given time.
    At(Time),
}

/// Attributes to change; `None` leaves one as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SetAttr {
    /// New permission bits.
    pub mode: Option<Mode>,
    /// New owner.
    pub uid: Option<u32>,
    /// New group.
    pub gid: Option<u32>,
    /// New size in bytes: cuts or extends by a hole.
    pub size: Option<u64>,
    /// New time of the last read.
    pub atime: Option<SetTime>,
    /// New time of the last change of content.
    pub mtime: Option<SetTime>,
    /// New creation time.
    pub btime: Option<Time>,
    /// New change time for SMB clients. Only in a setattr without `if_ctime`: no other request can encode it.
    #[serde(skip)]
    pub windows_ctime: Option<Time>,
    /// Flags to set and clear.
    pub flags: Option<FlagChange>,
    /// New project; for the superuser only.
    pub project: Option<u32>,
    /// New ACL, applied after the mode. In a create it replaces the inherited one.
    pub acl: Option<AclChange>,
    /// Only in a create: the mode to use instead where the directory has inheritable entries (RFC 8275).
    pub mode_before_umask: Option<Mode>,
}

impl SetAttr {
    /// The ACL that it sets, if that is more than a mode.
    #[must_use]
    pub fn new_acl(&self) -> Option<&Acl> {
        self.acl.as_ref()?.acl.as_deref()
    }

    /// Whether it has fields that cannot be logged before [`crate::Feature::ParentLinks`].
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.flags.is_some()
            || self.windows_ctime.is_some()
            || self.project.is_some()
            || self.acl.is_some()
            || self.mode_before_umask.is_some()
    }

    /// Whether it gives an owner, a group or a mode, and nothing else.
    #[must_use]
    pub fn is_of_rights(&self) -> bool {
        let &SetAttr { mode, uid, gid, .. } = self;
        let rights = SetAttr { mode, uid, gid, ..SetAttr::default() };
        *self == rights && rights != SetAttr::default()
    }
}
