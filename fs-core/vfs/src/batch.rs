//! Metadata write-behind: the changes that a mount has made in a delegated tree and sends later.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{FileId, Mode, Name, SetAttr, Time};

/// The most changes in one batch.
pub const BATCH_CHANGES_MAX: usize = 1024;
/// The most bytes and new inodes that a mount has buffered in its trees at any time.
pub const BUFFERED_BYTES_MAX: u64 = 20 << 20;
/// See [`BUFFERED_BYTES_MAX`].
pub const BUFFERED_INODES_MAX: u64 = 4500;

/// The kinds of inode that a batch can create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NewInode {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link to this target.
    Symlink(Bytes),
}

/// A change in a delegated tree.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of the ordinary requests")]
pub enum TreeChange {
    /// Creates `file`, which is a reserved number.
    Create { dir: FileId, name: Name, file: FileId, kind: NewInode, mode: Mode },
    /// Writes the next `length` bytes of the batch's data at the file's end, which is `offset`.
    Append { file: FileId, offset: u32, length: u32 },
    /// Sets mode, owners or times.
    SetAttr { file: FileId, set: SetAttr },
    /// Removes the only name of `file`, which is not open.
    Remove { dir: FileId, name: Name, file: FileId, is_directory: bool },
    /// Renames `file`, and removes the inode `replaced` from the new name.
    Rename {
        from_dir: FileId,
        from_name: Name,
        to_dir: FileId,
        to_name: Name,
        file: FileId,
        replaced: Option<FileId>,
    },
}

impl TreeChange {
    /// The directories whose entries change, and then the other inodes.
    pub fn inodes_mut(&mut self) -> ([Option<&mut FileId>; 2], [Option<&mut FileId>; 2]) {
        match self {
            TreeChange::Create { dir, file, .. } | TreeChange::Remove { dir, file, .. } => {
                ([Some(dir), None], [Some(file), None])
            }
            TreeChange::Append { file, .. } | TreeChange::SetAttr { file, .. } => {
                ([None, None], [Some(file), None])
            }
            TreeChange::Rename { from_dir, to_dir, file, replaced, .. } => {
                ([Some(from_dir), Some(to_dir)], [Some(file), replaced.as_mut()])
            }
        }
    }

    /// All inodes that change.
    pub fn inodes(&self) -> impl Iterator<Item = FileId> + use<> {
        let (file, others) = match *self {
            TreeChange::Create { dir, file, .. } | TreeChange::Remove { dir, file, .. } => {
                (file, [Some(dir), None, None])
            }
            TreeChange::Append { file, .. } | TreeChange::SetAttr { file, .. } => (file, [None; 3]),
            TreeChange::Rename { from_dir, to_dir, file, replaced, .. } => {
                (file, [Some(from_dir), Some(to_dir), replaced])
            }
        };
        others.into_iter().flatten().chain([file])
    }

    /// The inode that loses its name.
    #[must_use]
    pub fn removed(&self) -> Option<FileId> {
        match *self {
            TreeChange::Remove { file, .. } => Some(file),
            TreeChange::Rename { replaced, .. } => replaced,
            _ => None,
        }
    }
}

/// Changes that take effect in order, all or none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The root of the tree.
    pub root: FileId,
    /// Each change, with the time at which the mount made it.
    pub changes: Vec<(Time, TreeChange)>,
    /// The data of all appends.
    pub data: Bytes,
}
