//! The records of quotas (`docs/formats/quotas.md`).

use crate::records::{Inode, Record};
use serde::{Deserialize, Serialize};
use types::{Cookie, InodeId, Slot};

/// That a filesystem is metered. There is a copy for every 4,096 slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct State {
    /// It has or had directory quotas, so links and renames keep projects.
    pub projects: bool,
    /// All projects are being checked after a restore, so each directory that moves is checked in depth.
    pub verifying: bool,
}

/// The inodes of a slot that its usage includes. Without the record it includes none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Counted {
    /// Those up to this sequence.
    pub through: u64,
}

impl Counted {
    /// All, also future ones.
    pub const ALL: Counted = Counted { through: u64::MAX };
}

/// Logical bytes, and inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Amount {
    /// The sum of [`Inode::used`].
    pub bytes: u64,
    /// Inodes of all kinds, without named streams.
    pub files: u64,
}

impl Amount {
    /// The sum.
    #[must_use]
    pub fn plus(self, other: Amount) -> Amount {
        Amount {
            bytes: self.bytes.saturating_add(other.bytes),
            files: self.files.saturating_add(other.files),
        }
    }

    /// The difference, or zero.
    #[must_use]
    pub fn minus(self, other: Amount) -> Amount {
        Amount {
            bytes: self.bytes.saturating_sub(other.bytes),
            files: self.files.saturating_sub(other.files),
        }
    }

    /// Bytes, then files.
    #[must_use]
    pub fn both(self) -> [u64; 2] {
        [self.bytes, self.files]
    }
}

/// One of the three parties that each inode is charged to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Owner {
    /// By uid.
    User(u32),
    /// By gid.
    Group(u32),
    /// By project. Project 0 has no usage record.
    Project(u32),
}

/// All three.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Owners {
    /// The user.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The project; 0 is none.
    pub project: u32,
}

impl Owners {
    /// Those in an inode.
    #[must_use]
    pub fn of(inode: &Inode) -> Owners {
        Owners { uid: inode.uid, gid: inode.gid, project: inode.extension.project }
    }

    /// Those that have usage records.
    pub fn each(self) -> impl Iterator<Item = Owner> {
        let project = (self.project != 0).then_some(Owner::Project(self.project));
        [Owner::User(self.uid), Owner::Group(self.gid)].into_iter().chain(project)
    }
}

/// An owner's usage in one slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// How much.
    pub amount: Amount,
    /// Grows with every change, so that the server can order replies and reads.
    pub serial: u64,
}

/// How the hidden file of a named stream is charged: to the owners of the stream's file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamCharge {
    /// To whom.
    pub owners: Owners,
    /// The hidden file's [`Inode::used`].
    pub bytes: u64,
}

/// What a quota limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Target {
    /// The whole filesystem.
    Filesystem,
    /// A directory other than the root, and all below it.
    Directory(InodeId),
    /// The files of a uid.
    User(u32),
    /// The files of a gid.
    Group(u32),
    /// All filesystems of a tenant; see [`Target::tenant`].
    Tenant(u64),
}

impl Target {
    /// The quota that applies to each user without one, except root. No user has this id.
    pub const DEFAULT_USER: Target = Target::User(u32::MAX);

    /// The tenant of this name.
    #[must_use]
    pub fn tenant(name: &str) -> Target {
        Target::Tenant(siphasher::sip::SipHasher24::new_with_key(&[0; 16]).hash(name.as_bytes()))
    }

    /// The slot of its quota's record.
    #[must_use]
    pub fn slot(self) -> Slot {
        if let Target::Directory(dir) = self { dir.slot() } else { Slot(0) }
    }
}

/// The limits on bytes, or on files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Limit {
    /// Usage cannot grow beyond this.
    pub hard: Option<u64>,
    /// Usage cannot grow once it has been above this for the grace time.
    pub soft: Option<u64>,
}

/// The limits of a quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Limits {
    /// On bytes.
    pub bytes: Limit,
    /// On files.
    pub files: Limit,
    /// The grace time of both soft limits.
    pub grace_seconds: u64,
}

impl Limits {
    /// Bytes, then files.
    #[must_use]
    pub fn both(&self) -> [Limit; 2] {
        [self.bytes, self.files]
    }
}

/// A quota.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Its limits.
    pub limits: Limits,
    /// Since when the soft limits on bytes and on files are exceeded, in seconds since 1970.
    pub exceeded: [Option<i64>; 2],
    /// Of a directory: its project.
    pub project: u32,
    /// Of a directory: the project of its parent.
    pub outer: u32,
    /// Of a tenant: its name.
    pub name: String,
}

/// That entries of a directory may have another project than the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Relabel {
    /// Those up to this cookie are done.
    pub after: Cookie,
    /// Also visit the subdirectories whose project is right.
    pub deep: bool,
}

/// The last project given out. Projects are unique over all filesystems, since a clone inherits its inodes'.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Projects {
    /// Its number.
    pub last: u32,
}

impl Record for State {}
impl Record for Counted {}
impl Record for Usage {}
impl Record for StreamCharge {}
impl Record for Quota {}
impl Record for Relabel {}
impl Record for Projects {}
