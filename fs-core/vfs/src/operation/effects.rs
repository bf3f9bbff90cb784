//! The effects of an operation on the state that clients may cache.

use crate::{CacheKey, ClientId, OpenId};
use locking::Need;
use types::{ByteRange, FileId, Leased, Name};

/// Which bytes of a file are about to be replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Overwrite {
    /// No bytes: the operation changes only attributes, directory entries or the content of another file.
    None,
    /// The bytes in this range.
    Of(ByteRange),
    /// The bytes past the end of the file, wherever the end is when the operation runs.
    AtEnd,
}

impl Overwrite {
    /// Everything from `offset` on.
    pub(crate) fn from_offset(offset: u64) -> Overwrite {
        Overwrite::Of(ByteRange { offset, end: u64::MAX })
    }

    /// Whether the two may overlap, so that their order matters.
    pub fn meets(self, other: Overwrite) -> bool {
        match (self, other) {
            (Overwrite::None, _) | (_, Overwrite::None) => false,
            (Overwrite::AtEnd, _) | (_, Overwrite::AtEnd) => true,
            (Overwrite::Of(one), Overwrite::Of(other)) => one.overlaps(&other),
        }
    }
}

/// An item that an operation changes.
pub enum Target {
    /// The attributes of this inode.
    File(FileId),
    /// The attributes of this directory.
    Directory(FileId),
    /// The inode that this name resolves to, and the attributes of the inode it resolved to before, if any.
    Entry(FileId, Name),
    /// The absence of this name (a negative entry).
    New(FileId, Name),
}

impl Target {
    /// The negative-entry lease key of the name, if the target is a directory entry.
    pub fn name(&self) -> Option<Leased> {
        match self {
            Target::Entry(dir, name) | Target::New(dir, name) => Some(Leased::missing(*dir, name)),
            Target::File(_) | Target::Directory(_) => None,
        }
    }
}

/// What an operation changes.
pub struct Effects {
    /// The items that it changes.
    pub targets: Vec<Target>,
    /// What it needs from clients that hold delegations of these files.
    pub need: Need,
    /// Which bytes of the file are replaced.
    pub replaces: Overwrite,
    /// The open that the change is made through. Its own SMB lease is not broken.
    pub through: Option<OpenId>,
    /// The SMB lease of a directory that the change does not break.
    pub parent_lease: Option<CacheKey>,
    /// Whether it changes the content of a file.
    pub is_content: bool,
    /// Whether it may also change the attributes of a directory whose ID it does not carry.
    pub moves: bool,
    /// The directory whose entries it changes, if it changes nothing on another shard, so that the directory's
    /// attributes can be read right afterwards.
    pub directory: Option<FileId>,
}

impl Effects {
    pub(crate) const NONE: Effects = Effects {
        targets: Vec::new(),
        need: Need::Change,
        replaces: Overwrite::None,
        through: None,
        parent_lease: None,
        is_content: false,
        moves: false,
        directory: None,
    };

    /// A change of attributes or directory entries.
    pub fn on(targets: impl Into<Vec<Target>>) -> Effects {
        Effects { targets: targets.into(), ..Effects::NONE }
    }

    pub(crate) fn on_content(file: FileId, through: Option<OpenId>, replaces: Overwrite) -> Effects {
        Effects { through, replaces, is_content: true, ..Effects::on([Target::File(file)]) }
    }

    pub(crate) fn within(self, directory: FileId) -> Effects {
        Effects { directory: Some(directory), ..self }
    }

    /// The inodes among the targets, directories included. Empty for a change of file content.
    #[must_use]
    pub fn inodes(&self) -> Vec<FileId> {
        if self.is_content {
            return Vec::new();
        }
        let inode = |target| match target {
            &(Target::File(file) | Target::Directory(file)) => Some(file),
            Target::Entry(..) | Target::New(..) => None,
        };
        let mut inodes: Vec<FileId> = self.targets.iter().filter_map(inode).collect();
        // A rename lists both directories, which may be the same.
        inodes.dedup();
        inodes
    }
}

/// The clients that an operation gives opens, locks or a record.
pub enum Holders<'a> {
    /// No client.
    None,
    /// The client that sends it.
    Caller,
    /// This client.
    Client(ClientId),
    /// These clients, each with a record ([`crate::KeepClient`]).
    Kept(&'a [ClientId]),
}
